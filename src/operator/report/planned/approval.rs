//! Decides what an operator agrees to by confirming a plan in the console. This module does no I/O.
//!
//! A plan also contains what changes by itself, such as the retries of a failed start and small changes of an estimate.
//! If these counted, the plan could differ at every submit, and nothing could be done while a service is failing.

use crate::report::text::resource_of;
use crate::types::{Impact, PlanView};
use hafen_model::Digest;
use hafen_state::State;
use std::collections::BTreeSet;
use std::fmt::Debug;

/// A digest of `request` and of the harm that its plan does: the outages of running services, the fenced nodes and the
/// dangers. The request is carried out only if the digest is still the one that the operator has seen.
pub fn approval_id(state: &State, plan: &PlanView, request: &impl Debug) -> String {
    let mut outages = BTreeSet::new();
    for outage in &plan.outages {
        if state.claims_of(&resource_of(&outage.object).into()).any(|(_, claim)| claim.is_running()) {
            let duration_magnitude = outage.lasts.map(|duration| (duration.basis, duration.ms.max(1_000).ilog2()));
            outages.insert((&outage.object, outage.role, duration_magnitude));
        }
    }
    let fenced_nodes: Vec<&String> =
        plan.actions.iter().filter(|action| action.impact == Impact::Fence).map(|action| &action.object).collect();
    Digest::of(format!("{:?}", (request, outages, fenced_nodes, &plan.dangers)).as_bytes()).short()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::planned::plan_view;
    use crate::testing::{group_on_n1, state_with_target};
    use hafen_model::{Role, TargetRole};
    use hafen_state::testing::TestCluster;
    use hafen_state::{FailureKind, Phase};

    /// The plan id and the approval id of an edit that stops db.
    fn ids_of_edit(cluster: &TestCluster) -> (Option<String>, String) {
        let state = state_with_target(cluster);
        let mut spec = cluster.spec.clone();
        spec.resources.get_mut("db").unwrap().target_role = TargetRole::Stopped;
        let plan = plan_view(&spec, &state);
        (plan.id.clone(), approval_id(&state, &plan, &"edit"))
    }

    #[test]
    fn retries_of_a_start_keep_an_approval_valid_and_a_new_outage_does_not() {
        let mut cluster = group_on_n1();
        cluster.add_resources(&["wiki"]).add_order("db", "wiki");
        let (first_plan_id, approval) = ids_of_edit(&cluster);

        cluster.add_claim("wiki@n2", Phase::Starting, Role::Started);
        assert_ne!(ids_of_edit(&cluster).0, first_plan_id);
        assert_eq!(ids_of_edit(&cluster).1, approval);
        cluster.add_failure("wiki@n2", FailureKind::Failed);
        cluster.add_history("wiki@n2", 1);
        assert_eq!(ids_of_edit(&cluster).1, approval);

        cluster.add_running(&["wiki@n2"]);
        assert_ne!(ids_of_edit(&cluster).1, approval);
    }
}
