//! Finds the reasons why resources do not run, and the lines of the manifests that say so.
//!
//! Input: a spec, a state, and the nodes that are reached. Output: a [`Homeless`] for each resource that is asked for.
//! What all questions have in common is computed once.

use super::homes::{Bar, Homeless, Lack};
use super::links::Reach;
use hafen_model::{InstanceId, Kind, NodeId, Origin, Reason, ResourceId, Spec};
use hafen_plan::{self as plan, Ground, Obstacles, Verdict};
use hafen_state::State;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Inquiry<'a> {
    spec: &'a Spec,
    state: &'a State,
    reach: &'a Reach,
    obstacles: Obstacles<'a>,
    /// What the planner waits for, by resource.
    planned: OnceCell<BTreeMap<ResourceId, Reason>>,
}

impl<'a> Inquiry<'a> {
    pub fn new(spec: &'a Spec, state: &'a State, reach: &'a Reach) -> Self {
        Self { spec, state, reach, obstacles: Obstacles::new(spec, state), planned: OnceCell::new() }
    }

    /// The resource with the reasons why it does not run in this state.
    pub fn homeless(&self, resource: &ResourceId, lack: Lack) -> Homeless {
        Homeless { resource: resource.clone(), lack, bars: self.bars(resource, lack) }
    }

    fn bars(&self, resource: &ResourceId, lack: Lack) -> Vec<Bar> {
        let Self { spec, state, reach, .. } = self;
        let mut bars: BTreeSet<Bar> = BTreeSet::new();
        held_by_unproven(spec, state, reach, resource, &mut bars);
        if !bars.is_empty() {
            return bars.into_iter().collect();
        }
        if lack == Lack::Promoted {
            promotion_bars(spec, state, resource, &mut bars);
        } else {
            let lost: BTreeSet<&NodeId> = reach.lost().collect();
            for (node, found) in self.obstacles.by_node(resource) {
                if !lost.contains(&node) {
                    bars.extend(found.into_iter().map(|obstacle| bar(spec, &node, obstacle)));
                }
            }
        }
        if bars.is_empty() {
            let planned = self.planned.get_or_init(|| planned(spec, state)).get(resource);
            let planned = planned.map(|reason| planned_bar(spec, resource, reason));
            bars.insert(planned.unwrap_or_else(|| too_few(spec, resource, lack)));
        }
        bars.into_iter().collect()
    }
}

/// What the planner waits for, by resource. This is the reason if nothing forbids the remaining nodes.
fn planned(spec: &Spec, state: &State) -> BTreeMap<ResourceId, Reason> {
    let (assignment, graph) = (plan::assign(spec, state), plan::order_untold(spec, state));
    let mut planned = BTreeMap::new();
    for (id, verdict) in assignment.verdicts.iter().chain(graph.verdicts()) {
        if let Verdict::Wait(reason) | Verdict::Blocked(reason) = verdict {
            planned.entry(id.resource.clone()).or_insert_with(|| reason.clone());
        }
    }
    planned
}

/// Adds a reason for each lost node that cannot be proven off, because the resource may still run there.
fn held_by_unproven(spec: &Spec, state: &State, reach: &Reach, resource: &ResourceId, bars: &mut BTreeSet<Bar>) {
    for (key, _) in state.claims_of(resource) {
        let Some(why) = reach.unproven.get(&key.node) else { continue };
        let origin = match spec.cluster.fencing.enabled {
            true => spec.origin(Kind::Node, key.node.as_str()),
            false => spec.origin(Kind::Cluster, &spec.cluster.name),
        };
        bars.insert(Bar {
            node: Some(key.node.clone()),
            why: format!("it may still run on {}, which nothing proves off: {why}", key.node),
            origin: origin.cloned(),
            hint: Some(format!("give {} another level of fencing", key.node)),
        });
    }
}

fn bar(spec: &Spec, node: &NodeId, obstacle: plan::Obstacle) -> Bar {
    let plan::Obstacle { why, origin, hint, of } = obstacle;
    let hint = match of {
        // This hint names commands for a running cluster. They make no sense in a simulation.
        Ground::Neighbours => None,
        Ground::Own => hint.starts_with("change ").then_some(hint),
    };
    // Obstacles that come from the Node document have no line of their own, so use the document's place.
    let origin = origin.or_else(|| spec.origin(Kind::Node, node.as_str()).cloned());
    Bar { node: Some(node.clone()), why, origin, hint }
}

fn promotion_bars(spec: &Spec, state: &State, resource: &ResourceId, bars: &mut BTreeSet<Bar>) {
    let Some(explained) = plan::explain(spec, state, resource) else { return };
    for copy in explained.promotion.iter().filter(|copy| !copy.promoted) {
        for part in copy.contributions.iter().filter(|part| part.score < hafen_model::Score::ZERO) {
            bars.insert(Bar {
                node: Some(copy.node.clone()),
                why: format!("{} is not promoted on {}: {}", copy.instance, copy.node, part.what),
                origin: part.origin.clone(),
                hint: None,
            });
        }
    }
}

/// Names what the planner waits for, and its line in the manifests.
fn planned_bar(spec: &Spec, resource: &ResourceId, reason: &Reason) -> Bar {
    let origin = match reason {
        Reason::After { instance, .. } => order_between(spec, instance, resource),
        _ => None,
    };
    let origin = origin.or_else(|| spec.origin(Kind::Resource, resource.as_str())).cloned();
    Bar { node: None, why: reason.to_string(), origin, hint: None }
}

/// The reason if nothing forbids the remaining nodes, but there are too few of them.
fn too_few(spec: &Spec, resource: &ResourceId, lack: Lack) -> Bar {
    let (why, origin) = match (lack, spec.clone_of(resource)) {
        (Lack::Copies(left, enough), Some((clone, _))) => (
            format!("only {left} of the {enough} needed copies have a node of their own"),
            spec.origin(Kind::Clone, clone.as_str()),
        ),
        (Lack::All | Lack::Promoted | Lack::Copies(_, _), _) => ("no node is left for it".to_owned(), None),
    };
    let origin = origin.or_else(|| spec.origin(Kind::Resource, resource.as_str())).cloned();
    Bar { node: None, why, origin, hint: None }
}

/// The place of the Order or Group that starts `first` before `then`.
fn order_between<'a>(spec: &'a Spec, first: &InstanceId, then: &ResourceId) -> Option<&'a Origin> {
    let holds = |name: &ResourceId, wanted: &ResourceId| name == wanted || spec.primitives_of(name).contains(&wanted);
    let order = spec.orders.iter().find(|(_, order)| {
        holds(&order.then.resource, then)
            && std::iter::once(&order.first).chain(&order.or).any(|end| holds(&end.resource, &first.resource))
    });
    let group = || spec.group_of(then).filter(|group| spec.group_of(&first.resource) == Some(*group));
    match order {
        // One Order document can become several orders, named NAME, NAME.2, NAME.3 and so on.
        Some((name, _)) => spec
            .origin(Kind::Order, name)
            .or_else(|| spec.origin(Kind::Order, name.rsplit_once('.').map_or(name, |(document, _)| document))),
        None => spec.origin(Kind::Group, group()?.as_str()),
    }
}
