//! Chooses a node for every unit.
//!
//! Input: the [`World`]. Output: for every unit its [`struct@Copy`]s: node, role and reason. The order is Pacemaker's:
//! by priority, and a unit comes after the units that it is colocated with. Equal ones follow the order of their
//! documents, then their names.
//!
//! With `scoring: Pacemaker`, colocations count in Pacemaker's order: by priority, then clones, groups and single
//! resources, then by name (measured with `make conformance-random`).
//!
//! Before a unit is placed, the preferences of its dependants (the units that are colocated with it) count: their own
//! scores, scaled by the colocation, are added to its scores (Pacemaker Explained, "Colocation"), unless that would
//! leave no node. Choice of node: highest score, fewest instances, current node, name. A running instance stays where
//! it is if no other node has a higher score and its own score is positive.
//!
//! Deliberately absent: order constraints (see `needs`), and explanations beyond one [`Reason`] per copy (see
//! `explain`).

use super::instances::{Unit, World};
use super::reservations::{Amounts, Reservations, add_amounts};
use super::score::{Base, What, base};
use super::ties::Tie;
use hafen_model::{MultipleActive, Placement, Reason, ResourceId, Role, Score, Scoring};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// How far preferences travel along a chain of colocations. In a longer chain every unit is still placed, but the
/// preferences of more distant units do not count. Bounds the recursion.
const INFLUENCE_DEPTH: usize = 128;

/// How many indirect dependants may add their preferences to one unit's scores. Direct dependants always may. Without a
/// limit, a long chain with many dependants would cost the square of its length, and a mesh far more.
const FAR_WISHES: usize = 1_000;

/// One copy of a unit: an instance of each of its members.
#[derive(Debug, Clone)]
pub struct Copy {
    /// None: the unit is not a clone.
    pub number: Option<u32>,
    pub node: Option<usize>,
    /// How many of the unit's members run there, counted from the first.
    pub running: usize,
    pub promoted: bool,
    pub why: Reason,
    /// The copy stays as it is: it is unmanaged, blocked, or on a node that cannot be proven off.
    pub pinned: bool,
    /// The cluster node that holds the connection into the container, if the container itself runs on a remote node.
    pub from: Option<usize>,
}

/// One addition to a node's score: node, amount, cause.
pub type Note<'a> = (usize, Score, What<'a>);

/// The additions that make up one score.
pub type Parts<'a> = Vec<(Score, What<'a>)>;

/// How the scores of one unit came about, besides its own parts. Recorded for `explain`.
pub struct Trace<'a> {
    pub unit: usize,
    /// What colocated units, capacity and stickiness added.
    pub notes: Vec<Note<'a>>,
    /// By the number of the copy: the parts of its promotion score.
    pub promotion: Vec<(Option<u32>, Parts<'a>)>,
    /// The final scores, before a clone distributes its copies. Tests compare `explain` with them.
    #[cfg(test)]
    pub total: Vec<Score>,
}

impl Trace<'_> {
    fn new(unit: usize) -> Self {
        Self {
            unit,
            notes: Vec::new(),
            promotion: Vec::new(),
            #[cfg(test)]
            total: Vec::new(),
        }
    }
}

/// Limits a walk along colocations: the units on the current path, and how many more distant units may still add
/// scores.
pub struct Heard {
    path: Vec<usize>,
    left: usize,
}

impl Heard {
    pub fn new(unit: usize) -> Self {
        Self { path: vec![unit], left: FAR_WISHES }
    }

    pub fn enter(&mut self, unit: usize) -> bool {
        let far = self.path.len() > 1;
        if self.path.contains(&unit) || self.path.len() > INFLUENCE_DEPTH || (far && self.left == 0) {
            return false;
        }
        self.left -= usize::from(far);
        self.path.push(unit);
        true
    }

    pub fn leave(&mut self) {
        self.path.pop();
    }
}

