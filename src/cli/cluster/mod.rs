//! The commands that create a cluster, change its members and run the daemon, and those that git and agents call.

pub(crate) mod agent;
pub(crate) mod hook;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod keygen;
pub(crate) mod keys;
pub(crate) mod leave;
pub(crate) mod login;
pub(crate) mod recover;
pub(crate) mod renumber;
pub(crate) mod shim;
pub(crate) mod token;
pub(crate) mod upgrade;
