//! Finds which resources run, which have lost their home, and which lines of the manifests are the reason.
//!
//! Input: a state, or an assignment that will be carried out; and the resources that ran before. Output: [`Homes`], and
//! a [`Homeless`] for each resource that has no home now.
//!
//! A plain resource has a home if it runs. A clone has a home if at least one copy runs, or as many as its `enough`
//! says. If a copy was promoted before, one must also be promoted now. Other missing copies do not count, because the
//! service still works.

use super::inquiry::Inquiry;
use super::links::Reach;
use hafen_model::{InstanceId, NodeId, Origin, ResourceId, Role, Spec};
use hafen_plan::{self as plan, Assignment, Verdict};
use hafen_state::{Membership, Phase, State};
use std::collections::{BTreeMap, BTreeSet};

/// The most reasons to name in one line of text.
const MOST_BARS: usize = 3;

/// The nodes on which resources run, with the role there. Each copy has one entry; the entries are in order of node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Homes(pub BTreeMap<ResourceId, Vec<(NodeId, Role)>>);

/// A resource without a home.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Homeless {
    pub resource: ResourceId,
    pub lack: Lack,
    /// The reasons why it cannot run on the remaining nodes, and other reasons why it does not run.
    pub bars: Vec<Bar>,
}

impl Homeless {
    /// The first reasons as text, with their lines: `: REASON (LINE); REASON (LINE)`. Empty if there are none.
    pub(super) fn reasons(&self) -> String {
        let words = |bar: &Bar| match &bar.origin {
            Some(at) => format!("{} ({at})", bar.why),
            None => bar.why.clone(),
        };
        let bars: Vec<String> = self.bars.iter().take(MOST_BARS).map(words).collect();
        if bars.is_empty() { String::new() } else { format!(": {}", bars.join("; ")) }
    }
}

/// The part of a resource that is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lack {
    /// It runs on no node.
    All,
    /// Not enough copies run. The numbers: running copies, needed copies.
    Copies(usize, usize),
    /// It runs, but no copy is promoted.
    Promoted,
}

/// One reason why a resource does not run.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bar {
    /// None: the reason is not about a single node.
    pub node: Option<NodeId>,
    /// The reason as a full clause.
    pub why: String,
    /// The line of the manifests that causes this.
    pub origin: Option<Origin>,
    pub hint: Option<String>,
}

impl Homes {
    /// The resources that run now, on nodes that are online.
    pub fn now(state: &State) -> Self {
        let mut homes = Self::default();
        let heard = |node: &NodeId| state.nodes.get(node).is_some_and(|node| node.membership == Membership::Online);
        let runs = |phase: Phase| !matches!(phase, Phase::Starting | Phase::Stopping);
        for (key, claim) in &state.claims {
            if heard(&key.node) && runs(claim.phase) && claim.failure.is_none() {
                homes.add(&key.instance, &key.node, claim.role);
            }
        }
        homes.sorted()
    }

    /// The resources that will run after the assignment is carried out, on nodes that are online in this state. The
    /// instances in `stuck` are left out.
    pub fn planned(assignment: &Assignment, state: &State, stuck: &BTreeSet<InstanceId>) -> Self {
        let mut homes = Self::default();
        let placed = assignment.placements.iter().filter_map(|(id, to)| Some((id, to.as_ref()?)));
        let heard = |node: &NodeId| state.nodes.get(node).is_some_and(|node| node.membership == Membership::Online);
        for (id, to) in placed.filter(|(id, to)| heard(&to.node) && !stuck.contains(*id)) {
            match assignment.verdicts.get(id) {
                Some(Verdict::Blocked(_)) => {}
                Some(Verdict::Keep | Verdict::Act | Verdict::Wait(_)) | None => homes.add(id, &to.node, to.role),
            }
        }
        homes.sorted()
    }

    fn add(&mut self, instance: &InstanceId, node: &NodeId, role: Role) {
        self.0.entry(instance.resource.clone()).or_default().push((node.clone(), role));
    }

    fn sorted(mut self) -> Self {
        self.0.values_mut().for_each(|places| places.sort());
        self
    }

    pub fn of(&self, resource: &ResourceId) -> &[(NodeId, Role)] {
        self.0.get(resource).map(Vec::as_slice).unwrap_or_default()
    }

    pub(super) fn is_promoted(&self, resource: &ResourceId) -> bool {
        self.of(resource).iter().any(|(_, role)| *role == Role::Promoted)
    }

    /// The resources that had a home before and have none now, in order of name.
    pub fn lacking(&self, spec: &Spec, before: &Self) -> BTreeMap<ResourceId, Lack> {
        let clones = spec.clones_by_resource();
        let lack = |resource: &ResourceId| -> Option<Lack> {
            let (was, is) = (before.of(resource).len(), self.of(resource).len());
            if is == 0 {
                return Some(Lack::All);
            }
            let enough = clones.get(resource).and_then(|clone| clone.enough).map_or(1, |enough| enough as usize);
            if is < enough.min(was) {
                return Some(Lack::Copies(is, enough.min(was)));
            }
            (before.is_promoted(resource) && !self.is_promoted(resource)).then_some(Lack::Promoted)
        };
        let had = before.0.keys().filter(|resource| !before.of(resource).is_empty());
        had.filter_map(|resource| Some((resource.clone(), lack(resource)?))).collect()
    }
}

/// The resources that are wanted, run nowhere in this state, and will not start either. Or that run, and will be promoted
/// nowhere.
pub(super) fn without_home(spec: &Spec, state: &State, reach: &Reach) -> Vec<Homeless> {
    let (assignment, homes) = (plan::assign(spec, state), Homes::now(state));
    let blocked = assignment.verdicts.iter().filter(|(_, verdict)| matches!(verdict, Verdict::Blocked(_)));
    let nowhere = blocked.map(|(id, _)| id).chain(plan::without_node(&assignment).into_keys());
    let names: BTreeSet<&ResourceId> =
        nowhere.map(|id| &id.resource).filter(|resource| homes.of(resource).is_empty()).collect();
    let unpromoted = plan::unpromoted(spec, state, &assignment);
    let unpromoted = unpromoted.iter().map(|one| (&one.resource, Lack::Promoted));
    let told = names.into_iter().map(|resource| (resource, Lack::All)).chain(unpromoted);
    let inquiry = Inquiry::new(spec, state, reach);
    told.map(|(resource, lack)| inquiry.homeless(resource, lack)).collect()
}
