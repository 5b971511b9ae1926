//! What each fault may disturb, by the table "Recovery" of docs/safety.md.

use super::excuses::{Ties, tied_resources};
use crate::faults::Fault;
use crate::schedule::PlannedFault;
use crate::world::agents::{ServiceId, SimulatedBehavior, resource_service_id};
use crate::world::{HEARTBEAT_INTERVAL_MS, Sim};
use hafen_model::{FailureDetection, ResourceId, Spec};
use hafen_state::Feature;

/// With the default timeouts, a pause or a gap of this length must disturb nothing.
pub const HICCUP_MS: u64 = 2_500;
/// The manual states recovery times for disks and links up to this slow.
const MAX_WRITE_MS: u64 = 1_000;
const MAX_EXTRA_DELAY_MS: u64 = 150;
/// Up to feature level 5, a lease that an election has interrupted ends within this time.
const LEASE_MS: u64 = 10_000;
/// How long after its end a fault may still be the cause of a stop.
const AFTERMATH_MS: u64 = 60_000;

/// What a fault may stop. A host that loses the quorum, or is away for longer than a hiccup, may always lose its
/// services.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Reach<'a> {
    Nothing,
    /// A hiccup of its own node can outlast the lease of an address.
    StatelessServicesOn(usize),
    Host(usize),
    Service(&'a ResourceId),
    /// An operator has asked for something. `crossing` compares that with what happens.
    Request,
    /// The manual states no time while this lasts.
    EverythingWhileItLasts,
    /// The fault breaks an assumption of the manual, or cannot be seen to end.
    Everything,
}

impl Fault {
    fn reach(&self) -> Reach<'_> {
        match self {
            Self::DaemonKilled { host, duration_ms }
            | Self::DaemonStalled { host, duration_ms }
            | Self::MachinePaused { host, duration_ms }
            | Self::DiskStalls { host, duration_ms }
            | Self::Isolated { host, duration_ms }
            | Self::InboundBlocked { host, duration_ms }
            | Self::TcpBlocked { host, duration_ms } => {
                if *duration_ms > HICCUP_MS {
                    Reach::Host(*host)
                } else {
                    Reach::StatelessServicesOn(*host)
                }
            }
            Self::PowerCut { .. }
            | Self::NodeDies { .. }
            | Self::PowerCutWithDevices { .. }
            | Self::PrimaryPowerCut { .. }
            | Self::AllPowerCut { .. }
            | Self::DaemonRestart { .. }
            | Self::LinkCut { cuts_both_directions: true, .. }
            | Self::Partition { .. }
            | Self::LeaderStepsDown
            | Self::SlowDevices { .. }
            | Self::ReplicasLag { .. }
            | Self::Upgrade { .. }
            | Self::DeviceMisbehaves { behavior: SimulatedBehavior::Fails, .. }
            | Self::SlowDisks { write_ms: ..=MAX_WRITE_MS, .. }
            | Self::SlowLinks { extra_delay_ms: ..=MAX_EXTRA_DELAY_MS, .. } => Reach::Nothing,
            Self::CablePulled { host, .. } | Self::LeaveRequested { host } => Reach::Host(*host),
            Self::AgentsUnavailable { host_mask, .. } if host_mask.count_ones() <= 1 => Reach::Nothing,
            Self::ServiceDies { resource }
            | Self::DependencyAway { resource, .. }
            | Self::BrokenAgent { resource, fails_all_actions: false, .. } => Reach::Service(resource),
            Self::Request(_)
            | Self::Commit(_)
            | Self::Revert
            | Self::Rollback
            | Self::AcceptLoss
            | Self::TemplateChange(_)
            | Self::ParameterChangePushed { .. }
            | Self::StatelessChangePushed { .. }
            | Self::HigherCloneMaxPushed
            | Self::CloneConversionPushed { .. }
            | Self::PairChanged { .. }
            | Self::WitnessAdded { .. }
            | Self::Override { .. }
            | Self::Move { .. }
            | Self::Cleanup
            | Self::RollingRestart { .. }
            | Self::FenceRequested { .. }
            | Self::OffConfirmed { .. } => Reach::Request,
            Self::LinkCut { .. }
            | Self::PacketLoss { .. }
            | Self::SlowLinks { .. }
            | Self::SlowDisks { .. }
            | Self::LostReplies { .. }
            | Self::ClockJumps { .. }
            | Self::DiskFull { .. }
            | Self::BecomesLearner { .. }
            | Self::AgentsUnavailable { .. }
            | Self::RouterLost { .. }
            | Self::SharedDiskMisbehaves { .. }
            | Self::BrokenAgent { .. } => Reach::EverythingWhileItLasts,
            Self::AgentMisbehaves { .. }
            | Self::DeviceMisbehaves { .. }
            | Self::CrashWhileWriting { .. }
            | Self::OldDisk { .. }
            | Self::SnapshotRestored { .. }
            | Self::Recover { .. }
            | Self::StartedByHand { .. }
            | Self::MovedByHand { .. }
            | Self::SharedDiskWiped
            | Self::Guest(_) => Reach::Everything,
        }
    }
}

impl PlannedFault {
    fn ends_at_ms(&self) -> u64 {
        self.at_ms + self.fault.duration_ms()
    }
}

impl Sim {
    fn past_faults(&self) -> impl Iterator<Item = &PlannedFault> {
        self.faults.iter().filter(|planned| planned.at_ms <= self.now_ms)
    }

