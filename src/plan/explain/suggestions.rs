//! Finds out what would have to change for a resource to run on a given node.
//!
//! The search looks for one change, or else a pair of changes, to the spec or the state after which [`assign()`] places
//! the resource on that node. It tests each change by running the planner on a changed copy of the input.
//!
//! A search makes at most [`MAX_HYPOTHETICAL_PLANS`] plans with hypothetical changes, plus two plans of the unchanged
//! input, so that it costs a running cluster little. Changes that concern the resource itself are tried first. An empty
//! answer means that none of the tried changes is enough, not that no change is.

use crate::assign;
use crate::explain::describe_override;
use crate::place::nodes::is_override_active;
use hafen_model::{Kind, NodeId, Origin, OverrideId, Resource, ResourceId, Spec, TargetRole};
use hafen_state::{Command, Membership, OverrideKind, OverrideScope, State};
use std::collections::BTreeSet;

/// The maximum number of plans with hypothetical changes in one search. A plan of a large cluster takes about 15 ms,
/// and the search may run on the leader.
const MAX_HYPOTHETICAL_PLANS: usize = 64;

/// One change to the spec or the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SuggestedChange {
    /// The change as text for the operator, such as "if n2 were online".
    pub description: String,
    /// The manifest line that would have to change, if there is one.
    pub origin: Option<Origin>,
}

/// Whether all changes that might help were tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SearchCoverage {
    Complete,
    /// There were too many combinations, or time ran out.
    Truncated,
}

/// A hypothetical change, which is applied to a temporary copy of the spec or the state.
#[derive(Debug, Clone, PartialEq, Eq)]
enum HypotheticalEdit {
    RemoveLocation(String),
    RemoveColocation(String),
    RemoveOverride(OverrideId),
    BringOnline,
    ClearFailures,
    ClearStickiness,
    SetTargetRoleStarted,
    ClearUtilization,
    /// Drains the node to which the resource is assigned now.
    DrainNode(NodeId),
}

/// Finds changes after which the planner would place every member of `resource` on `node`. Each inner list is one
/// sufficient combination. The result is empty if the resource is already placed there.
///
/// The search calls `has_time_left` before each plan with a hypothetical change, and stops trying when it returns
/// false.
pub fn changes_to_run_on(
    spec: &Spec,
    state: &State,
    resource: &ResourceId,
    node: &NodeId,
    has_time_left: &dyn Fn() -> bool,
) -> (Vec<Vec<SuggestedChange>>, SearchCoverage) {
    let wanted_placement =
        WantedPlacement { spec, state, related_resource_ids: related_resource_ids(spec, resource), node };
    if wanted_placement.members().next().is_none()
        || !spec.nodes.contains_key(node)
        || wanted_placement.is_placed_on_node(spec, state)
    {
        return (Vec::new(), SearchCoverage::Complete);
    }
    let edits = wanted_placement.candidate_edits();
    let mut search = SuggestionSearch {
        wanted_placement: &wanted_placement,
        has_time_left,
        tries_left: MAX_HYPOTHETICAL_PLANS,
        coverage: SearchCoverage::Complete,
        sufficient_changes: Vec::new(),
    };
    for edit in &edits {
        search.try_edits(&[edit]);
    }
    if search.sufficient_changes.is_empty() {
        for (index, first) in edits.iter().enumerate() {
            for second in &edits[index + 1..] {
                search.try_edits(&[first, second]);
            }
        }
    }
    (search.sufficient_changes, search.coverage)
}

/// Tries edits until [`MAX_HYPOTHETICAL_PLANS`] or the caller's time limit is reached.
struct SuggestionSearch<'a> {
    wanted_placement: &'a WantedPlacement<'a>,
    has_time_left: &'a dyn Fn() -> bool,
    tries_left: usize,
    coverage: SearchCoverage,
    sufficient_changes: Vec<Vec<SuggestedChange>>,
}

