//! Marks, in a simulated cluster, the resources that hafen can plan but not run.

use crate::place::context::PlanContext;
use hafen_model::{MonitorResult, Spec};
use hafen_state::{Probe, ProbeKey, State};

/// Adds a "not installed" probe on every node for each resource that hafen cannot run.
pub fn mark_unsupported_resources(spec: &Spec, state: &mut State) {
    let mut probes = Vec::new();
    for resource_info in
        PlanContext::new(spec, state).resources.iter().filter(|resource_info| !resource_info.is_runnable)
    {
        let text = format!(
            "this version of hafen cannot run {}",
            resource_info.spec.unsupported_feature().unwrap_or_else(|| "bundles".to_owned())
        );
        for (name, node_state) in &state.nodes {
            let probe = Probe {
                incarnation: node_state.incarnation.clone(),
                identity: resource_info.spec.identity_digest(),
                reading: MonitorResult::NotInstalled,
                recorded_at: state.index,
                text: text.clone(),
            };
            probes.push((ProbeKey { resource: resource_info.id.clone(), node: name.clone() }, probe));
        }
    }
    state.probes.extend(probes);
}