pub struct Placer<'w, 'a> {
    pub world: &'w World<'a>,
    pub bases: Vec<Base>,
    pub ties: Vec<Tie<'a>>,
    /// Indexes into `ties`, by unit, the strongest first. `with`: the unit is the dependant. `dependants`: it is the
    /// primary.
    pub with: Vec<Vec<usize>>,
    pub dependants: Vec<Vec<usize>>,
    /// By unit: how many of its ties in `with` need nothing to be placed any more.
    looked: Vec<usize>,
    pub placed: Vec<Option<Vec<Copy>>>,
    /// By unit: the nodes of a clone's copies, in the order in which they were chosen.
    pub filled: Vec<Vec<usize>>,
    /// By unit: the scores with which it was placed. Empty: it was not placed by its scores.
    pub settled: Vec<Vec<Score>>,
    /// How many instances each node has got so far.
    pub load: Vec<u32>,
    pub used: Vec<Amounts<'a>>,
    pub reserved: Reservations<'a>,
    /// The units with an instance that has no node, and the nodes that would take it if they had room.
    pub too_full: BTreeMap<usize, Vec<usize>>,
    /// The emptiest node, if no node has room for a unit together with everything that must run with it.
    pub roomy: Option<usize>,
    /// Set only for `explain`.
    pub trace: Option<Trace<'a>>,
}

impl<'w, 'a> Placer<'w, 'a> {
    pub fn new(world: &'w World<'a>, traced: Option<usize>) -> Self {
        let units = world.units.len();
        let ties = world.ties();
        let (mut with, mut dependants) = (vec![Vec::new(); units], vec![Vec::new(); units]);
        for (place, tie) in ties.iter().enumerate() {
            with[tie.dependant].push(place);
            dependants[tie.primary].push(place);
        }
        let of_group = |tie: &Tie<'_>| named(world, tie).is_some_and(|(_, with)| world.spec.groups.contains_key(with));
        for (list, of_primary) in
            with.iter_mut().map(|list| (list, false)).chain(dependants.iter_mut().map(|list| (list, true)))
        {
            list.sort_by_key(|tie| {
                let tie = &ties[*tie];
                let (dependant, primary) = (lead(world, tie.dependant), lead(world, tie.primary));
                let priority = |lead: Option<usize>| lead.map(|lead| std::cmp::Reverse(world.res[lead].spec.priority));
                let (strength, ranks) = match world.spec.cluster.scoring {
                    Scoring::Plain => (tie.score.value().abs(), (world.rank(tie.dependant), world.rank(tie.primary))),
                    Scoring::Pacemaker => (0, Default::default()),
                };
                // What depends on a whole group counts after what depends on its first member.
                let names = match world.spec.cluster.scoring {
                    Scoring::Plain => Default::default(),
                    Scoring::Pacemaker => (of_primary && of_group(tie), kinds_and_names(world, tie)),
                };
                (std::cmp::Reverse(strength), priority(dependant), priority(primary), ranks, names)
            });
        }
        Self {
            world,
            bases: (0..world.res.len()).map(|place| base(world, place)).collect(),
            ties,
            with,
            dependants,
            looked: vec![0; units],
            placed: vec![None; units],
            filled: vec![Vec::new(); units],
            settled: vec![Vec::new(); units],
            load: vec![0; world.nodes.len()],
            used: vec![BTreeMap::new(); world.nodes.len()],
            reserved: Reservations::default(),
            too_full: BTreeMap::new(),
            roomy: None,
            trace: traced.map(Trace::new),
        }
    }

    /// Places every unit. Connections come first, because a remote node is usable only if its connection runs.
    pub fn run(&mut self) {
        self.run_connections();
        self.run_these((0..self.world.units.len()).collect());
    }

    /// Places only the connections to remote nodes, and the units that these are colocated with.
    pub fn run_connections(&mut self) {
        let connections = self.world.nodes.iter().filter_map(|info| info.reach?.connection);
        self.run_these(connections.map(|place| self.world.unit_of[place]).collect());
    }

