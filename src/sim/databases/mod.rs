//! Databases with `sync` and `position`. Each replica has its own history of writes, which can fork.
//!
//! The checkers compare those histories with what clients were told. They do not rely on the log's record of replicas.

mod expired_primaries;
#[cfg(test)]
mod tests;

use crate::check::Invariant;
use crate::world::agents::{ServiceId, instance_service_id};
use crate::world::{Sim, SimEvent};
use hafen_model::{ActionKind, AgentRequest, FileSet, NodeId, Replication, ResourceId, SyncMeasurement};
use hafen_reconcile::NodeEvent;
use hafen_state::{Feature, PrimaryToFollow};
use std::collections::{BTreeMap, BTreeSet};

pub fn synchronous(min_in_sync: usize) -> Replication {
    Replication {
        sync: Some(vec!["sync".into()]),
        position: Some(vec!["position".into()]),
        min_in_sync,
        ..Replication::default()
    }
}

/// The numbers of the writes that a replica has, in their order.
type History = Vec<u32>;

/// What a run of `sync` reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SyncOutput {
    /// The replicas that have everything.
    Receivers,
    /// Also the other replicas, as advancing. That is no proof of anything.
    Advancing,
    Failure,
}

impl SyncOutput {
    fn from_random(number: u64) -> Self {
        match number % 16 {
            0 => Self::Failure,
            1 => Self::Advancing,
            _ => Self::Receivers,
        }
    }
}

/// The data of the one database of a cluster.
#[derive(Debug, Clone)]
pub struct WriteHistories {
    service_id: ServiceId,
    histories: Vec<History>,
    /// The hosts for which the commits of a host wait. Without an entry, they wait for the first `sync`.
    awaited_hosts: BTreeMap<usize, Vec<usize>>,
    /// What the daemon of each host has last told its replica, with the boot in which it did.
    primaries_to_follow: BTreeMap<usize, (u64, PrimaryToFollow)>,
    last_write: u32,
    /// What clients were told under `sync`.
    acknowledged: History,
    /// Acknowledged writes that an operator has given up. They must still be set aside.
    given_up: BTreeSet<u32>,
    /// How often a primary has prepared for a switchover.
    checkpoint_count: usize,
    /// None: it is random.
    sync_output: Option<SyncOutput>,
}

impl WriteHistories {
    pub fn accept_loss(&mut self, host: usize) {
        let kept_count =
            self.acknowledged.iter().zip(&self.histories[host]).take_while(|(left, right)| left == right).count();
        self.given_up.extend(self.acknowledged.drain(kept_count..));
    }
}

impl Sim {
    fn database_file_set(&self) -> Option<&FileSet> {
        self.newest_state().spec()?.files.sets.values().find(|file_set| file_set.replication.position.is_some())
    }

    fn database_primary(&self) -> Option<usize> {
        self.primary_of(&self.write_histories.as_ref()?.service_id)
    }

    pub fn has_write_histories(&self, service_id: &ServiceId) -> bool {
        self.write_histories.as_ref().is_some_and(|data| data.service_id == *service_id)
    }

    /// Whether a replica has writes that the primary lacks, so that it cannot follow.
    pub fn has_forked(&self, host: usize, primary: usize) -> bool {
        self.write_histories.as_ref().is_some_and(|data| !data.histories[primary].starts_with(&data.histories[host]))
    }

    /// Sends the history of the primary to the replicas that follow it, and returns those.
    fn replicate_history(&mut self, primary: usize) -> Vec<usize> {
        self.update_primaries_to_follow();
        let Some(data) = &self.write_histories else { return Vec::new() };
        let history = data.histories[primary].clone();
        let mut hosts = Vec::from_iter(0..self.hosts.len());
        hosts.retain(|host| {
            *host != primary && self.is_replicating(&data.service_id, *host, primary) && self.may_follow(*host, primary)
        });
        if let Some(data) = &mut self.write_histories {
            for host in &hosts {
                data.histories[*host].clone_from(&history);
            }
        }
        hosts
    }

    /// A client commits one write, and checks that its earlier ones are there.
    pub fn commit_write(&mut self, primary: usize) {
        let is_synchronous = self.database_file_set().is_some_and(|file_set| file_set.replication.sync.is_some());
        let is_promised = is_synchronous && self.hosts.iter().all(|host| host.falsely_fenced_boot.is_none());
        let Some(data) = &mut self.write_histories else { return };
        if !is_promised {
            data.acknowledged.clear();
        }
        self.check_has_acknowledged_writes(primary);
        if self.write_and_replicate(primary) && is_promised {
            self.acknowledge_writes(primary);
        }
    }

    fn check_has_acknowledged_writes(&mut self, primary: usize) {
        if self.write_histories.as_ref().is_some_and(|data| !data.histories[primary].starts_with(&data.acknowledged)) {
            let message = format!("the primary on n{} lacks acknowledged writes", primary + 1);
            self.report_violation(Invariant::ReplicaData, message);
        }
    }

    /// Returns whether all replicas for which the commit waits have confirmed it.
    fn write_and_replicate(&mut self, primary: usize) -> bool {
        let Some(data) = &mut self.write_histories else { return false };
        data.last_write += 1;
        data.histories[primary].push(data.last_write);
        let awaited_hosts = data.awaited_hosts.get(&primary).cloned();
        let receivers = self.replicate_history(primary);
        awaited_hosts.is_some_and(|hosts| hosts.iter().all(|host| receivers.contains(host)))
    }

