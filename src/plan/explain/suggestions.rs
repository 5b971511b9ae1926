//! Finds out what would have to change for a resource to run on a given node.
//!
//! Input: a spec, a state, a resource and a node. Output: the smallest changes, one or two at a time, after which
//! [`assign()`] sends the resource there. Each change was tried in a plan; nothing is concluded from scores.
//!
//! Invariants: at most [`MAX_TRIES`] plans are made, and two for the question itself, so that a question costs a
//! running cluster little. Changes that concern the resource itself are tried first. An empty answer means that none of
//! the tried changes is enough, not that no change is.

use crate::assign;
use crate::place::nodes::is_override_active;
use hafen_model::{Kind, NodeId, Origin, OverrideId, ResourceId, Spec, TargetRole};
use hafen_state::{Membership, Override, OverrideKind, OverrideScope, State};
use std::collections::BTreeSet;

/// A plan of a large cluster takes about 15 ms, and the leader may have to answer the question.
const MAX_TRIES: usize = 64;

/// One change to the spec or the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SuggestedChange {
    /// For example ``without the Location `at-home` ``.
    pub description: String,
    /// The manifest line that would have to change, if there is one.
    pub origin: Option<Origin>,
}

/// Whether all changes that might help were tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SearchCoverage {
    Complete,
    /// No: there were too many combinations, or time ran out.
    Truncated,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum HypotheticalEdit {
    RemoveLocation(String),
    RemoveColocation(String),
    RemoveOverride(OverrideId),
    BringOnline,
    ClearFailures,
    ClearStickiness,
    SetStarted,
    ClearUtilization,
    /// Nothing may run on this node, where the resource is assigned at present.
    DrainNode(NodeId),
}

/// The changes after which every member of `resource` has a copy on `node`. Empty if every member already has one.
///
/// Before each plan it calls `patience`, which returns false when the time is up. The caller keeps the clock.
pub fn changes_to_run_on(
    spec: &Spec,
    state: &State,
    resource: &ResourceId,
    node: &NodeId,
    has_time_left: &dyn Fn() -> bool,
) -> (Vec<Vec<SuggestedChange>>, SearchCoverage) {
    let query = PlacementQuery { spec, state, related_names: related_names(spec, resource), node };
    if query.members().next().is_none() || !spec.nodes.contains_key(node) || query.is_placed_on_node(spec, state) {
        return (Vec::new(), SearchCoverage::Complete);
    }
    let edits = query.candidate_edits();
    let mut tries_left = MAX_TRIES;
    let mut coverage = SearchCoverage::Complete;
    let mut try_edits = |edits: &[&HypotheticalEdit]| {
        if tries_left == 0 || !has_time_left() {
            coverage = SearchCoverage::Truncated;
            return None;
        }
        tries_left -= 1;
        let (mut spec, mut state) = (spec.clone(), state.clone());
        edits.iter().for_each(|edit| query.apply(edit, &mut spec, &mut state));
        query.is_placed_on_node(&spec, &state).then(|| edits.iter().map(|edit| query.describe(edit)).collect())
    };
    let single_changes: Vec<Vec<SuggestedChange>> = edits.iter().filter_map(|edit| try_edits(&[edit])).collect();
    if !single_changes.is_empty() {
        return (single_changes, coverage);
    }
    let pairs = edits
        .iter()
        .enumerate()
        .flat_map(|(index, first)| edits[index + 1..].iter().map(move |second| [first, second]));
    let paired_changes = pairs.filter_map(|pair| try_edits(&pair)).collect();
    (paired_changes, coverage)
}

struct PlacementQuery<'a> {
    spec: &'a Spec,
    state: &'a State,
    /// The resource, its members, and the group and clone that it belongs to.
    related_names: BTreeSet<ResourceId>,
    node: &'a NodeId,
}

fn related_names(spec: &Spec, resource: &ResourceId) -> BTreeSet<ResourceId> {
    let mut names: BTreeSet<ResourceId> = [resource.clone()].into();
    names.extend(spec.primitives_of(resource).into_iter().cloned());
    for name in names.clone() {
        names.extend(spec.group_of(&name).cloned());
        names.extend(spec.clone_of(&name).map(|(clone, _)| clone.clone()));
    }
    names
}

impl<'a> PlacementQuery<'a> {
    /// The primitives among `names`.
    fn members(&self) -> impl Iterator<Item = &ResourceId> {
        self.related_names.iter().filter(|name| self.spec.resources.contains_key(*name))
    }

    fn is_placed_on_node(&self, spec: &Spec, state: &State) -> bool {
        let placements = assign(spec, state).placements;
        let is_on_node = |member: &ResourceId| {
            let instances = placements.iter().filter(|(instance, _)| &instance.resource == member);
            instances
                .into_iter()
                .any(|(_, assigned)| assigned.as_ref().is_some_and(|assigned| &assigned.node == self.node))
        };
        self.members().all(is_on_node)
    }

