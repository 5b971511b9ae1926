//! Warns if SELinux would keep DRBD's handler from reaching hafen. Writes would then stay blocked after
//! the loss of a replica. Hosts of guests check the same by themselves.

use super::Findings;
use crate::peer::{PeerCall, PeerMethod};
use crate::shared::Daemon;
use hafen_model::{AgentRef, Spec};
use hafen_net::RequestRetryPolicy;
use hafen_state::State;
use std::time::Duration;

pub(super) async fn check_drbd_handlers(daemon: &Daemon, spec: &Spec, state: &State) -> Findings {
    let mut findings = Findings::default();
    let drbd = AgentRef::Ocf { provider: "linbit".into(), name: "drbd".into() };
    let resources = spec.resources.iter().filter(|(_, resource)| resource.agent == drbd).map(|(name, _)| name);
    let volumes = spec.volumes.keys().filter(|name| spec.disks_of(name).any(|(_, disk)| disk.location.is_drbd_pair()));
    let Some(name) = resources.chain(volumes).next() else { return findings };
    let requests = spec.resource_nodes().filter(|node| state.is_online(node)).map(|node| (node, ())).collect();
    for (node, is_confined) in findings.ask_nodes::<IsDrbdConfined>(daemon, "SELinux's rules", requests).await {
        if is_confined {
            let message = format!(
                "SELinux on {node} keeps DRBD from reaching hafen, so writes would block when a replica is lost. \
                 Run `semanage permissive -a drbd_t` there"
            );
            findings.warn(spec, name, message);
        }
    }
    findings
}

pub(crate) struct IsDrbdConfined;

impl PeerCall for IsDrbdConfined {
    const PATH: &str = "/node/selinux/drbd";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Never);
    const TIMEOUT: Duration = Duration::from_secs(5);
    type Request = ();
    type Response = bool;

    async fn answer(_: &Daemon, (): ()) -> bool {
        tokio::task::spawn_blocking(hafen_agent::selinux::confines_drbd).await.unwrap_or(true)
    }
}
