//! Marks, in a simulated cluster, the resources that hafen can plan but not run.

use crate::place::context::PlanContext;
use hafen_model::Spec;
use hafen_state::State;

/// Adds a "not installed" probe on every node for each resource that hafen cannot run.
pub fn mark_unsupported_resources(spec: &Spec, state: &mut State) {
    let ctx = PlanContext::new(spec, state);
    let unsupported_resources = ctx.resources.iter().filter(|resource_info| !resource_info.is_runnable);
    for name in Vec::from_iter(unsupported_resources.map(|resource_info| resource_info.id.clone())) {
        let resource = &spec.resources[&name];
        let feature = resource.unsupported_feature().unwrap_or_else(|| "bundles".to_owned());
        state.suppose().probe_as_not_installed(&name, resource, &format!("this version of hafen cannot run {feature}"));
    }
}