    /// Uses a stack of its own, so that a long chain of colocations cannot overflow the call stack.
    fn run_these(&mut self, mut order: Vec<usize>) {
        let world = self.world;
        order.retain(|unit| self.placed[*unit].is_none());
        if order.is_empty() {
            return;
        }
        order.sort_by_cached_key(|unit| {
            let lead = self.lead(*unit);
            (std::cmp::Reverse(lead.map(|lead| world.priority(lead))), self.size(*unit), world.rank(*unit), lead)
        });
        let mut begun = vec![false; world.units.len()];
        let mut stack = Vec::new();
        for unit in order {
            stack.push(unit);
            while let Some(&top) = stack.last() {
                begun[top] = true;
                let before = self.before(top, &begun);
                match before {
                    _ if self.placed[top].is_some() => _ = stack.pop(),
                    Some(primary) => stack.push(primary),
                    None => {
                        self.reserved.release(world, top);
                        let copies = match world.units[top] {
                            Unit::Plain(place) => vec![self.place_plain(top, place)],
                            Unit::Clone(clone) => self.place_clone(top, clone),
                        };
                        self.placed[top] = Some(copies);
                        self.choose_roles(top);
                        stack.pop();
                    }
                }
            }
        }
    }

    /// Finds a unit that must be placed before this one: a unit that it is colocated with, or another member of that
    /// unit's group.
    fn before(&mut self, unit: usize, begun: &[bool]) -> Option<usize> {
        let world = self.world;
        let own_group = self.lead(unit).and_then(|lead| world.res[lead].group);
        let missing = |primary: usize| {
            let group = match world.units[primary] {
                Unit::Plain(place) => world.res[place].group.filter(|group| own_group != Some(*group)),
                Unit::Clone(_) => None,
            };
            let Some(group) = group else { return (!begun[primary]).then_some(primary) };
            let members: Vec<usize> = world.members(group).into_iter().map(|member| world.unit_of[member]).collect();
            // While a group is being placed, nothing waits for it. Otherwise its last member would be placed first.
            let under_way = members.iter().any(|member| begun[*member] && self.placed[*member].is_none());
            members.into_iter().find(|member| !begun[*member]).filter(|_| !under_way)
        };
        let done = |tie: &&usize| missing(self.ties[**tie].primary).is_none();
        let looked = self.looked[unit];
        let looked = looked + self.with[unit][looked..].iter().take_while(done).count();
        let found = self.with[unit].get(looked).and_then(|tie| missing(self.ties[*tie].primary));
        self.looked[unit] = looked;
        found
    }

    /// The resource that represents a unit: its first member.
    pub fn lead(&self, unit: usize) -> Option<usize> {
        lead(self.world, unit)
    }

    fn place_plain(&mut self, unit: usize, place: usize) -> Copy {
        if let Some(copy) = self.pinned(place) {
            if let Some(node) = copy.node {
                self.take(place, node);
            }
            return copy;
        }
        let nowhere =
            |why| Copy { number: None, node: None, running: 0, promoted: false, why, pinned: false, from: None };
        let res = &self.world.res[place];
        if let Some(why) = &res.stopped {
            return nowhere(why.clone());
        }
        if self.world.several(place) && res.spec.multiple_active == MultipleActive::StopOnly {
            return nowhere(Reason::MultipleActive);
        }
        let own = self.forgiving(place).unwrap_or_else(|| self.bases[place].score.clone());
        let (own, current) = self.at_home(unit, place, own);
        let mut scores = self.scores(unit, own);
        let mut chosen = self.choose(&scores, current);
        if chosen.is_none()
            && let Some(retry) = self.bases[place].retry.clone()
        {
            // No other node is left, so retry on the nodes where an earlier start failed.
            scores = self.scores(unit, retry);
            chosen = self.choose(&scores, current);
        }
        match chosen {
            Some(node) => {
                self.take(place, node);
                let why = self.why_here(place, node);
                Copy { number: None, node: Some(node), running: 1, promoted: false, why, pinned: false, from: None }
            }
            None => match self.stays_for_now(place) {
                Some(copy) => {
                    copy.node.into_iter().for_each(|node| self.take(place, node));
                    copy
                }
                None => nowhere(self.why_nowhere(unit, place)),
            },
        }
    }

