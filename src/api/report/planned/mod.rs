//! The actions and the cost of a new spec, in the form of the API.
//!
//! Input: spec and state. Output: the [`PlanView`] without the differences in the manifests, which the caller adds
//! (`differences`), because only the caller has both texts. Pure. The daemon uses this for its own cluster, and some
//! commands use it for a given spec and state.

pub(crate) mod differences;
pub mod file_changes;
pub mod simulation;

use crate::types::{EstimateBasis, EstimateView, Impact, OutageView, PlanView, PlannedAction, Unplaced, Untouched};
use hafen_model::{InstanceId, Kind, PlanId, Reason, ResourceId, Role, Spec};
use hafen_plan::{
    self as plan, Assignment, EstimateSource, PredictedAction, PredictedKind, PredictedOutage, TimeEstimate,
};
use hafen_state::{Command, Entry, Refusal, State};
use std::collections::BTreeSet;

/// The actions and the outages that a spec would cause.
pub fn plan_view(spec: &Spec, state: &State) -> PlanView {
    let (id, mut prepared_state) = (plan_id(spec, state), state.clone());
    prepared_state.preview_target_change(spec);
    let state = &prepared_state;
    let builder = PlanViewBuilder { spec, state };
    let plan::Prediction { actions, outages } = plan::predict_with_outages(spec, state);
    let touched: BTreeSet<&ResourceId> =
        actions.iter().filter_map(|action| action.instance.as_ref()).map(|id| &id.resource).collect();
    let (untouched, unchanged) = builder.untouched_resources(&touched);
    let (files, mut warnings) = file_changes::file_changes(spec, state);
    warnings.extend(super::guests::change_notes(spec, state));
    PlanView {
        files,
        warnings,
        id: Some(id.to_string()),
        from: state.target.as_ref().map(|target| target.revision.to_string()),
        actions: actions.iter().map(|action| builder.action_view(action)).collect(),
        outages: outages.iter().map(|outage| builder.outage_view(outage)).collect(),
        untouched,
        unchanged,
        unplaced: builder.unplaced_instances(),
        ..PlanView::default()
    }
}

/// The plan that follows from commands.
pub fn predict(before: &State, commands: Vec<Command>, at_ms: u64) -> Result<PlanView, Refusal> {
    let mut state = before.clone();
    let (results, _) = state.apply(hafen_model::LogIndex(before.index.0 + 1), &Entry { at_ms, commands });
    results.into_iter().try_for_each(|result| result.map(drop))?;
    // A rollback changes the target, and is planned like a push.
    let base_state = if state.target == before.target { &state } else { before };
    Ok(state.spec().map(|spec| plan_view(spec, base_state)).unwrap_or_default())
}

/// The id of the plan for this spec and state.
pub fn plan_id(spec: &Spec, state: &State) -> PlanId {
    PlanId::compute(state.target.as_ref().map(|target| &target.revision), spec, &plan::situation(state))
}

struct PlanViewBuilder<'a> {
    spec: &'a Spec,
    state: &'a State,
}

