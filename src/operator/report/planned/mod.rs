//! Builds the API view of a plan: the actions and outages that new manifests would cause.
//!
//! It builds a [`PlanView`] from the compiled manifests and a cluster state. The caller adds the differences between
//! the old and the new manifests, because only the caller has their text. This module does no I/O. The daemon uses it
//! for the live cluster, and the command line for manifests and a state that it reads from files.

pub mod approval;
mod client_outages;
mod database_settings;
pub(crate) mod differences;
pub mod file_changes;
pub mod simulation;

use super::remedies::confirm_off_hint;
use super::text::{join_first_names, join_names};
use crate::types::{EstimateBasis, EstimateView, Impact, OutageView, PlanView, PlannedAction, Unplaced, Untouched};
use hafen_model::{InstanceId, Kind, PlanId, Reason, Resource, ResourceId, Role, Spec, UpdateObstacle, UpdatePolicy};
use hafen_plan::{
    self as plan, EstimateSource, PredictedAction, PredictedKind, PredictedOutage, ProposedAssignment, TimeEstimate,
};
use hafen_state::deploy::rollout::{Trial, semantic_digest};
use hafen_state::{Command, Feature, Refusal, State};
use std::collections::{BTreeMap, BTreeSet};

/// What a push tries on the nodes, for the message of a dry run that does not.
pub const NODE_CHECKS: &str = "config files, units, addresses, certificates and health checks on the nodes";

/// The spec as this cluster would store it. Until all nodes are upgraded, templates keep the dialect that all of them
/// know. A spec whose templates need the new dialect is unchanged, and `check_target` refuses it.
pub fn spec_for_cluster(mut spec: Spec, state: &State) -> Spec {
    if !state.has(Feature::ExtendedFileSets)
        && let Some(files) = hafen_files::in_released_dialect(&spec.files)
    {
        spec.files = files.into();
    }
    spec
}

/// The actions and the outages that the manifests in `spec` would cause if they became the target.
pub fn plan_view(spec: &Spec, state: &State) -> PlanView {
    let id = plan_id(spec, state);
    let trial_warning = failing_trial_warning(spec, state);
    let mut state = state.before_target(spec);
    state.suppose().pass_untried_external_checks(spec);
    let builder = PlanViewBuilder { spec, state: &state, stalled_updates: plan::predict_stalled_updates(spec, &state) };
    let plan::Prediction { actions, mut outages } = plan::predict_without_operator(spec, &state);
    outages.retain(|outage| !builder.is_covered_by_other_instances(outage, &actions));
    let rendered_file_changes = file_changes::file_changes(spec, &state);
    let mut view = PlanView {
        files: rendered_file_changes.changes,
        unknown_effects: rendered_file_changes.unknown_effects,
        warnings: rendered_file_changes
            .warnings
            .into_iter()
            .chain(super::guests::describe_guest_changes(spec, &state))
            .collect(),
        id: Some(id.to_string()),
        from: state.target.as_ref().map(|target| target.revision.to_string()),
        actions: actions.iter().map(|action| builder.action_view(action)).collect(),
        outages: outages.iter().map(|outage| builder.outage_view(outage)).collect(),
        unplaced: builder.unplaced_instances(),
        ..PlanView::default()
    };
    builder.add_resources_without_actions(&mut view, &actions);
    for (clone, obstacle) in &builder.stalled_updates {
        view.warnings.push(format!("the update of {clone} will not finish: {obstacle}"));
    }
    view.warnings.extend(trial_warning);
    view.warnings.extend(lost_node_warnings(spec, &state, &actions));
    view.warnings.extend(super::protections::missing_protections_of_plan(&state, spec, &actions));
    client_outages::add_to_plan(spec, &state, &mut view);
    view
}