    /// Adds the effects of colocations and of capacity to a unit's own scores.
    ///
    /// Order: mandatory colocations before advisory ones; within each, first the units that this one is colocated with,
    /// then its dependants. Capacity comes last. With Pacemaker's scoring, strength does not matter, but the
    /// later members of a group come before advisory colocations.
    pub fn scores(&mut self, unit: usize, own: Vec<Score>) -> Vec<Score> {
        let mut scores = own;
        let leads = match self.world.units[unit] {
            Unit::Plain(place) if self.world.res[place].position == 0 => {
                self.world.res[place].group.is_some_and(|group| self.world.members(group).len() > 1)
            }
            Unit::Plain(_) | Unit::Clone(_) => false,
        };
        // Each round: the ties to primaries, then those to dependants.
        let rounds: &[[Ties; 2]] = match self.world.spec.cluster.scoring {
            Scoring::Plain => &[[Ties::Mandatory; 2], [Ties::Advisory; 2]],
            Scoring::Pacemaker if leads => &[[Ties::Mandatory, Ties::Implied], [Ties::Advisory, Ties::Named]],
            Scoring::Pacemaker => &[[Ties::All; 2]],
        };
        for &[primaries, dependants] in rounds {
            scores = self.primaries(unit, scores, primaries);
            scores = self.wishes(unit, scores, dependants);
        }
        // A clone checks the room for each copy later (`choose_for`).
        self.roomy = None;
        if self.world.uses_capacity && matches!(self.world.units[unit], Unit::Plain(_)) {
            let (parts, roomy) = self.room(unit, &scores);
            self.note(unit, &parts, &What::Capacity);
            self.note_too_full(unit, &scores, !self.any_node(&add(&scores, &parts)));
            (scores, self.roomy) = (add(&scores, &parts), roomy);
        }
        scores = self.spare_dependants(unit, scores);
        #[cfg(test)]
        if let Some(trace) = self.trace.as_mut().filter(|trace| trace.unit == unit) {
            trace.total = scores.clone();
        }
        self.settled[unit].clone_from(&scores);
        scores
    }

    /// Adds the effect of the primaries of a unit (the units that it is colocated with), as far as they are placed.
    pub fn primaries(&mut self, unit: usize, scores: Vec<Score>, which: Ties) -> Vec<Score> {
        let mut notes = Vec::new();
        let traced = self.trace.as_ref().is_some_and(|trace| trace.unit == unit);
        let scores = self.beside(&self.with[unit], scores, which, &mut |tie, parts| {
            if traced {
                notes.push((tie.name, parts));
            }
        });
        notes.into_iter().for_each(|(name, parts)| self.note(unit, &parts, &What::With(name)));
        scores
    }

