//! Keeps a simulated cluster from counting on resources that a real one plans for, but never runs.

use super::instances::{World, identity};
use hafen_model::{Reading, Spec};
use hafen_state::{Probe, ProbeKey, State};

/// Records for each such resource that no node can run it.
pub fn mark_not_runnable(spec: &Spec, state: &mut State) {
    let mut probes = Vec::new();
    for res in World::new(spec, state).res.iter().filter(|res| !res.runs) {
        let text = format!("hafen does not run {}", res.spec.unrun().unwrap_or_else(|| "bundles".to_owned()));
        for (name, node) in &state.nodes {
            let probe = Probe {
                incarnation: node.incarnation.clone(),
                identity: identity(res.spec),
                reading: Reading::NotInstalled,
                at: state.index,
                text: text.clone(),
            };
            probes.push((ProbeKey { resource: res.id.clone(), node: name.clone() }, probe));
        }
    }
    state.probes.extend(probes);
}