/// A commit on top of a bad one that is still on trial is rolled back with it, unless it is the fix.
fn failing_trial_warning(spec: &Spec, state: &State) -> Option<String> {
    let deployed = state.spec()?;
    if !matches!(state.rollout.trial, Trial::On { is_rollback: false, .. })
        || semantic_digest(deployed) == semantic_digest(spec)
    {
        return None;
    }
    let failed_names = spec.resources.keys().filter(|name| {
        state.would_rollback_restore(name)
            && spec.runs_resource_identically(deployed, name)
            && state.describe_last_failure(name).is_some()
    });
    let names = join_first_names(failed_names.map(ResourceId::as_str))?;
    Some(format!(
        "the previous commit is not confirmed, and has let {names} fail; its rollback would undo this one too"
    ))
}

/// The actions of a plan leave out every start that waits for an operator.
fn lost_node_warnings(spec: &Spec, state: &State, actions: &[PredictedAction]) -> Vec<String> {
    let Some(current_spec) = state.spec().filter(|current_spec| current_spec.resources != spec.resources) else {
        return Vec::new();
    };
    let awaited_nodes = plan::starts_awaiting_lost_nodes(spec, state);
    let mut resources_by_node: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, node) in &awaited_nodes {
        let identity_in = |spec: &Spec| spec.resources.get(name).map(Resource::identity_digest);
        let is_fenced = actions.iter().any(|action| action.kind == PredictedKind::Fence && action.node == *node);
        if identity_in(spec) != identity_in(current_spec) && !is_fenced {
            resources_by_node.entry(node.as_str()).or_default().push(name.as_str());
        }
    }
    let mut warnings = Vec::new();
    for (node, resources) in resources_by_node {
        let (names, hint) = (join_names(&resources), confirm_off_hint(node));
        warnings.push(format!("{names} cannot start until the lost node {node} returns; or {hint}"));
    }
    warnings
}

/// The plan that would follow if these commands were committed at `at_ms`.
pub fn predict(current_state: &State, commands: Vec<Command>, at_ms: u64) -> Result<PlanView, Refusal> {
    let mut state = current_state.clone();
    state.suppose().commit(commands, at_ms)?;
    // If the commands changed the target (a rollback), plan from the state before them, in the same way as for a push.
    let base_state = if state.target == current_state.target { &state } else { current_state };
    Ok(state.spec().map(|spec| plan_view(spec, base_state)).unwrap_or_default())
}

/// The id of the plan for this spec and state.
pub fn plan_id(spec: &Spec, state: &State) -> PlanId {
    let id = PlanId::compute(state.target.as_ref().map(|target| &target.revision), spec, &plan::situation(state));
    if state.spec().is_some_and(|deployed| deployed.cluster.scoring != spec.cluster.scoring) {
        return id.with_changed_scoring(spec.cluster.scoring);
    }
    id
}

struct PlanViewBuilder<'a> {
    spec: &'a Spec,
    state: &'a State,
    stalled_updates: BTreeMap<ResourceId, UpdateObstacle>,
}