    /// The stated times hold for one fault at a time, so each begin and end of another one lets them begin again.
    pub(super) fn last_event_at_ms(&self) -> u64 {
        let times = self.past_faults().flat_map(|planned| [planned.at_ms, planned.ends_at_ms()]);
        let end_of_all = self.are_faults_over().then_some(self.faults_end_at_ms);
        let last_at_ms = times.chain(end_of_all).filter(|at_ms| *at_ms <= self.now_ms).max().unwrap_or(0);
        // `LostReplies` has no duration, because it waits for the next proposals.
        last_at_ms.max(self.last_reply_lost_at_ms)
    }

    pub(super) fn has_fault_without_limit(&self) -> bool {
        self.past_faults().any(|planned| match planned.fault.reach() {
            Reach::Everything => true,
            Reach::EverythingWhileItLasts => planned.ends_at_ms() >= self.now_ms,
            Reach::Nothing | Reach::StatelessServicesOn(_) | Reach::Host(_) | Reach::Service(_) | Reach::Request => {
                false
            }
        })
    }

    fn was_troubled(&self, host: usize) -> bool {
        let troubled_at_ms = self.clients.hosts.get(&host).and_then(|host| host.troubled_at_ms);
        troubled_at_ms.is_some_and(|at_ms| at_ms + AFTERMATH_MS >= self.now_ms)
    }

    /// The lifetime of an address is shorter than a hiccup.
    fn may_lose_stateless_addresses(&self, host: usize) -> bool {
        let state = self.newest_state();
        let is_recent =
            |at_ms: u64| u128::from(self.now_ms.saturating_sub(at_ms)) <= state.configured_lease_ttl().as_millis();
        if self.clients.hosts.get(&host).and_then(|host| host.unheard_at_ms).is_some_and(is_recent) {
            return true;
        }
        let is_cut_from_leader = self
            .log
            .leader
            .is_some_and(|leader| !self.heartbeats_reach(host, leader) || !self.heartbeats_reach(leader, host));
        self.may_election_end_leases() || (is_cut_from_leader && !state.has(Feature::LeasesFromVoters))
    }

    fn may_election_end_leases(&self) -> bool {
        let has_had_election = self.log.leader.is_none() || self.now_ms < self.log.next_election_at_ms + LEASE_MS;
        (has_had_election || self.extra_write_ms > 0) && !self.newest_state().has(Feature::LeasesFromVoters)
    }

    /// Whether a host of a pair has had no leader for so long that it must stop this primary.
    fn must_stop_primary(&self, host: usize, id: &ServiceId) -> bool {
        let (Some(watched), Some(stop_delay)) =
            (self.clients.hosts.get(&host), self.newest_state().primary_stop_delay())
        else {
            return false;
        };
        let leaderless_ms = self.now_ms - watched.had_leader_at_ms + HEARTBEAT_INTERVAL_MS;
        let is_promoted = self.hosts[host].services.get(id).is_some_and(|service| service.is_promoted);
        is_promoted
            && u128::from(leaderless_ms) >= stop_delay.as_millis()
            && !self.outlasts_ties(self.newest_state(), id)
    }

    /// Whether a service that answers on this host has a reason to stop.
    pub(super) fn may_be_interrupted(&self, spec: &Spec, name: &ResourceId, host: usize) -> bool {
        // Short timeouts are there to let anything have consequences, even an election.
        if spec.cluster.detection != FailureDetection::DEFAULT {
            return true;
        }
        if spec.stateless.contains(name) && self.may_lose_stateless_addresses(host) {
            return true;
        }
        let has_stalled_disk = self.past_faults().any(|planned| matches!(planned.fault, Fault::DiskStalls { .. }));
        if self.has_watchdogs && has_stalled_disk && self.may_election_end_leases() {
            return true;
        }
        // A node that must reset itself stops its services first.
        let mut claims = self.newest_state().claims_on(&self.hosts[host].name);
        if claims.any(|(_, claim)| claim.failure.as_ref().is_some_and(|failure| failure.fence)) {
            return true;
        }
        let related = tied_resources(spec, name, Ties::All);
        if related.iter().any(|other| self.must_stop_primary(host, &resource_service_id(other, &spec.resources[other])))
        {
            return true;
        }
        let mut hosts = vec![host];
        for other in related.iter().filter(|other| *other != name) {
            let id = resource_service_id(other, &spec.resources[other]);
            let Some(service) = self.clients.services.get(&id) else { return true };
            if service.failed_at_ms.is_some_and(|at_ms| at_ms + AFTERMATH_MS >= self.now_ms) {
                return true;
            }
            hosts.extend(service.host);
        }
        let has_fault = |planned: &PlannedFault| match planned.fault.reach() {
            Reach::Nothing => false,
            Reach::StatelessServicesOn(other) => other == host && spec.stateless.contains(name),
            Reach::Host(other) => hosts.contains(&other),
            Reach::Service(other) => related.contains(other),
            Reach::Request | Reach::EverythingWhileItLasts | Reach::Everything => true,
        };
        self.past_faults().any(has_fault)
            || hosts.iter().any(|host| self.was_troubled(*host))
            || related
                .iter()
                .any(|other| may_move_to_better_node(spec, other) || self.does_agent_prefer_other_primary(other))
    }
}

fn may_move_to_better_node(spec: &Spec, name: &ResourceId) -> bool {
    let stickiness = spec.resources[name].stickiness;
    let mut preferences =
        spec.locations.values().filter(|location| spec.primitives_of(&location.resource).contains(&name));
    stickiness == 0
        || preferences.any(|location| location.role.is_none() && i64::from(location.weight) > i64::from(stickiness))
}
