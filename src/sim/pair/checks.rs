//! Checks what a pair promises: at most one node continues alone, it has every committed entry, the right node wins,
//! and a primary without a leader stops.

use super::DiskBehavior;
use crate::check::Invariant;
use crate::faults::Fault;
use crate::schedule::PlannedFault;
use crate::world::Sim;
use hafen_model::QuorumLoss;
use hafen_state::{OverrideKind, OverrideScope};

/// The time by which both daemons have stopped listening after their start, in ms.
pub const SETTLED_BY_MS: u64 = 13_000;
/// The time within which a node continues alone after its peer has lost power, in ms. It allows for the last turn.
const TAKEOVER_DEADLINE_MS: u64 = 16_000;
/// The time that a primary and the services after it get to stop, in ms.
const PRIMARY_STOP_DEADLINE_MS: u64 = 14_000;
/// The time for which a node may wait for its dead peer without naming an obstacle, in ms.
const UNEXPLAINED_WAIT_LIMIT_MS: u64 = 25_000;

impl Sim {
    /// Call this before a host makes itself the only voter.
    pub(super) fn check_may_continue_alone(&mut self, host: usize) {
        self.check_new_leader_log(self.log.synced_len[host]);
        let peer = 1 - host;
        if *self.voter_masks(self.log.synced_len[peer]) == [1 << peer] {
            self.report_violation(Invariant::OneNodeAlone, format!("n{} continues alone beside its peer", host + 1));
        }
    }

    /// Runs the checks that depend on time. Called once per heartbeat interval.
    pub fn check_pair(&mut self) {
        if self.pair.is_none() {
            return;
        }
        self.check_only_fault_has_its_outcome();
        for host in 0..2 {
            if self.log.known_leader_by_host[host].is_none() {
                self.ignore_recent_manual_moves(host, self.now_ms);
            }
            self.check_primary_stops_without_leader(host);
            self.check_waiting_node_says_why(host);
        }
    }

    /// A schedule with one fault has one right outcome.
    fn check_only_fault_has_its_outcome(&mut self) {
        let Some(planned_fault) = decisive_fault(&self.faults) else { return };
        let (at_ms, fault) = (planned_fault.at_ms, planned_fault.fault.clone());
        let state = self.newest_state();
        if at_ms < SETTLED_BY_MS || self.have_faults_ended {
            return;
        }
        if self.now_ms < at_ms {
            let first_host = (0..2).min_by_key(|host| state.tie_break_turn(&self.hosts[*host].name));
            self.pair.iter_mut().for_each(|pair| pair.first_host = first_host);
            return;
        }
        let first_host = self.pair.as_ref().and_then(|pair| pair.first_host);
        let problem = match fault {
            Fault::LinkCut { .. }
            | Fault::Isolated { .. }
            | Fault::InboundBlocked { .. }
            | Fault::TcpBlocked { .. }
                if first_host.is_some_and(|host| !self.hosts[host].is_up) =>
            {
                "the node that had the first turn is off"
            }
            Fault::LinkCut { .. }
            | Fault::Isolated { .. }
            | Fault::InboundBlocked { .. }
            | Fault::TcpBlocked { .. }
                if first_host.is_some_and(|host| *self.voter_masks(self.log.entries.len()) == [1 << (1 - host)]) =>
            {
                "the node that had the first turn has lost its vote"
            }
            Fault::LeaveRequested { .. } | Fault::DaemonRestart { .. } if self.stats.fence_attempt_count > 0 => {
                "a planned absence has caused fencing"
            }
            Fault::PowerCut { .. } if self.now_ms > at_ms + TAKEOVER_DEADLINE_MS && self.log.leader.is_none() => {
                let has_continued = !self.log.voter_changes.is_empty();
                if has_continued {
                    return;
                }
                "no node has continued alone"
            }
            _ => return,
        };
        self.report_violation(Invariant::PairOutcome, problem.to_owned());
    }

    fn check_waiting_node_says_why(&mut self, host: usize) {
        let is_unexplained = self.hosts[host].daemon.as_ref().is_some_and(|daemon| {
            self.states[daemon.state_index].pair().is_some() && daemon.node.tie_obstacle().is_none()
        });
        let turn_ms = self.newest_state().turn_timing().map_or(0, |timing| timing.length.as_millis() as u64);
        let limit_ms = UNEXPLAINED_WAIT_LIMIT_MS.max(u64::from(hafen_state::pair::LAST_TURN + 1) * turn_ms);
        let is_waiting = self.log.leader.is_none()
            && !self.hosts[1 - host].is_up
            && self.voter_masks(self.log.synced_len[host]).iter().any(|mask| mask & (1 << (1 - host)) != 0)
            && self.is_daemon_responsive(host)
            && self.hosts[host].disk_stalled_until_ms <= self.now_ms
            && !self.hosts[host].is_ignored_by_checkers();
        let Some(pair) = &mut self.pair else { return };
        if !is_waiting || !is_unexplained {
            pair.last_explained_ms[host] = self.now_ms;
        } else if self.now_ms - pair.last_explained_ms[host] > limit_ms {
            self.report_violation(Invariant::PairOutcome, format!("n{} waits for its peer without a reason", host + 1));
        }
    }