impl PlanViewBuilder<'_> {
    /// Where a document is in the new manifests or, if they remove it, in those of the target.
    fn location(&self, kind: Kind, name: &str) -> Option<String> {
        let origin = self.spec.origin(kind, name).or_else(|| self.state.spec()?.origin(kind, name))?;
        Some(origin.to_string())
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
        let manifest_location = match &action.instance {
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
            at: manifest_location,
            takes: Some(estimate_view(action.duration)),
            after: action.after.clone(),
        }
    }

    /// The policy of the rolling update in which this action is a turn.
    fn update_policy_of(&self, action: &PredictedAction) -> Option<UpdatePolicy> {
        let clone = self.spec.clone_with_update_of(&action.instance.as_ref()?.resource)?;
        action.reason.is_update().then(|| self.spec.updates[clone])
    }

    /// Whether an instance is only down for its turn of a rolling update, while others serve.
    fn is_covered_by_other_instances(&self, outage: &PredictedOutage, actions: &[PredictedAction]) -> bool {
        let mut own_actions = actions.iter().filter(|action| action.instance.as_ref() == Some(&outage.instance));
        let Some(policy) = own_actions.find_map(|action| self.update_policy_of(action)) else { return false };
        let serving_count = self.state.serving_nodes(&outage.instance.resource).count();
        outage.role != Role::Promoted && outage.duration.is_some() && serving_count > policy.at_once as usize
    }

    fn action_reason(&self, action: &PredictedAction) -> String {
        if let Some(policy) = self.update_policy_of(action) {
            return format!("{}; rolling update, {} at a time", action.reason, policy.at_once);
        }
        if action.kind == PredictedKind::Move
            && !matches!(action.reason, Reason::NodeLost { .. })
            && let Some(instance) = &action.instance
            && self.spec.resources.get(&instance.resource).is_some_and(|resource| resource.migratable)
        {
            return format!("{}; live migration is not possible now, so it is stopped and started", action.reason);
        }
        match &action.instance {
            Some(instance) => action.reason.message_for(&instance.resource),
            None => action.reason.to_string(),
        }
    }

    fn outage_view(&self, outage: &PredictedOutage) -> OutageView {
        OutageView {
            object: outage.instance.to_string(),
            node: Some(outage.node.to_string()),
            role: (outage.role == Role::Promoted).then_some(Role::Promoted),
            lasts: outage.duration.map(estimate_view),
            returns: outage.duration.is_some(),
            reason: None,
            at: self.location(Kind::Resource, outage.instance.resource.as_str()),
        }
    }

    /// Lists the changed resources that have no action, and counts the unchanged ones.
    fn add_resources_without_actions(&self, view: &mut PlanView, actions: &[PredictedAction]) {
        let Some(old_spec) = self.state.spec() else { return };
        let resources_with_actions: BTreeSet<&ResourceId> =
            actions.iter().filter_map(|action| action.instance.as_ref()).map(|id| &id.resource).collect();
        for (name, new_resource) in
            self.spec.resources.iter().filter(|(name, _)| !resources_with_actions.contains(name))
        {
            let Some(old_resource) = old_spec.resources.get(name) else { continue };
            // `rank` is the position of the document among the others. A new position is not a change of the resource.
            if old_spec.has_same_extension_settings(self.spec, name)
                && (Resource { rank: new_resource.rank, ..old_resource.clone() }) == *new_resource
            {
                view.unchanged += 1;
                continue;
            }
            view.untouched.push(Untouched {
                resource: name.to_string(),
                reason: self.reason_change_needs_no_action(name, old_resource, new_resource).to_owned(),
                at: self.location(Kind::Resource, name.as_str()),
            });
        }
    }

    /// Why a resource needs no action although its manifest has changed.
    fn reason_change_needs_no_action(
        &self,
        name: &ResourceId,
        old_resource: &Resource,
        new_resource: &Resource,
    ) -> &'static str {
        let state = self.state;
        let is_running = state.claims_of(name).next().is_some();
        let is_in_maintenance =
            new_resource.managed && self.spec.resource_nodes().all(|node| state.is_unmanaged_on(name, node));
        if !is_running && is_in_maintenance {
            "not running, and not started until the maintenance ends"
        } else if !is_running {
            "not running, so no action is needed"
        } else if !new_resource.managed || new_resource.maintenance {
            "not touched: unmanaged or in maintenance"
        } else if state.claims_of(name).any(|(key, _)| state.are_files_unmanaged(self.spec, &name.into(), &key.node)) {
            "in maintenance: the change takes effect when the maintenance ends"
        } else if self.spec.clone_with_update_of(name).is_some_and(|clone| self.stalled_updates.contains_key(clone)) {
            "not updated now: the rolling update must wait"
        } else if !old_resource.has_same_agent_and_params(new_resource) {
            "not restarted now; `hafen why` shows the reason"
        } else {
            "the change needs no restart"
        }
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

/// The instances without a node, and the resources that run and are promoted nowhere. `location_of` returns
/// where a resource is in the manifests.
pub fn unplaced_instances(
    spec: &Spec,
    state: &State,
    assignment: &ProposedAssignment,
    location_of: impl Fn(&str) -> Option<String>,
) -> Vec<Unplaced> {
    let mut unplaced = Vec::new();
    let mut reasons = plan::unplaced_instances(assignment);
    remove_dependants_of_first_promotions(spec, state, assignment, &mut reasons);
    for (instance, reason) in reasons {
        unplaced.push(Unplaced {
            instance: instance.to_string(),
            reason: reason.to_string(),
            at: location_of(instance.resource.as_str()),
            role: None,
        });
    }
    for unpromoted in plan::unpromoted_resources(spec, state, assignment) {
        unplaced.push(Unplaced {
            instance: unpromoted.resource.to_string(),
            reason: unpromoted.reason,
            at: location_of(unpromoted.resource.as_str()),
            role: Some(Role::Promoted),
        });
    }
    unplaced
}

