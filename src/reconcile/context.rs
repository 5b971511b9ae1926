//! What a node knows during one step. Every component of the node reads it, and only [`crate::Node`] writes it.

use crate::detection::DetectionChange;
use crate::joins::JoinTracker;
use crate::pair::quorum_loss::QuorumLossScope;
use crate::{ContactSnapshot, OutageTimes, ProgressSnapshot, ReconcilerConfig, idle_poll_interval};
use hafen_heartbeat::contacts::LeaseSnapshot;
use hafen_model::planted::{Planted, planted};
use hafen_model::{Epoch, FailureDetection, Incarnation, NodeId, ResourceId};
use hafen_plan::Graph;
use hafen_state::port::Leadership;
use hafen_state::voters::AppliedVoters;
use hafen_state::{Claim, ClaimKey, Command, Feature, Membership, NodeState, Phase, State};
use std::sync::Arc;
use std::time::Duration;

/// The delay of a poll that is normal on a busy machine. After a longer one, the daemon has stalled and may have missed
/// heartbeats. The node then listens for a while before it suspects other nodes.
const MAX_NORMAL_POLL_DELAY: Duration = Duration::from_millis(400);
/// How long a new leader waits for the first heartbeat of a node before it suspects the node, if no `Cluster` document
/// sets `joinGrace`.
const DEFAULT_JOIN_GRACE: Duration = Duration::from_secs(120);

/// Everything that a node's decisions are based on: the committed state, the heartbeats and the time.
#[derive(Clone)]
pub(crate) struct Context {
    pub config: ReconcilerConfig,
    /// The newest committed state.
    pub state: Arc<State>,
    /// The planned steps that are left to do in `state`, with their dependencies.
    pub graph: Arc<Graph>,
    pub leadership: Leadership,
    pub applied_voters: Option<AppliedVoters>,
    pub contacts: ContactSnapshot,
    pub leases: LeaseSnapshot,
    pub joins: JoinTracker,
    /// The monotonic time of the current step.
    pub now: Duration,
    /// The wall-clock time of the current step, in ms since the Unix epoch.
    pub wall_ms: u64,
    /// When this daemon started.
    pub started_at: Duration,
    /// Until this time the node suspects nobody, because its daemon stalled and missed heartbeats.
    pub suspicions_paused_until: Duration,
    /// The sequence number of a heartbeat that this daemon sends after its last stall. A node that echoes this number
    /// was alive after the stall. None: the daemon has never stalled.
    pub heartbeat_seq_after_stall: Option<u64>,
    /// Set for a while after a commit has changed the times of failure detection.
    detection_change: Option<DetectionChange>,
    /// When the list of voters last changed.
    pub voters_changed_at: Duration,
    /// Since when this node has had no quorum: it hears no majority of the voters, or its watchdog lease is about to
    /// expire. None: it has a quorum.
    pub quorum_lost_at: Option<Duration>,
    pub quorum_loss_scope: QuorumLossScope,
    /// What the previous daemon of this boot has left. It counts until this daemon has joined.
    pub inherited_outage: OutageTimes,
    /// When this node was asked to leave the cluster.
    pub leaving_since: Option<Duration>,
    /// Whether only the daemon stops, so that services which cannot move may keep running.
    pub does_host_stay_up: bool,
    /// The cluster's generation number after `hafen recover` was run on this node. Each recovery raises that number. 0:
    /// no recovery was run here.
    pub recovery_generation: u64,
}

impl Context {
    pub fn new(config: ReconcilerConfig, now: Duration) -> Self {
        Self {
            config,
            state: Arc::default(),
            graph: Arc::default(),
            leadership: Leadership::default(),
            applied_voters: None,
            contacts: ContactSnapshot::default(),
            leases: LeaseSnapshot::default(),
            joins: JoinTracker::default(),
            now,
            wall_ms: 0,
            started_at: now,
            suspicions_paused_until: now,
            heartbeat_seq_after_stall: None,
            detection_change: None,
            voters_changed_at: now,
            quorum_lost_at: None,
            quorum_loss_scope: QuorumLossScope::All,
            inherited_outage: OutageTimes::default(),
            leaving_since: None,
            does_host_stay_up: false,
            recovery_generation: 0,
        }
    }