    /// Adds the effect of some ties to the scores of their dependant, and passes each addition to `sink`.
    fn beside(
        &self,
        ties: &[usize],
        mut scores: Vec<Score>,
        which: Ties,
        sink: &mut impl FnMut(&Tie<'a>, Vec<Score>),
    ) -> Vec<Score> {
        for tie in ties.iter().map(|place| &self.ties[*place]) {
            // Where a copy may not be promoted, Pacemaker rather places none, if it has the choice.
            let of_role = tie.dependant_role == Some(Role::Promoted);
            let copied = match self.world.units[tie.primary] {
                Unit::Clone(clone) => self.world.clones[clone].bundle.is_none(),
                Unit::Plain(_) => false,
            };
            let repels = tie.score < Score::ZERO || (tie.score.is_infinite() && copied);
            let heeded = !of_role || (self.pacemaker() && which == Ties::All && repels);
            let heeded = heeded && (tie.score < Score::ZERO || tie.score.is_infinite() || self.chooses(tie.dependant));
            if !which.has(tie) || !heeded || self.placed[tie.primary].is_none() {
                continue;
            }
            for parts in self.shares(tie, &scores) {
                let next = add(&scores, &parts);
                // An advisory colocation that would leave no node is dropped.
                if (is_mandatory(tie.score) && !of_role) || self.any_node(&next) || !self.any_node(&scores) {
                    sink(tie, parts);
                    scores = next;
                }
            }
        }
        scores
    }

    /// What a placed primary adds to its dependant's score, per node.
    pub fn tie_parts(&self, tie: &Tie<'_>) -> Vec<Score> {
        let there = self.tie_nodes(tie);
        let nowhere = !there.contains(&true);
        there
            .into_iter()
            .map(|there| match (there, nowhere) {
                (true, _) if tie.score.is_infinite() => Score::ZERO,
                (true, _) => tie.score,
                (false, _) if tie.score.is_infinite() => Score::NEVER,
                (false, true) if tie.score > Score::ZERO => -tie.score,
                (false, _) => Score::ZERO,
            })
            .collect()
    }

    /// What a placed primary adds, in shares that count one after another.
    ///
    /// For Pacemaker, each copy of a clone counts for itself, in the order in which they were placed. A copy without a
    /// node counts against every node. An interleaved clone heeds only one of them: the copy on its best node.
    fn shares(&self, tie: &Tie<'_>, scores: &[Score]) -> Vec<Vec<Score>> {
        let clone = match self.world.units[tie.primary] {
            Unit::Clone(clone) if self.pacemaker() && !tie.score.is_infinite() => &self.world.clones[clone],
            Unit::Clone(_) | Unit::Plain(_) => return vec![self.tie_parts(tie)],
        };
        if tie.primary_role.is_some() || tie.label.is_some() {
            return vec![self.tie_parts(tie)];
        }
        let there = self.tie_nodes(tie);
        let share = |at: usize| -> Vec<Score> {
            (0..there.len()).map(|node| if node == at { tie.score } else { Score::ZERO }).collect()
        };
        let nodes: Vec<usize> = self.filled[tie.primary].iter().copied().filter(|node| there[*node]).collect();
        match self.world.units[tie.dependant] {
            Unit::Clone(dependant) if self.world.clones[dependant].spec.interleave => {
                let best = nodes.into_iter().min_by(|a, b| self.compare(*a, *b, scores, None));
                best.map(share).into_iter().collect()
            }
            Unit::Clone(_) | Unit::Plain(_) => {
                let homeless = if tie.score > Score::ZERO { clone.max.saturating_sub(nodes.len()) } else { 0 };
                let against = std::iter::repeat_n(vec![-tie.score; there.len()], homeless);
                nodes.into_iter().map(share).chain(against).collect()
            }
        }
    }

    /// The nodes that satisfy a tie: those where the primary runs or, if the tie names a label, all nodes with the same
    /// value.
    pub fn tie_nodes(&self, tie: &Tie<'_>) -> Vec<bool> {
        let there = self.nodes_of(tie.primary, tie.primary_res, tie.primary_role);
        let Some(label) = tie.label else { return there };
        // Nodes without the label count as having the same value.
        let values: Vec<Option<&str>> =
            (0..there.len()).filter(|node| there[*node]).map(|node| self.world.label(node, label)).collect();
        (0..there.len()).map(|node| values.contains(&self.world.label(node, label))).collect()
    }

    /// What draws the promoted role to a node: the preferences of the dependants, without their dislikes.
    pub fn attraction(&self, unit: usize) -> Vec<Score> {
        let mut sum = vec![Score::ZERO; self.world.nodes.len()];
        for tie in self.dependants[unit].iter().map(|place| self.ties[*place]).filter(|tie| self.travels(tie)) {
            let mut wishes = vec![Score::ZERO; sum.len()];
            self.add_wish(true, &tie, factor(tie.score), &mut wishes, &mut Heard::new(unit));
            sum.iter_mut().zip(wishes).for_each(|(sum, wish)| *sum += wish.max(Score::ZERO));
        }
        sum
    }

    /// Adds the preferences of a unit's dependants.
    fn wishes(&mut self, unit: usize, mut scores: Vec<Score>, which: Ties) -> Vec<Score> {
        let mut heard = Heard::new(unit);
        let traced = self.trace.as_ref().is_some_and(|trace| trace.unit == unit);
        for place in self.dependants[unit].clone() {
            let tie = self.ties[place];
            if !which.has(&tie) || (tie.score > Score::ZERO && !self.chooses(unit)) {
                continue;
            }
            let before = if traced { scores.clone() } else { Vec::new() };
            self.wish(unit, &tie, factor(tie.score), &mut scores, &mut heard);
            if !traced {
                continue;
            }
            let parts: Vec<Score> =
                scores.iter().zip(&before).map(|(after, before)| difference(*before, *after)).collect();
            self.note(unit, &parts, &What::Dependant(tie.name));
        }
        scores
    }

    /// Adds the scores of one dependant, scaled by the colocation, then those of the dependant's own dependants, scaled
    /// by both colocations. Skips an addition that would leave no node.
    fn wish(&self, target: usize, tie: &Tie<'_>, factor: f64, scores: &mut Vec<Score>, heard: &mut Heard) {
        // The nodes of a clone's copies are chosen already, and this only orders them (`copies`).
        let orders = matches!(self.world.units[target], Unit::Clone(_)) && !self.pacemaker();
        if self.travels(tie) {
            self.add_wish(orders, tie, factor, scores, heard);
        }
    }

    /// Does the work of `wish`. Unless it only `orders` the nodes, an addition that would leave no node is dropped.
    pub fn add_wish(&self, orders: bool, tie: &Tie<'_>, factor: f64, scores: &mut Vec<Score>, heard: &mut Heard) {
        let done = self.placed[tie.dependant].is_some();
        if !tie.influence || done || !heard.enter(tie.dependant) {
            return;
        }
        let wish = self.wish_base(tie.dependant);
        let fits = |node: &usize| !wish[*node].is_never() && self.world.nodes[*node].fit();
        let single = matches!(self.world.units[tie.dependant], Unit::Plain(_));
        let one_way = single && factor < 0.0 && (0..wish.len()).filter(fits).count() == 1;
        let mut next = scores.clone();
        for (node, score) in next.iter_mut().enumerate() {
            *score += self.scaled(self.alike(tie, &wish, node), factor, one_way);
        }
        // A wish may move what has a good place elsewhere, and nothing else.
        let good = |scores: &[Score]| {
            (0..scores.len()).any(|node| scores[node] >= Score::ZERO && self.world.nodes[node].fit())
        };
        if orders || good(&next) || (!good(scores) && !self.pacemaker()) {
            *scores = next;
            for place in &self.dependants[tie.dependant] {
                let further = self.ties[*place];
                let along = match self.world.spec.cluster.scoring {
                    // Of the colocations on the way, Pacemaker only heeds whether they attract.
                    Scoring::Pacemaker if further.name.is_some() => factor.signum(),
                    Scoring::Plain | Scoring::Pacemaker => factor,
                };
                if self.travels(&further) {
                    self.add_wish(orders, &further, along * self::factor(further.score), scores, heard);
                }
            }
        }
        heard.leave();
    }

    /// A dependant's score as it counts for its primary: scaled by the colocation. Even the smallest preference counts.
    pub fn scaled(&self, score: Score, by: f64, one_way: bool) -> Score {
        if by < 0.0 && score < Score::ZERO && !one_way {
            // The two units avoid each other. A node that the dependant dislikes does not become more attractive for the
            // primary, unless the dependant has only one node to go to.
            return Score::ZERO;
        }
        if by == 1.0 {
            return score;
        }
        let product = by * f64::from(score.value());
        let away_from_zero = if product < 0.0 { product.floor() } else { product.ceil() };
        let whole = match self.world.spec.cluster.scoring {
            Scoring::Plain => away_from_zero,
            // Of the smallest preferences, Pacemaker only heeds whether the colocation attracts.
            Scoring::Pacemaker if score != Score::ZERO && product.round() == 0.0 => by.signum(),
            Scoring::Pacemaker => product.round(),
        };
        Score::new(whole as i64)
    }

    /// A dependant's score for a node. If the tie names a label, the best score of all nodes with the same value.
    pub fn alike(&self, tie: &Tie<'_>, wish: &[Score], node: usize) -> Score {
        let Some(label) = tie.label else { return wish[node] };
        let value = self.world.label(node, label);
        let alike = (0..wish.len()).filter(|other| self.world.label(*other, label) == value);
        alike.map(|other| wish[other]).max().unwrap_or(Score::NEVER)
    }

    /// The scores of a dependant as its primary hears them. With Pacemaker's scoring, a dependant that waits for this
    /// primary already heeds the primaries that were placed before.
    fn wish_base(&self, unit: usize) -> Cow<'_, [Score]> {
        let own = self.unit_base(unit);
        match (self.world.spec.cluster.scoring, self.looked[unit]) {
            (Scoring::Plain, _) | (Scoring::Pacemaker, 0) => own,
            (Scoring::Pacemaker, looked) => {
                Cow::Owned(self.beside(&self.with[unit][..looked], own.into_owned(), Ties::All, &mut |_, _| {}))
            }
        }
    }

