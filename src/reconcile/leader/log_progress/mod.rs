//! Which nodes keep up with the log. Heartbeats alone do not show that, because the log comes over TCP.
//!
//! Input: what the heartbeats say about each node ([`Paces`]), and this node's own log. Output: the nodes that have
//! fallen behind, since when and why ([`Lag`]); for the leader, which of them count as lost; and whether this node
//! itself does.
//!
//! A node is compared with what more than half of the voters had applied some time ago. So an idle log is no lag, and
//! neither is a follower that is a moment behind. Nothing is counted while no majority follows one leader: then the
//! whole cluster stands still, and no single node is to blame. So no node is fenced because the leader is cut off or
//! because all TCP fails. No node is fenced either if it loses only its link to the leader, heartbeats included: the
//! other nodes still reach both.
//!
//! A node applies these rules to itself too. If it is lost by them, it acts as if it heard no other node, so its
//! services are handled as without a quorum ([`crate::isolation`]).
//!
//! The heartbeats also carry the nodes' clocks. The cluster uses the time that the clocks of more than half of the
//! voters have reached.

use crate::{Effect, Event, Node};
use hafen_heartbeat::contacts as kept;
use hafen_heartbeat::contacts::OwnPace;
use hafen_heartbeat::datagram::Pace;
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, NodeId};
use hafen_state::port::ProposeError;
use hafen_state::{Membership, NodeState, SECTIONS_LEVEL};
use std::collections::BTreeMap;
use std::time::Duration;

/// A lag is shown to people after this time. A restart of the leader, a busy disk and most snapshots are over by then.
const TOLD_AFTER: Duration = Duration::from_secs(5);
/// A node is lost if it has had no leader, or could not reach the leader, for this long. That is ten times as long as
/// an election, and longer than a proposal is tried.
const LOST_AFTER: Duration = Duration::from_secs(15);
/// How long a node that is in touch with the leader may be behind. A busy disk can take many seconds for an fsync, and
/// a large snapshot takes as long on a slow link.
const BEHIND_AFTER: Duration = Duration::from_secs(60);
/// Between two leaders no node has one. That is over within this time, so until then the voters still count as
/// following.
const ELECTION: Duration = Duration::from_secs(3);
/// A leader that no majority has answered for this long does not lead. The log itself proposes nothing then.
const UNANSWERED: Duration = Duration::from_secs(2);
/// A proposal that reaches no leader fails after 10 s and is made again. If there is no new failure within this time,
/// the command is no longer wanted.
const TRIED_AGAIN: Duration = Duration::from_secs(12);
/// A clock that differs by more than this is reported. Change windows are set in minutes, and synchronized clocks
/// differ by milliseconds.
const CLOCK_OFF: Duration = Duration::from_secs(60);

/// What the heartbeats say about the log at one moment. The daemon takes this reading.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Paces {
    pub peers: BTreeMap<NodeId, PeerPace>,
    /// How long ago a majority last answered this node as the leader. None: it does not lead, or it is the only voter.
    pub answered: Option<Duration>,
}

/// What the newest heartbeat of a peer says about that peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerPace {
    pub boot: BootId,
    /// How long ago the heartbeat arrived.
    pub age: Duration,
    /// The values at the time of this reading. None: the peer's daemon has not begun to follow the log.
    pub pace: Option<Pace>,
}

impl Paces {
    pub fn of(table: &kept::Contacts, answered: Option<Duration>) -> Self {
        let peer = |(name, contact): (&NodeId, &kept::Contact)| {
            let boot = contact.current()?;
            let grown = |ms: u32, by: u32| if ms == 0 { 0 } else { ms.saturating_add(by) };
            let pace = boot.pace.map(|(pace, at)| {
                let age = table.as_of.saturating_sub(at).as_millis();
                let by = u32::try_from(age).unwrap_or(u32::MAX);
                let (unled_ms, unheard_ms) = (grown(pace.unled_ms, by), grown(pace.unheard_ms, by));
                Pace { unled_ms, unheard_ms, wall_ms: pace.wall_ms.saturating_add(by.into()), ..pace }
            });
            let age = table.as_of.saturating_sub(boot.last_heard.max(table.listening_since));
            Some((name.clone(), PeerPace { boot: boot.incarnation.boot.clone(), age, pace }))
        };
        Self { peers: table.peers.iter().filter_map(peer).collect(), answered }
    }
}

/// Why a node does not keep up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// It knows no leader: no request of the leader reaches it.
    Unled,
    /// Its own requests do not reach the leader.
    Unheard,
    /// The leader reaches it, but it does not apply what is committed.
    Behind,
}