impl SuggestionSearch<'_> {
    /// Plans with all of `edits` applied, and records them as a suggestion if the resource is then placed on the wanted
    /// node.
    fn try_edits(&mut self, edits: &[&HypotheticalEdit]) {
        if self.tries_left == 0 || !(self.has_time_left)() {
            self.coverage = SearchCoverage::Truncated;
            return;
        }
        self.tries_left -= 1;
        let mut spec = self.wanted_placement.spec.clone();
        let mut state = self.wanted_placement.state.clone();
        for edit in edits {
            self.wanted_placement.apply(edit, &mut spec, &mut state);
        }
        if self.wanted_placement.is_placed_on_node(&spec, &state) {
            self.sufficient_changes.push(edits.iter().map(|edit| self.wanted_placement.describe(edit)).collect());
        }
    }
}

/// A resource, and the node on which the operator wants it to run.
struct WantedPlacement<'a> {
    spec: &'a Spec,
    state: &'a State,
    /// The resource, its members, and the group and clone that it belongs to.
    related_resource_ids: BTreeSet<ResourceId>,
    node: &'a NodeId,
}

fn related_resource_ids(spec: &Spec, resource: &ResourceId) -> BTreeSet<ResourceId> {
    let mut names: BTreeSet<ResourceId> = [resource.clone()].into();
    names.extend(spec.primitives_of(resource).into_iter().cloned());
    for name in names.clone() {
        names.extend(spec.group_of(&name).cloned());
        names.extend(spec.clone_of(&name).map(|(clone, _)| clone.clone()));
    }
    names
}

impl<'a> WantedPlacement<'a> {
    /// The primitives among `related_resource_ids`.
    fn members(&self) -> impl Iterator<Item = &ResourceId> {
        self.related_resource_ids.iter().filter(|name| self.spec.resources.contains_key(*name))
    }

    fn is_placed_on_node(&self, spec: &Spec, state: &State) -> bool {
        let placements = assign(spec, state).placements;
        let placements_on_node = placements
            .iter()
            .filter(|(_, assigned)| assigned.as_ref().is_some_and(|assigned| &assigned.node == self.node));
        let resources_on_node: BTreeSet<&ResourceId> =
            placements_on_node.map(|(instance, _)| &instance.resource).collect();
        self.members().all(|member| resources_on_node.contains(member))
    }

    /// The changes to try: first those that concern the resource, then the rest.
    fn candidate_edits(&self) -> Vec<HypotheticalEdit> {
        let mut edits = Vec::new();
        let membership = self.state.nodes.get(self.node).map(|node| node.membership);
        if membership.is_some_and(|membership| membership != Membership::Online) {
            edits.push(HypotheticalEdit::BringOnline);
        }
        let mut unrelated_edits = Vec::new();
        for (id, override_entry) in
            self.state.overrides.iter().filter(|(_, override_entry)| is_override_active(self.state, override_entry))
        {
            let is_related = match (&override_entry.scope, &override_entry.kind) {
                (OverrideScope::Node(node), _) => node == self.node,
                (OverrideScope::Resource(name), _) => self.related_resource_ids.contains(name),
                (OverrideScope::Cluster, _) => true,
            };
            if is_related {
                edits.push(HypotheticalEdit::RemoveOverride(*id))
            } else {
                unrelated_edits.push(HypotheticalEdit::RemoveOverride(*id))
            }
        }
        if self.members().any(|member| self.spec.resources[member].target_role == TargetRole::Stopped) {
            edits.push(HypotheticalEdit::SetTargetRoleStarted);
        }
        if self
            .state
            .history
            .keys()
            .any(|key| &key.node == self.node && self.related_resource_ids.contains(&key.instance.resource))
        {
            edits.push(HypotheticalEdit::ClearFailures);
        }
        for (name, location) in &self.spec.locations {
            let edit = HypotheticalEdit::RemoveLocation(name.clone());
            if self.related_resource_ids.contains(&location.resource) {
                edits.push(edit)
            } else {
                unrelated_edits.push(edit)
            }
        }
        for (name, colocation) in &self.spec.colocations {
            let edit = HypotheticalEdit::RemoveColocation(name.clone());
            let colocated_names = [&colocation.resource.resource, &colocation.with.resource];
            if colocated_names.into_iter().any(|end| self.related_resource_ids.contains(end)) {
                edits.push(edit)
            } else {
                unrelated_edits.push(edit)
            }
        }
        edits.push(HypotheticalEdit::ClearStickiness);
        if self.members().any(|member| !self.spec.resources[member].utilization.is_empty()) {
            edits.push(HypotheticalEdit::ClearUtilization);
        }
        let placements = assign(self.spec, self.state).placements;
        let current_nodes =
            placements.into_iter().filter(|(instance, _)| self.related_resource_ids.contains(&instance.resource));
        let current_nodes: BTreeSet<NodeId> = current_nodes.filter_map(|(_, assigned)| Some(assigned?.node)).collect();
        edits.extend(
            current_nodes.into_iter().filter(|current_node| current_node != self.node).map(HypotheticalEdit::DrainNode),
        );
        edits.extend(unrelated_edits);
        edits
    }