    /// Sets the time of a new step, and detects whether the daemon stalled since the last one.
    pub fn advance_time(&mut self, now: Duration, wall_ms: u64) {
        if now.saturating_sub(self.now) > self.max_time_between_polls() {
            self.suspicions_paused_until = now + self.suspect_after();
            self.heartbeat_seq_after_stall = Some(self.unsent_heartbeat_seq());
        }
        self.now = self.now.max(now);
        self.wall_ms = wall_ms;
    }

    fn max_time_between_polls(&self) -> Duration {
        idle_poll_interval(self.suspect_after()) + MAX_NORMAL_POLL_DELAY
    }

    /// The sequence number of a heartbeat that this node has not sent yet, although it may have sent some since the last
    /// poll. A peer that echoes it was alive after this moment.
    pub fn unsent_heartbeat_seq(&self) -> u64 {
        let max_sent_since_poll = self.max_time_between_polls().div_duration_f64(self.heartbeat_interval()).ceil();
        self.contacts.last_sent_seq.saturating_add(max_sent_since_poll as u64).saturating_add(1)
    }

    /// Ends a change of the detection times, unless a peer may still use the previous ones.
    pub fn finish_detection_change(&mut self, progress: &ProgressSnapshot) {
        self.detection_change.take_if(|change| change.has_ended(self.now, &self.state, progress));
    }

    pub fn set_state(&mut self, state: Arc<State>) {
        // The first state of a new daemon is no change, because the other nodes already use its times.
        let is_first_state = self.state.nodes.is_empty();
        let previous = self.configured_detection();
        let had_target = self.state.target.is_some();
        self.state = state;
        let next = self.configured_detection();
        // The default `suspectAfter` only stands in for that of the first commit.
        let has_changed = if had_target { next != previous } else { next.heartbeat != previous.heartbeat };
        if has_changed && !is_first_state {
            self.detection_change =
                Some(DetectionChange::begin(previous, next, self.detection_change, self.now, self.state.index));
        }
    }

    pub fn set_leadership(&mut self, leadership: Leadership) {
        if leadership.voters != self.leadership.voters {
            self.voters_changed_at = self.now;
        }
        self.leadership = leadership;
    }

    /// The name of this node.
    pub fn node(&self) -> &NodeId {
        &self.config.node
    }

    /// Identifies this run of the daemon: the boot id, and how often the daemon was started on this boot.
    pub fn incarnation(&self) -> &Incarnation {
        &self.config.incarnation
    }

    /// What the state says about this node. It may be about an earlier boot.
    pub fn own_node_state(&self) -> Option<&NodeState> {
        self.state.nodes.get(self.node())
    }

    /// The time from `since` until now.
    pub fn elapsed(&self, since: Duration) -> Duration {
        self.now.saturating_sub(since)
    }

    fn configured_detection(&self) -> FailureDetection {
        self.state.spec().map_or(FailureDetection::DEFAULT, |spec| spec.cluster.detection)
    }

    /// The times by which this node judges the silence of the others.
    pub fn failure_detection(&self) -> FailureDetection {
        self.detection_change.map_or_else(|| self.configured_detection(), |change| change.tolerated())
    }

    /// The interval at which this node sends its own heartbeats.
    pub fn heartbeat_interval(&self) -> Duration {
        self.detection_change
            .map_or_else(|| self.configured_detection().heartbeat, |change| change.heartbeat_interval())
    }

    pub fn suspect_after(&self) -> Duration {
        if planted(Planted::HiccupsAreFailures) {
            return Duration::from_millis(1_500);
        }
        self.failure_detection().suspect_after
    }

    pub fn join_grace(&self) -> Duration {
        self.state.spec().map_or(DEFAULT_JOIN_GRACE, |spec| spec.cluster.join_grace)
    }

    /// Whether this run of the daemon is a member of the cluster: its `Join` command is applied, and it has neither
    /// left nor been fenced.
    pub fn has_joined(&self) -> bool {
        let Some(node) = self.own_node_state() else { return false };
        node.incarnation == *self.incarnation()
            && !node.fenced_boots.contains(&self.incarnation().boot)
            && node.membership != Membership::Left
    }

    /// Whether the cluster has evidence that the current boot of this node has ended, for example from fencing.
    pub fn is_boot_fenced(&self) -> bool {
        self.is_boot_fenced_in(&self.state)
    }