/// A node that is heard but does not keep up with the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lag {
    pub node: NodeId,
    pub cause: Cause,
    /// On the monotonic clock of the node that reports the lag.
    pub since: Duration,
    /// The TCP port that must be open so that the node can keep up, and between which nodes.
    pub port: u16,
    pub from: String,
    pub to: String,
}

impl Lag {
    /// Whether both say the same, except for the time since when.
    pub fn is_same(&self, other: &Self) -> bool {
        *self == Self { since: self.since, ..other.clone() }
    }

    /// The message for `status`. `now`: on the clock of [`Lag::since`].
    pub fn words(&self, now: Duration) -> String {
        let Self { node, port, from, to, .. } = self;
        format!("{node} is heard, but {}: is TCP port {port} open from {from} to {to}?", self.what(now))
    }

    /// The reason for which the node is suspect, for the log.
    pub fn reason(&self, now: Duration) -> String {
        let Self { port, from, to, .. } = self;
        format!("it is heard, but {} (TCP port {port} from {from} to {to} may be closed)", self.what(now))
    }

    fn what(&self, now: Duration) -> String {
        let what = match self.cause {
            Cause::Unled | Cause::Behind => "has not followed the log for",
            Cause::Unheard => "has not reached the leader for",
        };
        format!("{what} {}", about(now.saturating_sub(self.since).as_millis() as u64))
    }
}

/// What a node remembers about who keeps up.
#[derive(Debug, Clone, Default)]
pub(crate) struct Following {
    paces: Paces,
    /// When `paces` was read, by this node's monotonic clock. Its wall clock may have jumped since then.
    read_at: Duration,
    unled_since: Option<Duration>,
    led_by: (Option<NodeId>, u64),
    /// The first and the last proposal that reached no leader, since the last one that did.
    unheard: Option<(Duration, Duration)>,
    /// Since when a majority of the voters says that it follows one leader.
    majority_since: Option<Duration>,
    /// Nodes that are behind: the index that a majority had applied when the lag began, and when that was.
    behind: BTreeMap<NodeId, (u64, Duration)>,
    /// Since when each peer has been heard without a gap.
    heard_since: BTreeMap<NodeId, Duration>,
    lost: bool,
}

impl Following {
    pub fn heed(&mut self, event: &Event, now: Duration) {
        if let Event::Answered { result, .. } = event {
            match result {
                Ok(_) => self.unheard = None,
                Err(ProposeError::NoLeader) => {
                    let tried = self.unheard.filter(|(_, last)| now.saturating_sub(*last) <= TRIED_AGAIN);
                    self.unheard = Some((tried.map_or(now, |(since, _)| since), now));
                }
                // The proposal reached the leader, or may have.
                Err(ProposeError::Unknown(_) | ProposeError::TooLarge { .. }) => {}
            }
        }
        // With a new leader, count from the beginning whether this node reaches it.
        if let Event::Leadership(new) = event
            && (&new.leader, new.term) != (&self.led_by.0, self.led_by.1)
        {
            self.led_by = (new.leader.clone(), new.term);
            self.unheard = None;
        }
    }

    /// Takes a reading of the heartbeats.
    pub fn read(&mut self, paces: Paces, now: Duration) {
        (self.paces, self.read_at) = (paces, now);
    }
}

/// The highest value that more than half of the voters have reached. `each`: one value per voter. None counts as the
/// lowest value.
fn reached_by_most<T: Ord + Copy>(each: impl Iterator<Item = Option<T>>) -> Option<T> {
    let mut each: Vec<Option<T>> = each.collect();
    each.sort_unstable_by(|a, b| b.cmp(a));
    each.get(each.len() / 2).copied().flatten()
}

impl Node {
    /// What this node reports about itself in its heartbeats. None until all members can read it.
    pub fn own_pace(&self) -> Option<OwnPace> {
        // A single failed proposal that was not repeated says nothing about the present.
        let goes_on =
            |(first, last): &(Duration, Duration)| last > first && self.now.saturating_sub(*last) <= TRIED_AGAIN;
        let unheard = self.following.unheard.filter(goes_on);
        (self.state.feature_level >= SECTIONS_LEVEL).then(|| OwnPace {
            applied: self.state.index.0,
            unled_since: self.following.unled_since,
            unheard_since: unheard.map(|(since, _)| since),
            leads: self.leadership.is_self && self.following.unled_since.is_none(),
        })
    }