    /// A unit's own scores. A stopped resource has no preferences: its scores are zero, except for Pacemaker.
    pub fn unit_base(&self, unit: usize) -> Cow<'_, [Score]> {
        match self.world.units[unit] {
            Unit::Plain(place) if self.world.res[place].stopped.is_some() && !self.pacemaker() => {
                Cow::Owned(vec![Score::ZERO; self.world.nodes.len()])
            }
            Unit::Plain(place) => Cow::Borrowed(&self.bases[place].score),
            Unit::Clone(clone) => Cow::Owned(self.clone_base(clone)),
        }
    }

    /// Nodes on which a placed unit runs this resource, in this role if one is named.
    pub fn nodes_of(&self, unit: usize, place: usize, role: Option<Role>) -> Vec<bool> {
        let mut there = vec![false; self.world.nodes.len()];
        let position = match self.world.units[unit] {
            Unit::Plain(_) => 0,
            Unit::Clone(clone) => self.world.clones[clone].members.iter().position(|m| *m == place).unwrap_or(0),
        };
        for copy in self.placed[unit].iter().flatten().filter(|copy| copy.running > position) {
            let in_role = match role {
                None | Some(Role::Started) => true,
                Some(Role::Promoted) => copy.promoted,
                Some(Role::Unpromoted) => !copy.promoted,
            };
            if let Some(node) = copy.node.filter(|_| in_role) {
                there[node] = true;
            }
        }
        there
    }

    fn choose(&self, scores: &[Score], current: Option<usize>) -> Option<usize> {
        let best = (0..scores.len())
            .filter(|node| self.world.nodes[*node].fit() && self.world.admits(scores[*node]))
            .min_by(|a, b| self.compare(*a, *b, scores, current))?;
        if let Some(roomy) = self.roomy.filter(|roomy| scores[*roomy] == scores[best]) {
            return Some(roomy);
        }
        match current {
            Some(current) if scores[current] == scores[best] && scores[best] > Score::ZERO => Some(current),
            Some(_) | None => Some(best),
        }
    }

    /// Compares two nodes; the better one comes first. Criteria: score, room (only with `Balanced`), fewest instances,
    /// current node, name.
    pub fn compare(&self, a: usize, b: usize, scores: &[Score], current: Option<usize>) -> Ordering {
        let placement = self.world.spec.cluster.placement;
        let room = || match placement {
            Placement::Balanced => self.more_room(b, a).cmp(&self.more_room(a, b)),
            Placement::Spread | Placement::Utilization | Placement::Minimal => Ordering::Equal,
        };
        let load = || match placement {
            Placement::Minimal => Ordering::Equal,
            Placement::Spread | Placement::Utilization | Placement::Balanced => self.load[a].cmp(&self.load[b]),
        };
        // With `Minimal`, only the score and the name count.
        let away = |node: usize| current != Some(node) && placement != Placement::Minimal;
        scores[b]
            .cmp(&scores[a])
            .then_with(room)
            .then_with(load)
            .then_with(|| away(a).cmp(&away(b)))
            .then_with(|| a.cmp(&b))
    }

    pub fn any_node(&self, scores: &[Score]) -> bool {
        scores.iter().enumerate().any(|(node, score)| self.world.admits(*score) && self.world.nodes[node].fit())
    }

    pub fn take(&mut self, place: usize, node: usize) {
        self.load[node] += 1;
        add_amounts(&mut self.used[node], self.world.utilization(place));
    }

    /// Whether the dependant's preferences count for its primary. They do not if the colocation only concerns the
    /// dependant's promoted role, except with Pacemaker's scoring.
    pub fn travels(&self, tie: &Tie<'_>) -> bool {
        self.pacemaker() || tie.dependant_role != Some(Role::Promoted)
    }

    /// Whether what attracts a unit counts. For Pacemaker it does not if a clone has a copy for each node.
    fn chooses(&self, unit: usize) -> bool {
        match self.world.units[unit] {
            Unit::Clone(clone) => !self.pacemaker() || self.has_fewer_copies(clone),
            Unit::Plain(_) => true,
        }
    }

    /// Whether a clone has fewer copies than there are nodes.
    pub fn has_fewer_copies(&self, clone: usize) -> bool {
        self.world.clones[clone].max < self.world.nodes.iter().filter(|info| info.fit()).count()
    }

    pub fn pacemaker(&self) -> bool {
        self.world.spec.cluster.scoring == Scoring::Pacemaker
    }

    /// Records for `explain` what was added to the scores of a unit.
    pub fn note(&mut self, unit: usize, parts: &[Score], what: &What<'a>) {
        if let Some(trace) = self.trace.as_mut().filter(|trace| trace.unit == unit) {
            let parts = parts.iter().enumerate().filter(|(_, part)| **part != Score::ZERO);
            trace.notes.extend(parts.map(|(node, part)| (node, *part, what.clone())));
        }
    }
}