    /// Whether `state` has evidence that the current boot of this node has ended.
    pub fn is_boot_fenced_in(&self, state: &State) -> bool {
        if planted(Planted::FencedBootRejoins) {
            return false;
        }
        state.nodes.get(self.node()).is_some_and(|node| node.has_boot_ended(&self.incarnation().boot))
    }

    /// Whether this node is without a quorum.
    pub fn is_isolated(&self) -> bool {
        self.quorum_lost_at.is_some()
    }

    /// Whether this daemon cannot join for lack of a quorum, and must look after the services of its predecessor.
    pub fn is_restarted_without_quorum(&self) -> bool {
        self.is_isolated()
            && !self.has_joined()
            && !self.is_recovering()
            && self.local_claims().any(|(_, claim)| self.holds(claim))
            && !planted(Planted::RestartedDaemonIgnoresServices)
    }

    pub fn is_leaving(&self) -> bool {
        self.leaving_since.is_some()
    }

    /// Whether this daemon has just stalled, so that the silence of other nodes proves nothing.
    pub fn has_recently_stalled(&self) -> bool {
        self.now < self.suspicions_paused_until
    }

    /// Whether `hafen recover` was run on this node and the log entry that records this is not applied yet. Until then
    /// the state may be outdated.
    pub fn is_recovering(&self) -> bool {
        self.state.generation < self.recovery_generation
    }

    /// Whether this daemon's `LeaderStart` command for the current term is applied. Only then may it act as the leader.
    pub fn has_started_leading(&self) -> bool {
        let Some(leader) = &self.state.leader else { return false };
        leader.incarnation == *self.incarnation() && leader.term == self.leadership.term
    }

    /// The voters that renew the leases. None while the leader does that.
    pub fn lease_voters(&self) -> Option<&AppliedVoters> {
        if !self.state.has(Feature::LeasesFromVoters) {
            return None;
        }
        self.applied_voters.as_ref()
    }

    /// Whether a node is this one, or was heard within `suspectAfter`.
    pub fn hears(&self, node: &NodeId) -> bool {
        node == self.node() || self.contacts.hears(node, self.suspect_after())
    }

    /// How many voters are heard, including this node.
    pub fn heard_voter_count(&self) -> usize {
        self.leadership.voters.iter().filter(|voter| self.hears(voter)).count()
    }

    /// Whether this many voters are more than half of all voters.
    pub fn is_majority(&self, voter_count: usize) -> bool {
        voter_count > self.leadership.voters.len() / 2
    }

    /// The claims on this node, including those of earlier daemons and boots.
    pub fn local_claims(&self) -> impl Iterator<Item = (&ClaimKey, &Claim)> {
        self.state.claims_on(self.node())
    }

    /// Whether an instance of this resource has a claim on this node.
    pub fn is_claimed_here(&self, resource: &ResourceId) -> bool {
        self.state.claims_of(resource).any(|(key, _)| &key.node == self.node())
    }

    /// Whether a claim belongs to this boot. Until this daemon has joined, the claim names the previous one.
    pub fn holds(&self, claim: &Claim) -> bool {
        claim.incarnation.boot == self.incarnation().boot && claim.incarnation.counter <= self.incarnation().counter
    }

    /// The claim with this key, if this daemon holds it.
    pub fn own_claim(&self, key: &ClaimKey) -> Option<&Claim> {
        self.state.claims.get(key).filter(|claim| key.node == *self.node() && self.holds(claim))
    }

    /// The claim with this key, if this daemon holds it and it has this epoch.
    pub fn own_claim_with_epoch(&self, key: &ClaimKey, epoch: Epoch) -> Option<&Claim> {
        self.own_claim(key).filter(|claim| claim.epoch == epoch)
    }

    /// The command that moves a claim of this node to another phase. If the feature level allows it, the command names
    /// the log index on which the decision was based.
    pub fn advance_phase_command(&self, key: &ClaimKey, epoch: Epoch, to: Phase) -> Command {
        let key = key.clone();
        let incarnation = self.incarnation().clone();
        if self.state.has(Feature::StaleCommandChecks) {
            Command::AdvanceIfCurrent { key, epoch, incarnation, seen_index: self.state.index, to }
        } else {
            Command::Advance { key, epoch, incarnation, to }
        }
    }
}
