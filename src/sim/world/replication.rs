//! Replicated data in the simulated world: a primary takes numbered writes, and replicas follow it or lag.
//!
//! The checkers compare the writes that a replica really has with all writes that were made. They do not rely on what
//! the cluster state records about the replicas.

use super::agents::{ServiceId, instance_service_id, is_claim_for_service, resource_service_id};
use super::{HEARTBEAT_INTERVAL_MS, Sim, SimEvent};
use crate::check::Invariant;
use hafen_model::{ActionKind, AgentRequest, ResourceId, Role};
use hafen_operator::types::Operation;
use hafen_reconcile::NodeEvent;
use hafen_state::FirstPrimary;
use hafen_state::{Command, Feature, Membership, Phase, State};
use std::collections::BTreeMap;

/// The maximum period of writes that a failover may lose, in ms (see docs/safety.md). With the settings of a schedule,
/// it is the sum of five periods of 3 s: one interval between `promoteIf` checks, two runs of `promoteIf`, and two
/// monitors of the primary.
const MAX_WRITE_LOSS_MS: u64 = 15_000;
/// The maximum period of writes that a failover may lose if the promoted replica's node was suspect, in ms. It is
/// short, because the cluster marks such a replica as out of sync at once.
const MAX_SUSPECT_WRITE_LOSS_MS: u64 = 2 * HEARTBEAT_INTERVAL_MS;
/// The maximum period of writes that a failover may lose after a tie, in ms. It allows for an interval of `promoteIf`,
/// the first turn of the second node, and its fencing.
const MAX_TIE_WRITE_LOSS_MS: u64 = 50_000;

/// The data of all replicated services.
#[derive(Debug, Clone, Default)]
pub struct SimDatabases(BTreeMap<ServiceId, SimDatabase>);

#[derive(Debug, Clone, Default)]
struct SimDatabase {
    /// The sequence number of the last write to this database.
    last_write_number: u64,
    /// The host whose primary accepted the last write.
    last_primary_host: Option<usize>,
    replicas: BTreeMap<usize, DatabaseReplica>,
}

#[derive(Debug, Clone, Default)]
struct DatabaseReplica {
    /// The sequence number of the last write that this replica has received.
    last_replicated_write: u64,
    lags_until_ms: u64,
    /// Whether the replica's `promoteIf` command hangs, instead of failing, while the replica lags.
    sync_check_hangs: bool,
    /// How long this replica has missed writes while the cluster was able to notice that, in ms.
    detectable_replication_lag_ms: u64,
    /// How long this replica has missed writes while its node was suspect, in ms.
    lag_while_suspect_ms: u64,
    /// How long this replica has missed writes of a primary that outlasts ties, in ms.
    lag_during_tie_ms: u64,
    /// Whether this replica has missed more writes than a failover may lose, so that it must not be promoted.
    is_stale: bool,
    /// Whether this replica has writes that the new primary lacks. They must not be discarded until an operator allows
    /// it.
    has_diverged_writes_to_keep: bool,
}

impl SimDatabase {
    fn replica_mut(&mut self, host: usize) -> &mut DatabaseReplica {
        self.replicas.entry(host).or_default()
    }
}

impl DatabaseReplica {
    fn catch_up(&mut self, last_write_number: u64) {
        *self = Self {
            last_replicated_write: last_write_number,
            has_diverged_writes_to_keep: self.has_diverged_writes_to_keep,
            ..Self::default()
        };
    }
}

impl Sim {
    /// Simulates one write on every primary, and replicates it to the replicas that the primary can reach.
    pub fn write_to_databases(&mut self) {
        self.write_to_expired_primaries();
        let service_ids: Vec<ServiceId> = self.databases.0.keys().cloned().collect();
        for service_id in service_ids {
            if let Some(primary_host) = self.primary_of(&service_id) {
                self.write_to_primary(&service_id, primary_host);
            }
        }
    }

    /// The host on which the service's primary accepts writes. Clients reach a primary only after its promotion is
    /// committed.
    pub fn primary_of(&self, service_id: &ServiceId) -> Option<usize> {
        let state = self.newest_state();
        for (key, claim) in state.claims.iter().filter(|(_, claim)| claim.role == Role::Promoted) {
            let host = self.host_index(&key.node);
            let machine = &self.hosts[host];
            let is_same_service = is_claim_for_service(state, &key.instance, claim, service_id);
            let is_running = machine
                .services
                .get(service_id)
                .is_some_and(|service| service.is_promoted && !service.is_outside_cluster_control());
            if is_same_service
                && is_running
                && claim.is_running()
                && machine.machine_paused_until_ms <= self.now_ms
                && machine.exclusion.is_none()
            {
                return Some(host);
            }
        }
        None
    }

