//! What files, `promoteIf`, `rejoin` and the disks of guests mean for the plan.

use super::instances::{Live, World};
use super::score::What;
use hafen_model::{Fitness, NodeId, Reason, ResourceId, Role, Score, Scoring, Spec};
use hafen_state::{BusyDisk, Phase, State};

/// The promotion scores of the last primary and of a copy that has caught up. A Location with the usual weight of 100
/// outweighs the difference and brings the role back; a small weight only names the first primary.
const PRIMARY: i64 = 100;
const CAUGHT_UP: i64 = 50;
/// A node whose files are unfit comes after all usual preferences.
const UNFIT: i64 = -100_000;

impl<'a> World<'a> {
    /// Whether the running copy on this node takes changed files over now: true without a stop, false by a restart.
    fn takes_files(&self, place: usize, live: &Live<'_>) -> Option<bool> {
        let res = &self.res[place];
        let turn = res.files_turn.get_or_init(|| self.state.files_turn(self.spec, res.id));
        (turn.as_ref() == Some(&live.key.node)).then(|| res.set.is_some_and(|set| set.on_change.is_in_place()))
    }

    pub fn reloads_files(&self, place: usize, live: &Live<'_>) -> bool {
        self.takes_files(place, live) == Some(true)
    }

    /// Why a copy that is well must be restarted.
    pub fn restarts_for_set(&self, place: usize, live: &Live<'_>) -> Option<Reason> {
        let (res, claim) = (&self.res[place], live.claim);
        let missed =
            || self.state.primaries.get(res.id).is_some_and(|primary| claim.found || claim.granted_at < primary.since);
        match claim.phase {
            Phase::Running
                if self.owes_rejoin(place, &live.key.node) && missed() && self.state.serving(res.id).is_some() =>
            {
                Some(Reason::Rejoins)
            }
            Phase::Running | Phase::Demoting if self.takes_files(place, live) == Some(false) => {
                Some(Reason::FilesChanged)
            }
            _ => None,
        }
    }

    fn owes_rejoin(&self, place: usize, node: &NodeId) -> bool {
        let res = &self.res[place];
        res.set.is_some_and(|set| self.state.owes_rejoin(set, res.id, node))
    }

    /// How much of each kind of capacity a resource needs. A guest keeps the memory with which it was started.
    pub fn utilization(&self, place: usize) -> impl Iterator<Item = (&'a str, i64)> + use<'a> {
        let res = &self.res[place];
        let goes_on = || res.claims.iter().any(|live| !live.settling() && !self.nodes[live.node].unclean());
        let memory = match self.state.started.get(res.id).zip(self.spec.guests.all.get(res.id)) {
            Some((started, wanted)) if goes_on() => started.memory.0 as i64 - wanted.memory.0 as i64,
            Some(_) | None => 0,
        };
        let amounts = res.spec.utilization.iter();
        amounts.map(move |(what, amount)| (what.as_str(), if what == "memory" { amount + memory } else { *amount }))
    }

    /// None: nothing says that the copy on this node has the data.
    pub fn own_promotion_score(&self, place: usize, node: usize) -> Option<Score> {
        let (res, name) = (&self.res[place], self.nodes[node].id);
        let (is_primary, has_data) = match self.state.primaries.get(res.id) {
            Some(primary) => {
                (primary.node.as_ref() == Some(name), self.state.behind(self.spec, res.id, name).is_none())
            }
            None => (
                res.claims.iter().any(|live| live.node == node && live.claim.role == Role::Promoted),
                res.set?.promote_if.is_none(),
            ),
        };
        is_primary.then_some(PRIMARY).or(has_data.then_some(CAUGHT_UP)).map(Score::new)
    }

    /// Passes to the sink what speaks against starting a resource on each node.
    pub fn set_parts(&self, place: usize, sink: &mut impl FnMut(usize, Score, What<'a>)) {
        let res = &self.res[place];
        // With Pacemaker's scoring a negative sum would bar the node.
        for set in self.spec.files.read_by(res.id).filter(|_| self.spec.cluster.scoring == Scoring::Plain) {
            for (node, info) in self.nodes.iter().enumerate() {
                let why = self.state.why_unfit(self.spec, set, info.id);
                if let Some(why) = why.filter(|_| !res.claims.iter().any(|live| live.node == node)) {
                    sink(node, Score::new(UNFIT), What::FilesUnfit(why));
                }
            }
        }
        if res.set.is_none() {
            return;
        }
        // A guest that has left git is about to let go of its disks.
        let lasts = |busy: &BusyDisk<'_>| match busy {
            BusyDisk::InUse { user, .. } => self.res_ids.contains_key(user),
            BusyDisk::BeingDestroyed(_) => true,
        };
        let busy = self.state.busy_disk(self.spec, res.id).filter(lasts);
        for (node, info) in self.nodes.iter().enumerate() {
            let claim = res.claims.iter().find(|live| live.node == node).map(|live| live.claim);
            // `rejoin` may throw data away, so it never runs without a primary to get them from.
            if self.owes_rejoin(place, info.id)
                && !claim.is_some_and(|claim| claim.is_running())
                && self.state.serving(res.id).is_none()
            {
                sink(node, Score::NEVER, What::AwaitsPrimary);
            }
            if self.state.has_diverged(self.spec, res.id, info.id) {
                sink(node, Score::NEVER, What::Diverged);
            }
            if let Some(busy) = busy.filter(|_| claim.is_none()) {
                sink(node, Score::NEVER, What::DiskBusy(busy));
            }
            let pairs =
                self.spec.guests.all.get(res.id).filter(|_| claim.is_none()).into_iter().flat_map(|it| it.pairs());
            for (disk, lack) in pairs.filter_map(|disk| Some((disk, self.state.disks.get(disk)?.lack(info.id)?))) {
                sink(node, Score::NEVER, What::CopyLacks(disk, lack));
            }
        }
    }
}

/// Whether the files of a resource are still to come on a node. Its unit may be among them, so "not installed" says
/// nothing yet.
pub fn files_are_to_come(spec: &Spec, state: &State, resource: &ResourceId, node: &NodeId) -> bool {
    let Some(set) = spec.files.of(resource).filter(|set| set.homes.contains_key(node)) else { return false };
    state
        .fit_record(&resource.into(), node)
        .is_none_or(|record| record.fit.stamp != set.stamp || record.fit.is == Fitness::Deferred)
}
