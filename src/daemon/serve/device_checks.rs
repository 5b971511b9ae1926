//! Lets `hafen fence check` on any node clear the reports of a fencing device that has been repaired.

use crate::peer::{self, PeerCall, PeerMethod};
use crate::shared::Daemon;
use hafen_model::NodeId;
use hafen_net::RequestRetryPolicy;
use hafen_reconcile::NodeEvent;
use hafen_state::port::Log;
use std::time::Duration;

/// Has the other nodes that report an unusable device check those of `target` again, or else all. It awaits no result.
pub(super) async fn repeat_failed_checks(daemon: &Daemon, target: Option<NodeId>) {
    let state = daemon.log().state();
    let mut nodes = Vec::new();
    for (name, node) in &state.nodes {
        if !node.bad_devices.is_empty() && *name != daemon.node_config().name {
            nodes.push(name);
        }
    }
    peer::ask_all::<CheckDevices>(daemon, nodes, &target).await;
}

pub(super) struct CheckDevices;

impl PeerCall for CheckDevices {
    const PATH: &str = "/node/devices/check";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Never);
    const TIMEOUT: Duration = Duration::from_secs(2);
    type Request = Option<NodeId>;
    type Response = ();

    async fn answer(daemon: &Daemon, node: Option<NodeId>) {
        let _ = daemon.parts.events.send(NodeEvent::CheckDevicesNow { node });
    }
}