    /// Whether a peer has applied this entry, as far as its heartbeats say. True if it is not heard directly: then nothing
    /// is known against it.
    pub(crate) fn has_applied(&self, peer: &NodeId, index: hafen_model::LogIndex) -> bool {
        let heard = self.following.paces.peers.get(peer).filter(|peer| peer.age <= self.suspect_after());
        heard.is_none_or(|peer| peer.pace.is_some_and(|pace| pace.applied >= index.0))
    }

    /// Whether this node has a leader and has applied what most voters have. If its daemon stood still, most voters
    /// must also have answered it since then.
    pub(crate) fn knows_the_newest(&self) -> bool {
        let (following, voters, me) = (&self.following, &self.leadership.voters, &self.config.node);
        let answered = |voter: &NodeId, woke: u64| {
            self.state.nodes.get(voter).is_some_and(|n| self.contacts.answered(voter, &n.incarnation.boot, woke))
        };
        let answer = |woke| voters.iter().filter(|voter| *voter == me || answered(voter, woke)).count();
        self.woke.is_none_or(|woke| answer(woke) > voters.len() / 2)
            && following.unled_since.is_none()
            && !following.behind.contains_key(me)
            && !self.is_recovering()
    }

    /// Notes which nodes keep up. This comes before all other decisions, because a node that does not keep up must act
    /// as if it were alone.
    pub(crate) fn keep_pace(&mut self) {
        let leadership = &self.leadership;
        let answered = !leadership.is_self || self.following.paces.answered.is_none_or(|age| age <= UNANSWERED);
        let led = leadership.leader.is_some() && answered;
        let now = self.now;
        // After a standstill, this daemon does not know whether there was a leader in the meantime.
        let awake = now >= self.deaf_until;
        self.following.unled_since = self.following.unled_since.filter(|_| awake).or(Some(now)).filter(|_| !led);
        if !awake {
            self.following.unheard = None;
        }
        let voters = &leadership.voters;
        let follow = voters.iter().filter(|voter| self.follows(voter)).count() > voters.len() / 2;
        let since = self.following.majority_since.unwrap_or(now);
        self.following.majority_since = (awake && follow).then_some(since);
        let heard = self.state.nodes.keys().filter(|name| awake && self.is_judged(name));
        let since = |name: &NodeId| self.following.heard_since.get(name).copied().unwrap_or(now);
        self.following.heard_since = heard.map(|name| (name.clone(), since(name))).collect();
        self.following.behind = self.who_is_behind();
        let me = self.config.node.clone();
        let lost = self.lost(&me).is_some();
        if lost && !self.following.lost {
            let text = "this node does not follow the log any more, and others do: it goes on as without a quorum";
            self.effects.push(Effect::Note { key: None, text: text.into() });
        }
        self.following.lost = lost;
        if lost {
            // The nodes that are heard decide without this node, so it must not count them for a quorum.
            self.contacts.peers.clear();
        }
    }

    fn who_is_behind(&self) -> BTreeMap<NodeId, (u64, Duration)> {
        let applied = |name: &NodeId| self.pace_of(name).map(|pace| pace.applied);
        let most = reached_by_most(self.leadership.voters.iter().map(applied));
        let Some(most) = most.filter(|_| self.following.majority_since.is_some()) else { return BTreeMap::new() };
        let goal = |name: &NodeId| {
            // A node that reports nothing has applied nothing.
            let applied = applied(name).unwrap_or(0);
            let known = self.following.behind.get(name).filter(|(goal, _)| applied < *goal);
            known.copied().or_else(|| (applied < most).then_some((most, self.now)))
        };
        let heard = self.state.nodes.keys().filter(|name| self.is_judged(name));
        heard.filter_map(|name| Some((name.clone(), goal(name)?))).collect()
    }

    /// What the heartbeats say about a peer, if its current boot is heard.
    fn heard(&self, name: &NodeId) -> Option<&PeerPace> {
        let (peer, node) = (self.following.paces.peers.get(name)?, self.state.nodes.get(name)?);
        (peer.boot == node.incarnation.boot && peer.age <= self.suspect_after()).then_some(peer)
    }

    /// Whether the current boot of a node is heard, or the node is this one.
    fn is_judged(&self, name: &NodeId) -> bool {
        if name == &self.config.node { self.state.nodes.contains_key(name) } else { self.heard(name).is_some() }
    }

    fn pace_of(&self, name: &NodeId) -> Option<Pace> {
        if name != &self.config.node {
            return self.heard(name)?.pace;
        }
        let own = self.own_pace()?;
        let ms = |since: Option<Duration>| since.map_or(0, |since| self.now.saturating_sub(since).as_millis());
        let ms = |since| u32::try_from(ms(since)).unwrap_or(u32::MAX);
        let (unled_ms, unheard_ms) = (ms(own.unled_since), ms(own.unheard_since));
        Some(Pace { applied: own.applied, unled_ms, unheard_ms, leads: own.leads, wall_ms: self.wall_ms })
    }