    fn check_primary_stops_without_leader(&mut self, host: usize) {
        let stop_delay = self.newest_state().primary_stop_delay();
        let can_stop = self.can_stop_primaries(host);
        let has_leader = self.log.known_leader_by_host[host].is_some();
        let Some(pair) = &mut self.pair else { return };
        if has_leader || !can_stop {
            pair.last_leader_contact_ms[host] = self.now_ms;
        }
        let leaderless_ms = self.now_ms - pair.last_leader_contact_ms[host];
        if leaderless_ms
            <= stop_delay.unwrap_or(pair.settings.primary_stop_delay()).as_millis() as u64 + PRIMARY_STOP_DEADLINE_MS
        {
            return;
        }
        // `check_replica_data` has the rule for a service with `promoteIf`.
        // A node without a leader cannot know of a commit that ends that rule.
        let Some(daemon) = &self.hosts[host].daemon else { return };
        let states = [self.newest_state(), &self.states[daemon.state_index]];
        let mut services = self.hosts[host]
            .services
            .iter()
            .filter(|(id, _)| !states.iter().any(|state| self.outlasts_ties(state, id)));
        if let Some((id, _)) =
            services.find(|(_, service)| service.is_promoted && !service.is_outside_cluster_control())
        {
            let message = format!("{id} is promoted on n{} after {leaderless_ms} ms without a leader", host + 1);
            self.report_violation(Invariant::Quorum, message);
        }
    }

    /// Whether nothing keeps the daemon of this host from stopping a primary.
    fn can_stop_primaries(&self, host: usize) -> bool {
        let machine = &self.hosts[host];
        let Some(daemon) = &machine.daemon else { return false };
        let state = &self.states[daemon.state_index];
        let has_joined =
            state.nodes.get(&machine.name).is_some_and(|node| node.incarnation.boot == daemon.incarnation.boot);
        let is_in_maintenance = state.overrides.values().any(|entry| {
            entry.kind == OverrideKind::Maintenance
                && entry.scope != OverrideScope::Node(self.hosts[1 - host].name.clone())
        });
        // The rules of a pair apply only once a former witness has lost its vote.
        let has_voting_witness = self.voter_masks(self.log.synced_len[host]).iter().any(|mask| mask.count_ones() > 2);
        let all_follow_quorum = state.claims_on(&machine.name).all(|(_, claim)| {
            state
                .definitions
                .get(&claim.definition)
                .is_some_and(|definition| definition.resource.quorum_loss == QuorumLoss::Stop)
        });
        self.is_daemon_responsive(host)
            && has_joined
            && state.pair().is_some()
            && !has_voting_witness
            && !is_in_maintenance
            && all_follow_quorum
            && machine.agent_exec_fails_until_ms <= self.now_ms
            && !machine.is_ignored_by_checkers()
            && !self.checker.services_with_stop_faults.iter().any(|(other, _)| *other == host)
    }
}

/// The only fault of a schedule. An outage of the shared disk that lasts equally long for both hosts does not count:
/// it must not change which host wins.
fn decisive_fault(faults: &[PlannedFault]) -> Option<&PlannedFault> {
    match faults {
        [fault] => Some(fault),
        [fault, first, second] if is_link_cut_with_disk_outage(fault, first, second) => Some(fault),
        _ => None,
    }
}

fn is_link_cut_with_disk_outage(cut: &PlannedFault, first: &PlannedFault, second: &PlannedFault) -> bool {
    let (Fault::LinkCut { .. }, Fault::SharedDiskMisbehaves { host: 0, behavior, duration_ms }) =
        (&cut.fault, &first.fault)
    else {
        return false;
    };
    matches!(behavior, DiskBehavior::Fails | DiskBehavior::Hangs)
        && second.fault == Fault::SharedDiskMisbehaves { host: 1, behavior: *behavior, duration_ms: *duration_ms }
        && [first.at_ms, second.at_ms] == [cut.at_ms; 2]
}