/// Removes the instances that lack a node only because they need the primary of a clone that is about to start. Its
/// agent chooses the primary after the start, so no plan can show that promotion.
fn remove_dependants_of_first_promotions(
    spec: &Spec,
    state: &State,
    assignment: &ProposedAssignment,
    unplaced: &mut BTreeMap<&InstanceId, &Reason>,
) {
    let mut awaited_resources = Vec::new();
    for (name, _) in spec.clones.iter().filter(|(_, clone)| clone.promotable.is_some()) {
        for member in spec.primitives_of(name) {
            let is_placed = assignment.placements.iter().any(|(id, node)| id.resource == *member && node.is_some());
            if is_placed && state.claims_of(member).next().is_none() && !spec.files.hafen_chooses_primary(member) {
                awaited_resources.push(member.clone());
            }
        }
    }
    while let Some(resource) = awaited_resources.pop() {
        unplaced.retain(|instance, reason| {
            let is_dependant = reason.prerequisite().is_some_and(|prerequisite| prerequisite.resource == resource);
            if is_dependant {
                awaited_resources.push(instance.resource.clone());
            }
            !is_dependant
        });
    }
}

pub(crate) fn estimate_view(estimate: TimeEstimate) -> EstimateView {
    let basis = match estimate.basis {
        EstimateSource::Measured => EstimateBasis::Measured,
        EstimateSource::TimeOut => EstimateBasis::TimeOut,
    };
    EstimateView { ms: estimate.ms, basis }
}

// The names that earlier releases used.
#[doc(hidden)]
pub use unplaced_instances as unplaced;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::state_with_target;
    use hafen_model::{Promotable, Scoring, Strength};
    use hafen_state::testing::TestCluster;

    #[test]
    fn only_a_change_of_the_scoring_is_part_of_the_id() {
        let mut cluster = TestCluster::new(&["n1"]);
        let plain_spec = cluster.spec.clone();
        let plain_id = plan_id(&plain_spec, &state_with_target(&cluster));
        cluster.spec.cluster.scoring = Scoring::Pacemaker;
        let state = state_with_target(&cluster);
        assert_eq!(plan_id(&cluster.spec, &state), plain_id);
        assert_ne!(plan_id(&plain_spec, &state), plain_id);
    }

    #[test]
    fn a_plan_names_the_lost_node_for_which_a_new_service_waits() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["db"]).add_running(&["db@n1"]).suspect("n3");
        let state = state_with_target(&cluster);
        cluster.spec.add_resource("web");
        assert_eq!(plan_view(&cluster.spec, &state).warnings, Vec::<String>::new(), "n3 would be fenced");
        cluster.set_fencing_levels("n3", 0);
        let warning = "web cannot start until the lost node n3 returns; or make sure that n3 is powered off, then run \
                       `hafen fence confirm n3 --reason 'unplugged it'`";
        assert_eq!(plan_view(&cluster.spec, &state).warnings, [warning]);
    }

    #[test]
    fn a_service_that_needs_a_primary_is_a_problem_only_after_the_clone_has_started() {
        let mut cluster = TestCluster::new(&["n1"]);
        cluster.add_resources(&["db", "ip"]).add_clone("dbs", "db").promotable =
            Some(Promotable { max: 1, per_node: 1 });
        cluster.colocate("ip", "dbs", Strength::Required, 0).with.role = Some(Role::Promoted);
        assert_eq!(plan_view(&cluster.spec, &cluster.state).unplaced, []);
        cluster.add_running(&["db:0@n1"]);
        assert_eq!(plan_view(&cluster.spec, &cluster.state).unplaced.len(), 2);
    }
}