    fn acknowledge_writes(&mut self, primary: usize) {
        if let Some(data) = &mut self.write_histories {
            data.acknowledged.clone_from(&data.histories[primary]);
        }
    }

    pub fn run_sync_command(
        &mut self,
        host: usize,
        daemon_id: u64,
        resource: ResourceId,
        replicas: &BTreeSet<NodeId>,
        precedes_switchover: bool,
    ) {
        let mut measurement = None;
        let mut delay_ms = self.rng.range(10, 400);
        if self.database_primary() == Some(host) {
            let awaited_hosts = Vec::from_iter(replicas.iter().map(|node| self.host_index(node)));
            let receivers = self.replicate_history(host);
            if awaited_hosts.iter().any(|host| !receivers.contains(host)) && self.rng.one_in(2) {
                delay_ms += 2_000;
            }
            measurement = self.measure_replicas(&receivers, delay_ms);
            if let Some(data) = &mut self.write_histories {
                data.awaited_hosts.insert(host, awaited_hosts);
                if precedes_switchover {
                    data.checkpoint_count += 1;
                    delay_ms += self.rng.range(0, 4_000);
                }
            }
        }
        let event = Box::new(NodeEvent::SyncMeasured { resource, measurement });
        self.enqueue(delay_ms, SimEvent::DeliverEvent { host, daemon_id, event });
    }

    fn measure_replicas(&self, receivers: &[usize], random_number: u64) -> Option<SyncMeasurement> {
        let output = self.write_histories.as_ref()?.sync_output.unwrap_or(SyncOutput::from_random(random_number));
        if output == SyncOutput::Failure {
            return None;
        }
        let mut measurement = SyncMeasurement::default();
        for (index, host) in self.hosts.iter().enumerate() {
            if receivers.contains(&index) {
                measurement.lags.insert(host.name.clone(), 0);
            } else if output == SyncOutput::Advancing {
                measurement.lags.insert(host.name.clone(), 1);
                measurement.advanced_to.insert(host.name.clone(), self.now_ms);
            }
        }
        Some(measurement)
    }

    pub fn read_position(&mut self, host: usize, daemon_id: u64, resource: ResourceId) {
        let data =
            self.write_histories.as_ref().filter(|data| self.hosts[host].services.contains_key(&data.service_id));
        let position = data.map(|data| data.histories[host].len() as u64);
        let delay_ms = self.rng.range(10, 400);
        self.enqueue(
            delay_ms,
            SimEvent::DeliverEvent { host, daemon_id, event: Box::new(NodeEvent::PositionRead { resource, position }) },
        );
    }

    /// Follows an action of the database's agent.
    pub fn update_write_histories(&mut self, host: usize, request: &AgentRequest) {
        let service_id = instance_service_id(&request.instance, &request.definition);
        if self.write_histories.is_none() && self.spec.files.position_command(&request.instance.resource).is_some() {
            self.write_histories = Some(WriteHistories {
                service_id: service_id.clone(),
                histories: vec![History::new(); self.hosts.len()],
                awaited_hosts: BTreeMap::new(),
                primaries_to_follow: BTreeMap::new(),
                last_write: 0,
                acknowledged: History::new(),
                given_up: BTreeSet::new(),
                checkpoint_count: 0,
                sync_output: None,
            });
        }
        let Some(data) = self.write_histories.as_mut().filter(|data| data.service_id == service_id) else { return };
        if request.kind == ActionKind::Promote {
            data.awaited_hosts.remove(&host);
        }
        let Some(rejoin) = request.files.as_ref().and_then(|files| files.rejoin.as_ref()) else { return };
        let discarded = std::mem::take(&mut data.histories[host]);
        if rejoin.iter().any(|word| word == Replication::NO_LOST_WRITES_OPTION)
            && discarded.iter().any(|write| data.given_up.contains(write))
        {
            self.report_violation(
                Invariant::ReplicaData,
                format!("`rejoin` on n{} deletes acknowledged writes", host + 1),
            );
        }
    }

    /// Checks that each replica which the log calls in sync could be promoted now. So a fault shows at once.
    pub fn check_synchronous_replicas(&mut self) {
        let Some(data) = &self.write_histories else { return };
        let records = self.newest_state().primaries.values().filter(|record| record.sync.is_some());
        let mut replicas = records.flat_map(|record| &record.in_sync);
        if let Some(node) = replicas.find(|node| !data.histories[self.host_index(node)].starts_with(&data.acknowledged))
        {
            let message = format!("{node} counts as in sync, and lacks acknowledged writes");
            self.report_violation(Invariant::ReplicaData, message);
        }
    }

    /// Describes what still keeps a synchronous database from serving with all its replicas.
    pub fn describe_incomplete_replication(&self) -> Option<String> {
        let (data, primary) = (self.write_histories.as_ref()?, self.database_primary()?);
        let state = self.newest_state();
        let (resource, record) = state.primaries.iter().find(|(_, record)| record.sync.is_some())?;
        let mut replicas = state.following_replicas(resource);
        if !state.has(Feature::AcceptedLossRejoinsReplicas) && !data.given_up.is_empty() {
            replicas.retain(|node| !self.has_forked(self.host_index(node), primary));
        }
        if replicas != record.responsive_replicas() {
            return Some(format!("{replicas:?} run, and {:?} are in sync", record.in_sync));
        }
        let may_write = replicas.len() >= self.database_file_set()?.replication.min_in_sync;
        let awaited_count = data.awaited_hosts.get(&primary).map(Vec::len);
        (may_write && awaited_count != Some(replicas.len())).then(|| "commits wait for a missing replica".to_owned())
    }
}