/// Which colocations count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ties {
    Mandatory,
    Advisory,
    /// Those within groups and containers.
    Implied,
    /// Those of the spec.
    Named,
    All,
}

impl Ties {
    fn has(self, tie: &Tie<'_>) -> bool {
        match self {
            Self::Mandatory => is_mandatory(tie.score),
            Self::Advisory => !is_mandatory(tie.score),
            Self::Implied => tie.name.is_none(),
            Self::Named => tie.name.is_some(),
            Self::All => true,
        }
    }
}

/// The addition that turns `before` into `after`.
pub fn difference(before: Score, after: Score) -> Score {
    match (before.is_never(), after.is_never()) {
        (false, true) => Score::NEVER,
        _ => Score::new(i64::from(after.value()) - i64::from(before.value())),
    }
}

pub fn add(a: &[Score], b: &[Score]) -> Vec<Score> {
    a.iter().zip(b).map(|(a, b)| *a + *b).collect()
}

/// The share of a dependant's scores that counts for its primary, from -1 to 1.
pub fn factor(score: Score) -> f64 {
    f64::from(score.value()) / f64::from(Score::INFINITY.value())
}

/// The resource that represents a unit: its first member.
fn lead(world: &World<'_>, unit: usize) -> Option<usize> {
    match world.units[unit] {
        Unit::Plain(place) => Some(place),
        Unit::Clone(clone) => world.clones[clone].members.first().copied(),
    }
}

