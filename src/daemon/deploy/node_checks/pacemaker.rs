//! Refuses a commit with which hafen would manage a service that a Pacemaker still manages.

use super::Findings;
use crate::peer;
use crate::run::pacemaker::ListPacemakerServices;
use crate::shared::Daemon;
use hafen_model::Spec;
use hafen_state::State;

pub(super) async fn check_no_second_manager(daemon: &Daemon, spec: &Spec, state: &State) -> Findings {
    let mut findings = Findings::default();
    let nodes = spec.resource_nodes().filter(|node| state.is_online(node)).collect();
    // A node that does not answer needs no warning, because it checks each new target by itself.
    for (node, answer) in peer::ask_all::<ListPacemakerServices>(daemon, nodes, &()).await {
        let shared = match answer {
            Ok(services) => services.find_in(spec),
            Err(error) => {
                findings.warnings.push(format!("it is unknown what Pacemaker on {node} manages: {error}"));
                continue;
            }
        };
        if let Some(name) = shared.iter().find(|name| !state.is_unmanaged_in_spec(spec, name, &node)) {
            let message = format!(
                "Pacemaker on {node} manages {name}, so both would start it. Run `hafen maintenance on` before you \
                 push, and see \"Take over running services\" in the manual"
            );
            findings.refuse(spec, name, message);
            break;
        }
    }
    findings
}