    /// The changes to try: first those that concern the resource, then the rest.
    fn candidate_edits(&self) -> Vec<HypotheticalEdit> {
        let mut edits = Vec::new();
        let membership = self.state.nodes.get(self.node).map(|node| node.membership);
        if membership.is_some_and(|membership| membership != Membership::Online) {
            edits.push(HypotheticalEdit::BringOnline);
        }
        let mut unrelated = Vec::new();
        for (id, override_entry) in
            self.state.overrides.iter().filter(|(_, override_entry)| is_override_active(self.state, override_entry))
        {
            let is_related = match (&override_entry.scope, &override_entry.kind) {
                (OverrideScope::Node(node), _) => node == self.node,
                (OverrideScope::Resource(name), _) => self.related_names.contains(name),
                (OverrideScope::Cluster, _) => true,
            };
            if is_related {
                edits.push(HypotheticalEdit::RemoveOverride(*id))
            } else {
                unrelated.push(HypotheticalEdit::RemoveOverride(*id))
            }
        }
        if self.members().any(|member| self.spec.resources[member].target_role == TargetRole::Stopped) {
            edits.push(HypotheticalEdit::SetStarted);
        }
        if self
            .state
            .history
            .keys()
            .any(|key| &key.node == self.node && self.related_names.contains(&key.instance.resource))
        {
            edits.push(HypotheticalEdit::ClearFailures);
        }
        for (name, location) in &self.spec.locations {
            let edit = HypotheticalEdit::RemoveLocation(name.clone());
            if self.related_names.contains(&location.resource) { edits.push(edit) } else { unrelated.push(edit) }
        }
        for (name, colocation) in &self.spec.colocations {
            let edit = HypotheticalEdit::RemoveColocation(name.clone());
            let ends = [&colocation.resource.resource, &colocation.with.resource];
            if ends.into_iter().any(|end| self.related_names.contains(end)) {
                edits.push(edit)
            } else {
                unrelated.push(edit)
            }
        }
        edits.push(HypotheticalEdit::ClearStickiness);
        if self.members().any(|member| !self.spec.resources[member].utilization.is_empty()) {
            edits.push(HypotheticalEdit::ClearUtilization);
        }
        let placements = assign(self.spec, self.state).placements;
        let current_nodes =
            placements.into_iter().filter(|(instance, _)| self.related_names.contains(&instance.resource));
        let current_nodes: BTreeSet<NodeId> = current_nodes.filter_map(|(_, assigned)| Some(assigned?.node)).collect();
        edits.extend(
            current_nodes.into_iter().filter(|current_node| current_node != self.node).map(HypotheticalEdit::DrainNode),
        );
        edits.extend(unrelated);
        edits
    }

    fn apply(&self, edit: &HypotheticalEdit, spec: &mut Spec, state: &mut State) {
        match edit {
            HypotheticalEdit::RemoveLocation(name) => _ = spec.locations.remove(name),
            HypotheticalEdit::RemoveColocation(name) => _ = spec.colocations.remove(name),
            HypotheticalEdit::RemoveOverride(id) => _ = state.overrides.remove(id),
            HypotheticalEdit::BringOnline => {
                if let Some(node) = state.nodes.get_mut(self.node) {
                    node.membership = Membership::Online;
                    node.suspicion = None;
                }
            }
            HypotheticalEdit::ClearFailures => {
                state
                    .history
                    .retain(|key, _| &key.node != self.node || !self.related_names.contains(&key.instance.resource));
            }
            HypotheticalEdit::ClearStickiness => self.change_members(spec, |resource| resource.stickiness = 0),
            HypotheticalEdit::SetStarted => {
                self.change_members(spec, |resource| resource.target_role = TargetRole::Started)
            }
            HypotheticalEdit::ClearUtilization => self.change_members(spec, |resource| resource.utilization.clear()),
            HypotheticalEdit::DrainNode(current_node) => {
                let drain = Override {
                    scope: OverrideScope::Node(current_node.clone()),
                    kind: OverrideKind::Drain,
                    by: String::new(),
                    reason: String::new(),
                    since_ms: state.now_ms,
                    expires_ms: None,
                };
                state.overrides.insert(OverrideId(u64::MAX), drain);
            }
        }
    }

    fn change_members(&self, spec: &mut Spec, change: impl Fn(&mut hafen_model::Resource)) {
        spec.resources
            .iter_mut()
            .filter(|(name, _)| self.related_names.contains(*name))
            .for_each(|(_, resource)| change(resource));
    }