    /// Whether a node reports that it is in touch with a leader, or was until a moment ago.
    pub(crate) fn follows(&self, name: &NodeId) -> bool {
        let touched = |pace: Pace| u128::from(pace.unled_ms.max(pace.unheard_ms)) <= ELECTION.as_millis();
        self.pace_of(name).is_some_and(touched)
    }

    /// Since when a node does not keep up while a majority does, for each cause.
    fn lags(&self, name: &NodeId) -> impl Iterator<Item = (Cause, Duration)> {
        // When a node is heard again after a gap, its first reports are about the time of the gap. So count only from
        // when it is heard again.
        let counts_since = self.following.majority_since.zip(self.following.heard_since.get(name).copied());
        let pace = self.pace_of(name).unwrap_or_default();
        let ago = |ms: u32| (ms > 0).then(|| self.now.saturating_sub(Duration::from_millis(ms.into())));
        let behind = self.following.behind.get(name).map(|(_, since)| *since);
        let causes =
            [(Cause::Unled, ago(pace.unled_ms)), (Cause::Unheard, ago(pace.unheard_ms)), (Cause::Behind, behind)];
        causes
            .into_iter()
            .filter_map(move |(cause, since)| Some((cause, since?.max(counts_since?.0).max(counts_since?.1))))
    }

    /// Whether a node hears the leader. If it does not, the link between these two has failed, and the other nodes may
    /// still hear both.
    fn hears_the_leader(&self, name: &NodeId) -> bool {
        let within = self.suspect_after();
        let me = &self.config.node;
        if name == me {
            let leads = |(name, peer): (&NodeId, &PeerPace)| peer.pace.is_some_and(|p| p.leads) && self.is_judged(name);
            return self.leadership.is_self || self.following.paces.peers.iter().any(leads);
        }
        let boot = &self.config.incarnation.boot;
        !self.leadership.is_self || self.contacts.says_heard(name, me, boot, within) == Some(true)
    }

    /// Why a node that is heard does not count as online. Always None for a node that the quorum depends on.
    pub(crate) fn lost(&self, name: &NodeId) -> Option<Lag> {
        let over = |(cause, since): &(Cause, Duration)| {
            let joined = self.duties.since_join(name, self.now);
            let limit = match cause {
                Cause::Unled | Cause::Unheard => LOST_AFTER,
                Cause::Behind => self.may_be_behind(name),
            };
            self.now.saturating_sub(*since).min(joined) >= limit.max(self.suspect_after())
        };
        let (cause, since) = self.lags(name).find(over)?;
        let voters = &self.leadership.voters;
        let others = voters.iter().filter(|voter| *voter != name && self.follows(voter)).count();
        let counts = others > voters.len() / 2 && self.hears_the_leader(name) && !planted(Planted::HeardIsOnline);
        counts.then(|| self.lag(name, cause, since))
    }

    /// How long this node may be behind. A daemon that has just started gets more time: it may have to read the whole
    /// log, or to end what an earlier daemon left.
    fn may_be_behind(&self, name: &NodeId) -> Duration {
        let joined_at = self.state.nodes.get(name).map_or(0, |node| node.joined_at.0);
        let caught_up = self.pace_of(name).is_some_and(|pace| pace.applied >= joined_at);
        let grace = self.state.spec().map_or(super::JOIN_GRACE, |spec| spec.cluster.join_grace);
        if caught_up { BEHIND_AFTER } else { BEHIND_AFTER.max(grace) }
    }

    /// Whether this node has had no leader, or has led without a majority, for longer than an election takes.
    pub fn is_unled(&self) -> bool {
        self.following.unled_since.is_some_and(|since| self.now.saturating_sub(since) >= TOLD_AFTER)
    }

    /// Since when the log has told this node nothing new, because it has no quorum or no leader.
    pub fn untold_since(&self) -> Option<Duration> {
        let unled = self.following.unled_since.filter(|_| self.is_isolated() || self.is_unled());
        [self.isolation.since, unled].into_iter().flatten().min()
    }

