//! Checks the optional parts of the Cluster document.

pub mod notify;
pub mod pair;
pub mod source;
mod url;
mod webhook_request;
