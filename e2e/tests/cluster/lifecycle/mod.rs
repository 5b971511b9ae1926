//! What happens to a cluster over the years: keys are revoked, hafen is upgraded, and packages change under it.

mod ansible;
mod cut_over;
mod keys;
mod packages;
mod previous_release;
mod rpm;
mod upgrade;
