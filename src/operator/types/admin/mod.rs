//! The documents of the commands that administer the cluster itself.

pub(super) mod keys;
pub(super) mod tokens;
pub(super) mod upgrade;
