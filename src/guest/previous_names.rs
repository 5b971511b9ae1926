//! The names that earlier releases gave to the entry points of this crate, and to their types.

pub use crate::{GuestClusterView as Cluster, GuestHost as Host, GuestPeerRequest as Question};

use crate::Work;
use hafen_model::{AgentRequest, ExecStatus, renamed_methods};
use std::time::Duration;

impl Work<'_> {
    renamed_methods! {
        takes_turns => needs_lock(request: &AgentRequest) -> bool;
        act => run_action(self: &Self, request: &AgentRequest) -> (ExecStatus, String);
        keep => reconcile(self: &Self) -> Option<Duration>;
    }

    #[deprecated = "use `take_down_all_drbd_resources`"]
    pub fn leave(&self) -> Result<(), String> {
        self.take_down_all_drbd_resources().map_err(|error| error.to_string())
    }
}
