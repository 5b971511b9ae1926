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
use hafen_plan::{self as plan, Assignment, Basis, Estimate, Outage, PredictedAction, PredictedKind};
use hafen_state::{Command, Entry, Refusal, State};
use std::collections::BTreeSet;

/// The actions and the outages that a spec would cause.
pub fn plan_view(spec: &Spec, state: &State) -> PlanView {
    let (id, mut anew) = (plan_id(spec, state), state.clone());
    anew.foresee_new_beginning(spec);
    let state = &anew;
    let words = Words { spec, state };
    let plan::Prediction { actions, outages } = plan::foretell(spec, state);
    let touched: BTreeSet<&ResourceId> =
        actions.iter().filter_map(|action| action.instance.as_ref()).map(|id| &id.resource).collect();
    let (untouched, unchanged) = words.untouched(&touched);
    let (files, mut warnings) = file_changes::file_changes(spec, state);
    warnings.extend(super::guests::notes(spec, state));
    PlanView {
        files,
        warnings,
        id: Some(id.to_string()),
        from: state.target.as_ref().map(|target| target.revision.to_string()),
        actions: actions.iter().map(|action| words.action(action)).collect(),
        outages: outages.iter().map(|outage| words.outage(outage)).collect(),
        untouched,
        unchanged,
        unplaced: words.unplaced(),
        ..PlanView::default()
    }
}

/// The plan that follows from commands.
pub fn predict(before: &State, commands: Vec<Command>, at_ms: u64) -> Result<PlanView, Refusal> {
    let mut state = before.clone();
    let (answers, _) = state.apply(hafen_model::LogIndex(before.index.0 + 1), &Entry { at_ms, commands });
    answers.into_iter().try_for_each(|answer| answer.map(drop))?;
    // A rollback changes the target, and is planned like a push.
    let from = if state.target == before.target { &state } else { before };
    Ok(state.spec().map(|spec| plan_view(spec, from)).unwrap_or_default())
}

/// The id of the plan for this spec and state.
pub fn plan_id(spec: &Spec, state: &State) -> PlanId {
    PlanId::of(state.target.as_ref().map(|target| &target.revision), spec, &plan::situation(state))
}

struct Words<'a> {
    spec: &'a Spec,
    state: &'a State,
}

impl Words<'_> {
    fn at(&self, kind: Kind, name: &str) -> Option<String> {
        let old = || self.state.spec().and_then(|old| old.origin(kind, name));
        self.spec.origin(kind, name).or_else(old).map(ToString::to_string)
    }

    fn action(&self, action: &PredictedAction) -> PlannedAction {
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
            Some(instance) => self.at(Kind::Resource, instance.resource.as_str()),
            None => self.at(Kind::Node, action.node.as_str()),
        };
        PlannedAction {
            impact,
            object: action.instance.as_ref().map_or_else(|| action.node.to_string(), ToString::to_string),
            node: Some(action.node.to_string()),
            from: action.from.as_ref().map(ToString::to_string),
            role: None,
            reason: self.reason(action),
            at,
            takes: Some(estimate(action.takes)),
            after: action.after.clone(),
        }
    }

    fn reason(&self, action: &PredictedAction) -> String {
        let resource = action.instance.as_ref().and_then(|instance| self.spec.resources.get(&instance.resource));
        let lost = matches!(action.reason, Reason::NodeLost { .. });
        match resource {
            Some(resource) if resource.migratable && action.kind == PredictedKind::Move && !lost => {
                format!("{}; stopped and started: a live migration is not possible now", action.reason)
            }
            Some(_) | None => action.reason.to_string(),
        }
    }

    fn outage(&self, outage: &Outage) -> OutageView {
        OutageView {
            object: outage.instance.to_string(),
            node: Some(outage.node.to_string()),
            role: (outage.role == Role::Promoted).then_some(Role::Promoted),
            lasts: outage.lasts.map(estimate),
            returns: outage.lasts.is_some(),
            at: self.at(Kind::Resource, outage.instance.resource.as_str()),
        }
    }

    /// The changed resources for which nothing is done, and the number of unchanged resources.
    fn untouched(&self, touched: &BTreeSet<&ResourceId>) -> (Vec<Untouched>, u32) {
        let (mut untouched, mut unchanged) = (Vec::new(), 0);
        let Some(old) = self.state.spec() else { return (untouched, unchanged) };
        for (name, is) in self.spec.resources.iter().filter(|(name, _)| !touched.contains(name)) {
            let Some(was) = old.resources.get(name) else { continue };
            // Ignore `rank`, the position of the document among the others: a new position is not a change of the
            // resource.
            let looks_alike = old.has_same_extras(self.spec, name);
            if looks_alike && (hafen_model::Resource { rank: is.rank, ..was.clone() }) == *is {
                unchanged += 1;
                continue;
            }
            let runs = self.state.claims.keys().any(|key| &key.instance.resource == name);
            let reason = match () {
                () if !runs => "it does not run",
                () if !is.managed || is.maintenance => "it is left alone: unmanaged or in maintenance",
                () if self
                    .state
                    .claims_of(name)
                    .any(|(key, _)| self.state.leaves_files_alone(self.spec, &name.into(), &key.node)) =>
                {
                    "it is in maintenance: the change takes effect when that ends"
                }
                () if !was.is_told_the_same(is) => "`hafen why` shows why it is not restarted",
                () => "the change does not concern its agent",
            };
            let at = self.at(Kind::Resource, name.as_str());
            untouched.push(Untouched { resource: name.to_string(), reason: reason.to_owned(), at });
        }
        (untouched, unchanged)
    }

    /// The instances that would have no node at all under the new spec, or be promoted nowhere.
    fn unplaced(&self) -> Vec<Unplaced> {
        // Before its nodes have joined, a cluster can place nothing. This is not a fault of the manifests.
        if !self.spec.resource_nodes().any(|node| self.state.nodes.contains_key(node)) {
            return Vec::new();
        }
        unplaced(self.spec, self.state, &plan::assign(self.spec, self.state), |name| self.at(Kind::Resource, name))
    }
}

/// The instances without a node, and the resources that run and are promoted nowhere. `at` returns the place of a
/// resource in the manifests.
pub fn unplaced(
    spec: &Spec,
    state: &State,
    assigned: &Assignment,
    at: impl Fn(&str) -> Option<String>,
) -> Vec<Unplaced> {
    let view = |(instance, reason): (&InstanceId, &Reason)| Unplaced {
        instance: instance.to_string(),
        reason: reason.to_string(),
        at: at(instance.resource.as_str()),
        role: None,
    };
    let unpromoted = plan::unpromoted(spec, state, assigned).into_iter().map(|one| Unplaced {
        instance: one.resource.to_string(),
        reason: one.why,
        at: at(one.resource.as_str()),
        role: Some(Role::Promoted),
    });
    plan::without_node(assigned).into_iter().map(view).chain(unpromoted).collect()
}

pub(crate) fn estimate(estimate: Estimate) -> EstimateView {
    let basis = match estimate.basis {
        Basis::Measured => EstimateBasis::Measured,
        Basis::TimeOut => EstimateBasis::TimeOut,
    };
    EstimateView { ms: estimate.ms, basis }
}