    fn write_to_primary(&mut self, service_id: &ServiceId, primary_host: usize) {
        let is_new_primary =
            self.database_mut(service_id).last_primary_host.replace(primary_host) != Some(primary_host);
        if self.has_write_histories(service_id) {
            self.commit_write(primary_host);
            return self.check_synchronous_replicas();
        }
        self.database_mut(service_id).last_write_number += 1;
        let last_write_number = self.database_mut(service_id).last_write_number;
        let can_primary_report = self.can_commit_without_delay(primary_host);
        let is_tied = self.log.leader.is_none() && self.outlasts_ties(self.newest_state(), service_id);
        for host in 0..self.hosts.len() {
            if host == primary_host || self.is_replicating(service_id, host, primary_host) {
                self.database_mut(service_id).replica_mut(host).catch_up(last_write_number);
                continue;
            }
            let node_state = self.newest_state().nodes.get(&self.hosts[host].name);
            let is_suspect = node_state.is_some_and(|node| node.membership != Membership::Online);
            let can_report = self.can_commit_without_delay(host);
            let replica = self.database_mut(service_id).replica_mut(host);
            replica.detectable_replication_lag_ms = if can_primary_report && can_report {
                replica.detectable_replication_lag_ms + HEARTBEAT_INTERVAL_MS
            } else {
                0
            };
            replica.lag_while_suspect_ms =
                if can_primary_report && is_suspect { replica.lag_while_suspect_ms + HEARTBEAT_INTERVAL_MS } else { 0 };
            replica.lag_during_tie_ms = if is_tied { replica.lag_during_tie_ms + HEARTBEAT_INTERVAL_MS } else { 0 };
            replica.is_stale |= replica.detectable_replication_lag_ms > MAX_WRITE_LOSS_MS
                || replica.lag_while_suspect_ms > MAX_SUSPECT_WRITE_LOSS_MS
                || replica.lag_during_tie_ms > MAX_TIE_WRITE_LOSS_MS;
            // A replica that misses the first write of a new primary is stale until it catches up.
            replica.is_stale |= is_new_primary && last_write_number > 1;
        }
    }

    fn database_mut(&mut self, service_id: &ServiceId) -> &mut SimDatabase {
        self.databases.0.entry(service_id.clone()).or_default()
    }

    pub fn is_replicating(&self, service_id: &ServiceId, host: usize, primary_host: usize) -> bool {
        let replica = self.databases.0.get(service_id).and_then(|database| database.replicas.get(&host));
        self.hosts[host].services.contains_key(service_id)
            && self.hosts[host].machine_paused_until_ms <= self.now_ms
            && self.can_reach(primary_host, host)
            && !self.has_forked(host, primary_host)
            && replica.is_none_or(|replica| replica.lags_until_ms <= self.now_ms)
    }

    /// Whether a report from this host would be committed without delay. Only while this is true does a replica's lag
    /// count against [`MAX_WRITE_LOSS_MS`].
    fn can_commit_without_delay(&self, host: usize) -> bool {
        let Some(leader) = self.log.leader.filter(|leader| self.has_majority(*leader)) else { return false };
        let machine = &self.hosts[host];
        let node_state =
            self.newest_state().nodes.get(&machine.name).filter(|node| node.membership == Membership::Online);
        let daemon = machine.daemon.as_ref().filter(|daemon| !daemon.node.is_isolated());
        let has_no_delays =
            self.hosts.iter().all(|other| other.extra_delay_ms == 0 && other.disk_stalled_until_ms <= self.now_ms);
        node_state.zip(daemon).is_some_and(|(node, daemon)| node.incarnation == daemon.incarnation)
            && self.newest_state().has(Feature::ReplicaTracking)
            && self.is_daemon_responsive(host)
            && self.is_daemon_responsive(leader)
            && self.can_reach(host, leader)
            && self.can_reach(leader, host)
            && has_no_delays
            && self.lossy_links.is_empty()
            && self.proposal_replies_to_lose == 0
    }

