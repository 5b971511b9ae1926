//! Decides whether the peer is lost. Only a heartbeat that echoes a new one of this node counts as a sign of life, so
//! both nodes notice a link that works in one direction only. The silence counts anew after a `Join` and after a
//! change of the voters.

use crate::context::Context;
use std::time::Duration;

/// The peer's power is read after this many heartbeat intervals without an echo. Larger clusters read it sooner, but an
/// echo needs a heartbeat in each direction.
const INTERVALS_BEFORE_POWER_CHECK: u32 = 3;
/// How long a node listens after its own start or stall, and after its peer has announced a restart.
const LISTEN_TIME: Duration = Duration::from_secs(10);
/// A peer whose heartbeats arrive is lost if the pair has had no leader for this long. Its TCP port may be closed, or
/// its disk may hang.
const MAX_TIME_WITHOUT_LEADER: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Default)]
pub(super) struct PeerSilence {
    /// The newest heartbeat of this node that any boot of the peer has echoed.
    echoed_seq: Option<u64>,
    last_echo_at: Duration,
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
            }
            Some(_) => {}
            // The silence of a peer counts only from when the cluster is a pair.
            None => self.last_echo_at = cx.now,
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
        let allowed_silence = if is_peer_restarting { LISTEN_TIME.max(cx.suspect_after()) } else { cx.suspect_after() };
        let listening_since = cx.started_at.max(self.last_stall_at);
        let lost_at =
            (self.last_echo_at.max(silence_counts_from(cx)) + allowed_silence).max(listening_since + LISTEN_TIME);
        if lost_at <= cx.now && !cx.has_recently_stalled() { Some(lost_at) } else { None }
    }

    fn lost_without_leader_since(&self, cx: &Context, leaderless_since: Option<Duration>) -> Option<Duration> {
        // The time in which the peer was silent does not count, or it would be fenced in the moment of its return.
        let lost_at = leaderless_since?.max(self.heard_since) + MAX_TIME_WITHOUT_LEADER;
        if lost_at <= cx.now { Some(lost_at) } else { None }
    }
}

/// A peer that has just booted can get its vote back, or commit a `Join` with this node, before it has echoed a
/// heartbeat. The silence of its previous boot must not count then.
fn silence_counts_from(cx: &Context) -> Duration {
    cx.voters_changed_at.max(cx.joins.last_join_at())
}