    fn apply(&self, edit: &HypotheticalEdit, spec: &mut Spec, state: &mut State) {
        match edit {
            HypotheticalEdit::RemoveLocation(name) => {
                spec.locations.remove(name);
            }
            HypotheticalEdit::RemoveColocation(name) => {
                spec.colocations.remove(name);
            }
            HypotheticalEdit::RemoveOverride(id) => {
                state.suppose().try_command(Command::ClearOverride { id: *id, by: String::new() });
            }
            HypotheticalEdit::BringOnline => state.suppose().bring_online(self.node),
            HypotheticalEdit::ClearFailures => {
                for member in self.members() {
                    let (resource, node) = (Some(member.clone()), Some(self.node.clone()));
                    state.suppose().try_command(Command::ClearFailures { resource, node, by: String::new() });
                }
            }
            HypotheticalEdit::ClearStickiness => self.edit_member_resources(spec, |resource| resource.stickiness = 0),
            HypotheticalEdit::SetTargetRoleStarted => {
                self.edit_member_resources(spec, |resource| resource.target_role = TargetRole::Started)
            }
            HypotheticalEdit::ClearUtilization => {
                self.edit_member_resources(spec, |resource| resource.utilization.clear())
            }
            HypotheticalEdit::DrainNode(current_node) => state.suppose().try_command(Command::SetOverride {
                scope: OverrideScope::Node(current_node.clone()),
                kind: OverrideKind::Drain,
                by: String::new(),
                reason: String::new(),
                expires_ms: None,
            }),
        }
    }

    fn edit_member_resources(&self, spec: &mut Spec, change: impl Fn(&mut Resource)) {
        for (name, resource) in &mut spec.resources {
            if self.related_resource_ids.contains(name) {
                change(resource);
            }
        }
    }

    fn describe(&self, edit: &HypotheticalEdit) -> SuggestedChange {
        let node = self.node;
        let description = match edit {
            HypotheticalEdit::RemoveLocation(name) => format!("without the Location `{name}`"),
            HypotheticalEdit::RemoveColocation(name) => format!("without the Colocation `{name}`"),
            HypotheticalEdit::RemoveOverride(id) => {
                let override_entry = &self.state.overrides[id];
                let kind = override_entry.kind.display_name();
                format!("without the {kind} of {} ({})", override_entry.scope, describe_override(override_entry))
            }
            HypotheticalEdit::BringOnline => format!("if {node} were online"),
            HypotheticalEdit::ClearFailures => {
                let failures =
                    self.state.history.iter().filter(|(key, history)| key.node == *node && history.fail_count > 0);
                let mut failed_resources = failures.map(|(key, _)| &key.instance.resource);
                let failed_member = failed_resources.find(|failed| self.members().any(|member| member == *failed));
                let name = failed_member.or(self.members().next()).map_or("", ResourceId::as_str);
                format!("if the failures of {name} on {node} were cleared (`hafen cleanup {name}`)")
            }
            HypotheticalEdit::ClearStickiness => "without stickiness (`stickiness: 0`)".to_owned(),
            HypotheticalEdit::SetTargetRoleStarted => "if it were enabled (`targetRole: Started`)".to_owned(),
            HypotheticalEdit::ClearUtilization => format!("if {node} had enough free capacity"),
            HypotheticalEdit::DrainNode(current_node) => format!("if it had to leave {current_node}"),
        };
        SuggestedChange { description, origin: self.origin_of(edit).cloned() }
    }