/// The ends of a colocation as the spec names them: the dependant and the primary. None: a group or a container
/// implies the tie.
fn named<'a>(world: &World<'a>, tie: &Tie<'_>) -> Option<(&'a ResourceId, &'a ResourceId)> {
    let colocation = world.spec.colocations.get(tie.name?)?;
    Some((&colocation.resource.resource, &colocation.with.resource))
}

/// Orders the ends of a tie as Pacemaker does: promotable clones, other clones, groups, single resources, each by name.
fn kinds_and_names<'a>(world: &World<'a>, tie: &Tie<'_>) -> [(u8, &'a str); 2] {
    let kind = |id: &'a ResourceId| match world.spec.clones.get(id) {
        Some(clone) if clone.promotable.is_some() => (0, id.as_str()),
        Some(_) => (1, id.as_str()),
        None if world.spec.groups.contains_key(id) => (2, id.as_str()),
        None => (3, id.as_str()),
    };
    let implied = |unit: usize| match world.units[unit] {
        Unit::Clone(clone) => kind(world.clones[clone].id),
        Unit::Plain(place) => kind(world.res[place].id),
    };
    match named(world, tie) {
        Some((dependant, primary)) => [dependant, primary].map(kind),
        None => [tie.dependant, tie.primary].map(implied),
    }
}

pub fn is_mandatory(score: Score) -> bool {
    score.is_infinite() || score.is_never()
}