impl PlanViewBuilder<'_> {
    fn location(&self, kind: Kind, name: &str) -> Option<String> {
        let old_origin = || self.state.spec().and_then(|old_origin| old_origin.origin(kind, name));
        self.spec.origin(kind, name).or_else(old_origin).map(ToString::to_string)
    }

    fn action_view(&self, action: &PredictedAction) -> PlannedAction {
        let impact = match action.kind {
            PredictedKind::Fence => Impact::Fence,
            PredictedKind::Start => Impact::Start,
            PredictedKind::Stop => Impact::Stop,
            PredictedKind::Restart => Impact::Restart,
            PredictedKind::Reload => Impact::Reload,
            PredictedKind::Move => Impact::Move,
            PredictedKind::Migrate => Impact::Migrate,
            PredictedKind::Promote => Impact::Promote,
            PredictedKind::Demote => Impact::Demote,
        };
        let at = match &action.instance {
            Some(instance) => self.location(Kind::Resource, instance.resource.as_str()),
            None => self.location(Kind::Node, action.node.as_str()),
        };
        PlannedAction {
            impact,
            object: action.instance.as_ref().map_or_else(|| action.node.to_string(), ToString::to_string),
            node: Some(action.node.to_string()),
            from: action.from.as_ref().map(ToString::to_string),
            role: None,
            reason: self.action_reason(action),
            at,
            takes: Some(estimate_view(action.takes)),
            after: action.after.clone(),
        }
    }

    fn action_reason(&self, action: &PredictedAction) -> String {
        let resource = action.instance.as_ref().and_then(|instance| self.spec.resources.get(&instance.resource));
        let is_node_lost = matches!(action.reason, Reason::NodeLost { .. });
        match resource {
            Some(resource) if resource.migratable && action.kind == PredictedKind::Move && !is_node_lost => {
                format!("{}; stopped and started: a live migration is not possible now", action.reason)
            }
            Some(_) | None => action.reason.to_string(),
        }
    }

    fn outage_view(&self, outage: &PredictedOutage) -> OutageView {
        OutageView {
            object: outage.instance.to_string(),
            node: Some(outage.node.to_string()),
            role: (outage.role == Role::Promoted).then_some(Role::Promoted),
            lasts: outage.lasts.map(estimate_view),
            returns: outage.lasts.is_some(),
            at: self.location(Kind::Resource, outage.instance.resource.as_str()),
        }
    }

    /// The changed resources for which nothing is done, and the number of unchanged resources.
    fn untouched_resources(&self, touched: &BTreeSet<&ResourceId>) -> (Vec<Untouched>, u32) {
        let (mut untouched, mut unchanged) = (Vec::new(), 0);
        let Some(old_spec) = self.state.spec() else { return (untouched, unchanged) };
        for (name, new_resource) in self.spec.resources.iter().filter(|(name, _)| !touched.contains(name)) {
            let Some(old_resource) = old_spec.resources.get(name) else { continue };
            // Ignore `rank`, the position of the document among the others: a new position is not a change of the
            // resource.
            let has_same_extras = old_spec.has_same_extras(self.spec, name);
            if has_same_extras
                && (hafen_model::Resource { rank: new_resource.rank, ..old_resource.clone() }) == *new_resource
            {
                unchanged += 1;
                continue;
            }
            let is_running = self.state.claims.keys().any(|key| &key.instance.resource == name);
            let reason = match () {
                () if !is_running => "it does not run",
                () if !new_resource.managed || new_resource.maintenance => {
                    "it is left alone: unmanaged or in maintenance"
                }
                () if self
                    .state
                    .claims_of(name)
                    .any(|(key, _)| self.state.are_files_unmanaged(self.spec, &name.into(), &key.node)) =>
                {
                    "it is in maintenance: the change takes effect when that ends"
                }
                () if !old_resource.has_same_agent_and_params(new_resource) => {
                    "`hafen why` shows why it is not restarted"
                }
                () => "the change does not concern its agent",
            };
            let at = self.location(Kind::Resource, name.as_str());
            untouched.push(Untouched { resource: name.to_string(), reason: reason.to_owned(), at });
        }
        (untouched, unchanged)
    }

    /// The instances that would have no node at all under the new spec, or be promoted nowhere.
    fn unplaced_instances(&self) -> Vec<Unplaced> {
        // Before its nodes have joined, a cluster can place nothing. This is not a fault of the manifests.
        if !self.spec.resource_nodes().any(|node| self.state.nodes.contains_key(node)) {
            return Vec::new();
        }
        unplaced_instances(self.spec, self.state, &plan::assign(self.spec, self.state), |name| {
            self.location(Kind::Resource, name)
        })
    }
}

/// The instances without a node, and the resources that run and are promoted nowhere. `at` returns the place of a
/// resource in the manifests.
pub fn unplaced_instances(
    spec: &Spec,
    state: &State,
    assignment: &Assignment,
    location_of: impl Fn(&str) -> Option<String>,
) -> Vec<Unplaced> {
    let unplaced_view = |(instance, reason): (&InstanceId, &Reason)| Unplaced {
        instance: instance.to_string(),
        reason: reason.to_string(),
        at: location_of(instance.resource.as_str()),
        role: None,
    };
    let unpromoted = plan::unpromoted_resources(spec, state, assignment).into_iter().map(|entry| Unplaced {
        instance: entry.resource.to_string(),
        reason: entry.reason,
        at: location_of(entry.resource.as_str()),
        role: Some(Role::Promoted),
    });
    plan::unplaced_instances(assignment).into_iter().map(unplaced_view).chain(unpromoted).collect()
}

pub(crate) fn estimate_view(estimate: TimeEstimate) -> EstimateView {
    let basis = match estimate.basis {
        EstimateSource::Measured => EstimateBasis::Measured,
        EstimateSource::TimeOut => EstimateBasis::TimeOut,
    };
    EstimateView { ms: estimate.ms, basis }
}