    fn describe(&self, edit: &HypotheticalEdit) -> SuggestedChange {
        let node = self.node;
        let suggestion =
            |description: String, origin: Option<&Origin>| SuggestedChange { description, origin: origin.cloned() };
        let first_member = self.members().next();
        let resource_origin = || first_member.and_then(|name| self.spec.origin(Kind::Resource, name.as_str()));
        match edit {
            HypotheticalEdit::RemoveLocation(name) => {
                suggestion(format!("without the Location `{name}`"), self.spec.origin(Kind::Location, name))
            }
            HypotheticalEdit::RemoveColocation(name) => {
                suggestion(format!("without the Colocation `{name}`"), self.spec.origin(Kind::Colocation, name))
            }
            HypotheticalEdit::RemoveOverride(id) => {
                let override_entry = &self.state.overrides[id];
                suggestion(
                    format!(
                        "without the {} of {} ({})",
                        override_entry.kind.display_name(),
                        override_entry.scope,
                        super::describe_override(override_entry)
                    ),
                    None,
                )
            }
            HypotheticalEdit::BringOnline => suggestion(format!("if {node} were online"), None),
            HypotheticalEdit::ClearFailures => {
                let name = self.related_names.iter().find(|name| self.spec.resources.contains_key(*name));
                let name = name.map_or(String::new(), ToString::to_string);
                suggestion(format!("if its failures on {node} were forgotten (`hafen cleanup {name}`)"), None)
            }
            HypotheticalEdit::ClearStickiness => {
                suggestion("if it did not stick to where it is (`stickiness: 0`)".into(), resource_origin())
            }
            HypotheticalEdit::SetStarted => {
                suggestion("if it were wanted (`targetRole: Started`)".into(), resource_origin())
            }
            HypotheticalEdit::ClearUtilization => {
                suggestion(format!("if {node} had room for it"), self.spec.origin(Kind::Node, node.as_str()))
            }
            HypotheticalEdit::DrainNode(current_node) => {
                suggestion(format!("if it could not run on {current_node}"), None)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Planning, TestCluster};
    use hafen_model::Strength;

    fn suggestions_for(world: &TestCluster, resource: &str, node: &str) -> Vec<String> {
        let (suggestions, _) = changes_to_run_on(&world.spec, &world.state, &resource.into(), &node.into(), &|| true);
        let to_text = |changes: Vec<SuggestedChange>| {
            changes.into_iter().map(|change| change.description).collect::<Vec<_>>().join(" and ")
        };
        suggestions.into_iter().map(to_text).collect()
    }

    fn running_cluster() -> TestCluster {
        let mut w = TestCluster::new(&["n1", "n2", "n3"]);
        w.add_resources(&["db", "web"]).add_running(&["db@n1"]);
        w.commit();
        w
    }

    #[test]
    fn a_single_change_is_suggested_if_it_is_enough() {
        let mut w = running_cluster();
        assert_eq!(w.placement_text(), "db@n1 web@n2");
        assert_eq!(suggestions_for(&w, "db", "n1"), [] as [&str; 0], "it is there");
        w.add_location("db", "n2", Strength::Forbidden, 1);
        w.add_location("db", "n1", Strength::Preferred, 100);
        assert_eq!(suggestions_for(&w, "web", "n2"), [] as [&str; 0]);
        let suggestions = suggestions_for(&w, "db", "n3");
        assert!(suggestions.contains(&"if it could not run on n1".to_owned()), "{suggestions:?}");
        assert!(
            !suggestions.iter().any(|suggestion| suggestion.contains("db-n2")),
            "that one does not matter: {suggestions:?}"
        );
    }

    #[test]
    fn pairs_of_changes_are_suggested_if_no_single_one_is_enough() {
        let mut w = running_cluster();
        w.add_location("db", "n2", Strength::Forbidden, 1);
        w.add_location("db", "n1", Strength::Preferred, 100);
        w.suspect("n3");
        let suggestions = suggestions_for(&w, "db", "n2");
        assert!(
            !suggestions.is_empty() && suggestions.iter().all(|suggestion| suggestion.contains(" and ")),
            "{suggestions:?}"
        );
        assert!(
            suggestions
                .iter()
                .any(|suggestion| suggestion.contains("Location") && suggestion.contains("could not run on n1")),
            "{suggestions:?}"
        );
        assert_eq!(suggestions_for(&w, "nothing", "n2"), [] as [&str; 0]);
        assert_eq!(suggestions_for(&w, "db", "n9"), [] as [&str; 0]);
    }

    #[test]
    fn a_necessary_change_is_part_of_every_suggested_pair() {
        let mut w = TestCluster::new(&["n1", "n2"]);
        w.add_resources(&["db", "web"]).colocate("web", "db", Strength::Required, 1);
        w.add_running(&["db@n1", "web@n1"]).commit();
        w.drain("n2");
        let suggestions = suggestions_for(&w, "web", "n2");
        assert!(suggestions.iter().any(|suggestion| suggestion.contains("could not run on n1")), "{suggestions:?}");
        assert!(suggestions.iter().all(|suggestion| suggestion.contains("the drain of node n2")), "{suggestions:?}");
    }
}