    /// Simulates the `promoteIf` command on a host. It succeeds if the replica receives the primary's writes.
    pub fn run_sync_check(&mut self, host: usize, daemon_id: u64, resource: ResourceId) {
        let Some(service_id) = self.target_service_id(&resource) else { return };
        let is_in_sync = self
            .primary_of(&service_id)
            .is_some_and(|primary_host| self.is_replicating(&service_id, host, primary_host));
        if is_in_sync {
            // Simulate a write first, so that the replica has really caught up with the current primary when the check
            // succeeds.
            self.write_to_databases();
        }
        let now_ms = self.now_ms;
        let replica = self.database_mut(&service_id).replica_mut(host);
        let delay_ms =
            if replica.sync_check_hangs && replica.lags_until_ms > now_ms { 3_000 } else { self.rng.range(10, 1_200) };
        let event = Box::new(NodeEvent::SyncChecked { resource, in_sync: Some(is_in_sync) });
        self.enqueue(delay_ms, SimEvent::DeliverEvent { host, daemon_id, event });
    }

    /// Whether the primary of this service may keep running during a tie.
    pub fn outlasts_ties(&self, state: &State, service_id: &ServiceId) -> bool {
        let mut resources = state.primaries.keys().filter(|name| state.primary_outlasting_ties(name).is_some());
        resources.any(|name| self.target_service_id(name).as_ref() == Some(service_id))
    }

    fn target_service_id(&self, resource: &ResourceId) -> Option<ServiceId> {
        self.newest_state()
            .current_definition(resource)
            .map(|(_, definition)| resource_service_id(resource, &definition.resource))
    }

    /// Makes the replicas of all services lag, wherever they run.
    pub fn lag_replicas(&mut self, duration_ms: u64, sync_check_hangs: bool) {
        for host in 0..self.hosts.len() {
            self.lag_replica(host, duration_ms, sync_check_hangs);
        }
    }

    pub fn lag_replica(&mut self, host: usize, duration_ms: u64, sync_check_hangs: bool) {
        for database in self.databases.0.values_mut().filter(|database| database.last_primary_host != Some(host)) {
            let replica = database.replica_mut(host);
            replica.lags_until_ms = self.now_ms + duration_ms;
            replica.sync_check_hangs = sync_check_hangs;
        }
    }

    /// How many writes the replica on this host lacks.
    #[cfg(test)]
    pub fn missing_write_count(&mut self, service_id: &ServiceId, host: usize) -> u64 {
        let database = self.database_mut(service_id);
        database.last_write_number - database.replica_mut(host).last_replicated_write
    }

    /// For each replicated service, the host whose primary accepted the most recent write.
    pub fn last_primary_hosts(&self) -> Vec<usize> {
        self.databases.0.values().filter_map(|database| database.last_primary_host).collect()
    }

    /// Checks that no stale replica is promoted, and that `rejoin` discards writes only if an operator has allowed
    /// that.
    pub fn check_replica_data(&mut self, host: usize, request: &AgentRequest) {
        let Some(daemon) = &self.hosts[host].daemon else { return };
        let host_claim = self.newest_state().claim_on(&request.instance.resource, &self.hosts[host].name);
        let state_at_claim_change = host_claim.and_then(|claim| self.states.get(claim.changed_at.0 as usize));
        let has_sync_check = [&self.states[daemon.state_index], state_at_claim_change.unwrap_or(self.newest_state())]
            .iter()
            .all(|state| state.spec().is_some_and(|spec| spec.files.tracks_replicas(&request.instance.resource)));
        let service_id = instance_service_id(&request.instance, &request.definition);
        let state = self.newest_state();
        let is_primary_unknown =
            !state.has(Feature::CommitsRecordPrimaries) && !state.primaries.contains_key(&request.instance.resource);
        if !has_sync_check
            || is_primary_unknown
            || self.hosts.iter().any(|other| other.falsely_fenced_boot.is_some())
            || self.hosts[host].is_ignored_by_checkers()
        {
            // hafen gives no guarantee about lost writes without `promoteIf` or a known primary, after a false fencing
            // report, or on an excluded host. So a replica that is promoted here no longer counts as stale.
            if request.kind == ActionKind::Promote
                && let Some(database) = self.databases.0.get_mut(&service_id)
            {
                database.replica_mut(host).is_stale = false;
            }
            return;
        }
        let last_write_number = self.database_mut(&service_id).last_write_number;
        let DatabaseReplica { last_replicated_write, is_stale, has_diverged_writes_to_keep, .. } =
            self.database_mut(&service_id).replica_mut(host).clone();
        let runs_rejoin_command = request.files.as_ref().is_some_and(|files| files.rejoin.is_some());
        if request.kind == ActionKind::Promote && is_stale {
            let message = format!(
                "{} is promoted on n{} with {last_replicated_write} of {last_write_number} writes",
                request.instance,
                host + 1
            );
            self.report_violation(Invariant::ReplicaData, message);
        }
        if runs_rejoin_command && has_diverged_writes_to_keep {
            let message = format!("{} rejoins on n{}, and nobody has given up its writes", request.instance, host + 1);
            self.report_violation(Invariant::ReplicaData, message);
        }
    }

