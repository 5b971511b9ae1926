//! Makes new commits the cluster's target, whether they are pushed, fetched or created in the web console. Also
//! maintains this node's git repository.

pub(crate) mod check;
pub(crate) mod commit_status;
pub(crate) mod compare;
pub(crate) mod device_names;
pub(crate) mod edit;
pub(crate) mod git;
pub(crate) mod history;
pub(crate) mod node_checks;
pub(crate) mod push;
pub(crate) mod recheck;
pub(crate) mod refusal;
pub(crate) mod revert;
pub(crate) mod revision;
pub(crate) mod source_poller;
pub(crate) mod sync;
pub(crate) mod worker;