    /// The manifest line that an edit would change.
    fn origin_of(&self, edit: &HypotheticalEdit) -> Option<&Origin> {
        match edit {
            HypotheticalEdit::RemoveLocation(name) => self.spec.origin(Kind::Location, name),
            HypotheticalEdit::RemoveColocation(name) => self.spec.origin(Kind::Colocation, name),
            HypotheticalEdit::ClearStickiness | HypotheticalEdit::SetTargetRoleStarted => {
                self.spec.origin(Kind::Resource, self.members().next()?.as_str())
            }
            HypotheticalEdit::ClearUtilization => self.spec.origin(Kind::Node, self.node.as_str()),
            HypotheticalEdit::RemoveOverride(_)
            | HypotheticalEdit::BringOnline
            | HypotheticalEdit::ClearFailures
            | HypotheticalEdit::DrainNode(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestCluster, TestClusterPlanning};
    use expect_test::expect;
    use hafen_model::Strength;

    fn suggestions_for(cluster: &TestCluster, resource: &str, node: &str) -> Vec<String> {
        let (suggestions, _) =
            changes_to_run_on(&cluster.spec, &cluster.state, &resource.into(), &node.into(), &|| true);
        let to_text = |changes: Vec<SuggestedChange>| {
            changes.into_iter().map(|change| change.description).collect::<Vec<_>>().join(" and ")
        };
        suggestions.into_iter().map(to_text).collect()
    }

    fn running_cluster() -> TestCluster {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["db", "web"]).add_running(&["db@n1"]);
        cluster.commit();
        cluster
    }

    #[test]
    fn a_single_change_is_suggested_if_it_is_enough() {
        let mut cluster = running_cluster();
        assert_eq!(cluster.placement_text(), "db@n1 web@n2");
        assert_eq!(suggestions_for(&cluster, "db", "n1"), [] as [&str; 0], "it is there");
        cluster.add_location("db", "n2", Strength::Forbidden, 1);
        cluster.add_location("db", "n1", Strength::Preferred, 100);
        assert_eq!(suggestions_for(&cluster, "web", "n2"), [] as [&str; 0]);
        // The Location that keeps db off n2 does not matter for n3, so no suggestion names it.
        expect![[r#"
            [
                "if it had to leave n1",
            ]
        "#]]
        .assert_debug_eq(&suggestions_for(&cluster, "db", "n3"));
    }

    #[test]
    fn pairs_of_changes_are_suggested_if_no_single_one_is_enough() {
        let mut cluster = running_cluster();
        cluster.add_location("db", "n2", Strength::Forbidden, 1);
        cluster.add_location("db", "n1", Strength::Preferred, 100);
        cluster.suspect("n3");
        expect![[r#"
            [
                "without the Location `db-n2-0` and if it had to leave n1",
            ]
        "#]]
        .assert_debug_eq(&suggestions_for(&cluster, "db", "n2"));
        assert_eq!(suggestions_for(&cluster, "nothing", "n2"), [] as [&str; 0]);
        assert_eq!(suggestions_for(&cluster, "db", "n9"), [] as [&str; 0]);
    }

    #[test]
    fn a_necessary_change_is_part_of_every_suggested_pair() {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.add_resources(&["db", "web"]).colocate("web", "db", Strength::Required, 1);
        cluster.add_running(&["db@n1", "web@n1"]).commit();
        cluster.drain("n2");
        expect![[r#"
            [
                "without the drain of node n2 (root, reason \"a test\") and if it had to leave n1",
            ]
        "#]]
        .assert_debug_eq(&suggestions_for(&cluster, "web", "n2"));
    }
}