    /// Stops counting a replica as stale when the log grants its promotion while the service has no `promoteIf`. The
    /// cluster treats that replica as the latest primary from then on, even if its agent runs only after a commit has
    /// added a `promoteIf`.
    pub fn exempt_unchecked_promotions(&mut self, state_before: &State, state: &State) {
        let Some(spec) = state.spec() else { return };
        for (key, claim) in &state.claims {
            let was_promoting = state_before.claims.get(key).is_some_and(|before| before.phase == Phase::Promoting);
            if claim.phase != Phase::Promoting || was_promoting || spec.files.tracks_replicas(&key.instance.resource) {
                continue;
            }
            let host = self.host_index(&key.node);
            for (service_id, database) in &mut self.databases.0 {
                if is_claim_for_service(state, &key.instance, claim, service_id) {
                    database.replica_mut(host).is_stale = false;
                }
            }
        }
    }

    /// Updates the simulated replicas after the log has accepted an operator's `AcceptLoss` or `AllowRejoin` command.
    pub fn apply_data_loss_decision(&mut self, command: &Command) {
        let (Command::AcceptLoss { resource, node, .. } | Command::AllowRejoin { resource, node, .. }) = command else {
            return;
        };
        let Some(service_id) = self.target_service_id(resource) else { return };
        let host = self.host_index(node);
        let database = self.database_mut(&service_id);
        database.replica_mut(host).has_diverged_writes_to_keep = false;
        if matches!(command, Command::AcceptLoss { .. }) {
            if let Some(last_primary_host) =
                database.last_primary_host.filter(|last_primary_host| *last_primary_host != host)
            {
                database.replica_mut(last_primary_host).has_diverged_writes_to_keep = true;
            }
            database.replica_mut(host).is_stale = false;
            if let Some(data) = &mut self.write_histories {
                data.accept_loss(host);
            }
        }
    }

    /// Simulates an operator who accepts the loss of writes for each resource whose online replicas are all outdated.
    pub fn operator_accepts_write_loss(&mut self) {
        let state = self.newest_state().clone();
        let Some(spec) = state.spec() else { return };
        if !state.has(Feature::ReplicaTracking) {
            return;
        }
        for resource in spec.resources.keys().filter(|resource| spec.files.tracks_replicas(resource)) {
            if state.first_primary(resource) == Some(FirstPrimary::AwaitsAnswers) {
                continue;
            }
            let eligible_node_ids =
                spec.files.of_resource(resource).into_iter().flat_map(|set| set.eligible_nodes.keys());
            let online_nodes: Vec<_> = eligible_node_ids.filter(|node| state.is_online(node)).collect();
            if let Some(node) = online_nodes.first()
                && online_nodes.iter().all(|candidate| state.may_lack_writes(spec, resource, candidate))
            {
                let (resource, node) = (resource.to_string(), node.to_string());
                self.run_command(Operation::Promote { resource, node, accept_loss: true });
            }
        }
    }

    /// Simulates an operator who allows all diverged replicas to discard their extra writes and rejoin.
    pub fn operator_allows_replica_rejoins(&mut self) {
        let state = self.newest_state().clone();
        for (resource, primary_record) in &state.primaries {
            for node in &primary_record.diverged {
                self.run_command(Operation::Rejoin { resource: resource.to_string(), node: node.to_string() });
            }
        }
    }
}
