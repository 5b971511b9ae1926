//! Decides whether the peer is lost. Only a heartbeat that echoes a new one of this node counts as a sign of life, so
//! both nodes notice a link that works in one direction only. The silence counts anew after a `Join` and after a
//! change of the voters.

use crate::context::Context;
use hafen_model::planted::{Planted, planted};
use std::time::Duration;

/// The peer's power is read after this many heartbeat intervals without an echo. Larger clusters read it sooner, but an
/// echo needs a heartbeat in each direction.
const INTERVALS_BEFORE_POWER_CHECK: u32 = 3;
/// How long a node listens after its own start or a long stall, and after a node has announced a restart.
const LISTEN_TIME: Duration = Duration::from_secs(10);
/// A stall that ends this soon after the last contact does not cost a node its first turn.
const SHORT_STALL: Duration = Duration::from_secs(5);
/// A peer whose heartbeats arrive is lost if the pair has had no leader for this long. Its TCP port may be closed, or
/// its disk may hang.
const MAX_TIME_WITHOUT_LEADER: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Default)]
pub(super) struct PeerSilence {
    /// The newest heartbeat of this node that any boot of the peer has echoed.
    echoed_seq: Option<u64>,
    last_echo_at: Duration,
    /// When the peer last heard this node. Unlike `last_echo_at`, it ignores echoes of old heartbeats, so both nodes
    /// have nearly the same time here.
    last_contact_at: Duration,
    /// The time since the last echo, as of the last snapshot of the heartbeats.
    duration: Duration,
    /// Since when echoes have arrived without a gap of `suspectAfter`.
    heard_since: Duration,
    last_stall_at: Duration,
}

impl PeerSilence {
    pub fn update(&mut self, cx: &Context) {
        if cx.has_recently_stalled() {
            self.last_stall_at = cx.suspicions_paused_until.saturating_sub(cx.suspect_after());
        }
        match cx.state.pair_peer(cx.node()).map(|peer| cx.contacts.peers.get(peer)) {
            Some(Some(contact)) if contact.echoed_seq > self.echoed_seq => {
                self.echoed_seq = contact.echoed_seq;
                self.last_echo_at = cx.now.saturating_sub(contact.age);
                if contact.echoed_seq.is_some_and(|seq| is_recent_heartbeat(cx, seq)) {
                    self.last_contact_at = self.last_echo_at;
                }
            }
            Some(_) => {}
            // The silence of a peer counts only from when the cluster is a pair.
            None => {
                self.last_echo_at = cx.now;
                self.last_contact_at = cx.now;
            }
        }
        self.last_echo_at = self.last_echo_at.max(cx.started_at);
        self.duration = cx.elapsed(self.last_echo_at);
        if self.is_silent(cx) {
            self.heard_since = cx.now;
        }
    }

    pub fn has_heard_peer(&self) -> bool {
        self.echoed_seq.is_some()
    }

    pub fn last_contact_at(&self) -> Duration {
        self.last_contact_at
    }

    fn duration_as_voter(&self, cx: &Context) -> Duration {
        self.duration.min(cx.elapsed(silence_counts_from(cx)))
    }

    pub fn is_silent(&self, cx: &Context) -> bool {
        self.duration_as_voter(cx) > cx.suspect_after()
    }

    /// Whether the peer is lost, or has missed so many heartbeats that its power should be read.
    pub fn is_suspicious(&self, cx: &Context, leaderless_since: Option<Duration>) -> bool {
        let max_silence = cx.failure_detection().heartbeat * INTERVALS_BEFORE_POWER_CHECK;
        self.duration_as_voter(cx) > max_silence.min(cx.suspect_after())
            || self.lost_without_leader_since(cx, leaderless_since).is_some()
    }

    /// Since when the peer is lost. None if it is not.
    pub fn lost_since(
        &self,
        cx: &Context,
        is_peer_restarting: bool,
        leaderless_since: Option<Duration>,
    ) -> Option<Duration> {
        if !self.is_silent(cx) {
            return self.lost_without_leader_since(cx, leaderless_since);
        }
        let mut lost_at = self.last_echo_at.max(silence_counts_from(cx)) + allowed_silence(cx, is_peer_restarting);
        if !cx.has_joined() || !self.has_heard_peer() {
            lost_at = lost_at.max(cx.started_at + LISTEN_TIME);
        }
        if self.last_stall_at > self.last_contact_at + SHORT_STALL {
            lost_at = lost_at.max(self.last_stall_at + LISTEN_TIME);
        }
        if lost_at <= cx.now && !cx.has_recently_stalled() { Some(lost_at) } else { None }
    }

    /// When the first turn begins. Unlike [`Self::lost_since`], this depends on nothing that only this node knows.
    pub fn tie_began_at(
        &self,
        cx: &Context,
        is_any_node_restarting: bool,
        leaderless_since: Option<Duration>,
    ) -> Duration {
        if !self.has_heard_peer() {
            if let Some(began_at) = cx.inherited_outage.tie_began_at {
                return began_at;
            }
            if let Some(contact_at) = cx.inherited_outage.last_peer_contact_at
                && !planted(Planted::PairRestartMovesTurns)
            {
                return contact_at + allowed_silence(cx, is_any_node_restarting);
            }
        }
        if let Some(since) = leaderless_since
            && self.lost_without_leader_since(cx, leaderless_since).is_some()
        {
            return since + MAX_TIME_WITHOUT_LEADER;
        }
        self.last_contact_at.max(silence_counts_from(cx)) + allowed_silence(cx, is_any_node_restarting)
    }

    fn lost_without_leader_since(&self, cx: &Context, leaderless_since: Option<Duration>) -> Option<Duration> {
        // The time in which the peer was silent does not count, or it would be fenced in the moment of its return.
        let deadline = leaderless_since?.max(self.heard_since) + MAX_TIME_WITHOUT_LEADER;
        let lost_at = deadline.max(cx.started_at.max(self.last_stall_at) + LISTEN_TIME);
        if lost_at <= cx.now { Some(lost_at) } else { None }
    }
}

/// The echo of an old heartbeat arrives after a stall, and when a link returns in one direction only.
fn is_recent_heartbeat(cx: &Context, seq: u64) -> bool {
    let sent_since = u32::try_from(cx.contacts.last_sent_seq.saturating_sub(seq)).unwrap_or(u32::MAX);
    Some(seq) >= cx.heartbeat_seq_after_stall
        && cx.heartbeat_interval().saturating_mul(sent_since) <= cx.suspect_after()
}

pub(super) fn allowed_silence(cx: &Context, is_restarting: bool) -> Duration {
    if is_restarting { LISTEN_TIME.max(cx.suspect_after()) } else { cx.suspect_after() }
}

/// A peer that has just booted can get its vote back, or commit a `Join` with this node, before it has echoed a
/// heartbeat. The silence of its previous boot must not count then.
fn silence_counts_from(cx: &Context) -> Duration {
    if planted(Planted::PairSilenceOutlastsJoin) {
        return cx.voters_changed_at;
    }
    cx.voters_changed_at.max(cx.joins.last_join_at())
}