    /// The message for people if most voters are heard but none of them leads. Then the network is the cause, not a
    /// lost machine.
    pub(crate) fn unled_trouble(&self) -> Option<String> {
        let (voters, me, within) = (&self.leadership.voters, &self.config.node, self.suspect_after());
        let heard = voters.iter().filter(|voter| *voter == me || self.contacts.hears(voter, within)).count();
        let stuck = self.is_unled() && heard > voters.len() / 2 && voters.len() > 1;
        (stuck && self.following.majority_since.is_none()).then(|| {
            let port = self.state.admitted.get(&self.config.node).map_or(0, |admitted| admitted.port);
            format!("most voters are heard, but none of them leads: is TCP port {port} open between them?")
        })
    }

    /// The nodes that are heard but do not keep up, for people.
    pub fn laggards(&self) -> Vec<Lag> {
        let late = |(_, since): &(Cause, Duration)| self.now.saturating_sub(*since) >= TOLD_AFTER;
        let lag = |name: &NodeId| self.lags(name).find(late).map(|(cause, since)| self.lag(name, cause, since));
        // For a suspect node, the log already has the reason.
        let told = |node: &NodeState| matches!(node.membership, Membership::Online | Membership::Joining);
        self.state.nodes.iter().filter(|(_, node)| told(node)).filter_map(|(name, _)| lag(name)).collect()
    }

    fn lag(&self, name: &NodeId, cause: Cause, since: Duration) -> Lag {
        let leader = self.leadership.leader.as_ref().filter(|leader| *leader != name);
        let other = leader.map_or_else(|| "the others".to_owned(), ToString::to_string);
        let port = |node: &NodeId| self.state.admitted.get(node).map_or(0, |admitted| admitted.port);
        let (node, name) = (name.clone(), name.to_string());
        match (cause, leader) {
            (Cause::Unheard, Some(leader)) => Lag { port: port(leader), node, cause, since, from: name, to: other },
            (Cause::Unled | Cause::Unheard | Cause::Behind, _) => {
                Lag { port: port(&node), node, cause, since, from: other, to: name }
            }
        }
    }

    /// The time that the clocks of more than half of the voters have reached, so that no single clock can move it.
    /// None: too few clocks are known.
    pub(crate) fn wall_of_most(&self) -> Option<u64> {
        // Nodes send their time only after all members can read it.
        if self.state.feature_level < SECTIONS_LEVEL || planted(Planted::OneClockCounts) {
            return Some(self.wall_ms);
        }
        let clocks = self.clocks();
        reached_by_most(self.leadership.voters.iter().map(|voter| clocks.get(voter).copied()))
    }

    /// What the clock of each node shows now, including this node.
    fn clocks(&self) -> BTreeMap<&NodeId, u64> {
        let since = self.now.saturating_sub(self.following.read_at).as_millis() as u64;
        let peers = self.following.paces.peers.iter();
        let others = peers.filter_map(|(name, peer)| Some((name, peer.pace?.wall_ms.saturating_add(since))));
        others.chain([(&self.config.node, self.wall_ms)]).collect()
    }

    /// Messages about clocks that are far from the others, and by how much.
    pub fn clocks_off(&self) -> Vec<String> {
        let ahead = |shown: u64| i64::try_from(i128::from(shown) - i128::from(self.wall_ms)).unwrap_or(i64::MAX);
        let clocks: BTreeMap<&NodeId, i64> =
            self.clocks().into_iter().map(|(name, shown)| (name, ahead(shown))).collect();
        let mut sorted: Vec<i64> = clocks.values().copied().collect();
        sorted.sort_unstable();
        let usual = sorted[(sorted.len() - 1) / 2];
        let far = |ahead: i64| u128::from(ahead.abs_diff(usual)) > CLOCK_OFF.as_millis();
        let off: Vec<(&NodeId, i64)> =
            clocks.iter().filter(|(_, ahead)| far(**ahead)).map(|(name, ahead)| (*name, ahead - usual)).collect();
        if let ([(_, by)], 2) = (off.as_slice(), clocks.len()) {
            let both: Vec<&str> = clocks.keys().map(|name| name.as_str()).collect();
            return vec![format!(
                "the clocks of {} are {} apart; {TIMEDATECTL}",
                both.join(" and "),
                about(by.unsigned_abs())
            )];
        }
        let words = |(name, by): (&NodeId, i64)| {
            let way = if by < 0 { "behind" } else { "ahead of" };
            format!("the clock of {name} is {} {way} those of the others; {TIMEDATECTL}", about(by.unsigned_abs()))
        };
        off.into_iter().map(words).collect()
    }
}

const TIMEDATECTL: &str = "`timedatectl` there says whether it is synchronized";

/// A time in its largest useful unit.
fn about(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        // Round to whole days, so that a few missing seconds do not cost a day.
        seconds => format!("{} days", (seconds + 43_200) / 86_400),
    }
}

#[cfg(test)]
mod tests;
