//! Simulates clusters whose manifests keep changing. Commits rename, regroup and remove resources, or revert earlier
//! commits. They also happen during maintenance and together with automatic rollbacks. In these clusters, `pg` is a
//! replicated database, and `shop` is a group.

#[cfg(test)]
mod switchover_tests;
#[cfg(test)]
mod tests;

use super::check::Invariant;
use super::faults::Fault;
use super::rng::Rng;
use super::schedule::{DISTINCT_CLUSTER_COUNT, FIRST_FAULT_MS, PlannedFault, Schedule, random_fault, shorten_timeouts};
use super::world::Sim;
use crate::world::agents::resource_service_id;
use hafen_files::{analyze_file_sets, template_nodes_and_services};
use hafen_model::*;
use hafen_state::{OverrideKind, OverrideScope};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The number of different clusters that the schedules with changing manifests use.
const CLUSTER_VARIANT_COUNT: u64 = 12;
/// The simulated time in ms by which the database has a primary and a replica that is in sync.
const DATABASE_IN_SYNC_BY_MS: u64 = FIRST_FAULT_MS + 2_500;
/// The service id of the database. Like the ids below, it is the resource's `state` parameter, which stays the same
/// when a commit renames the resource.
const DATABASE_SERVICE_ID: &str = "/run/pg";
const GROUP_MEMBER_SERVICE_IDS: [&str; 2] = ["/run/app", "/run/vip"];
const STANDALONE_SERVICE_ID: &str = "/run/cron";
const STANDALONE_SERVICE_CONFIG_PATH: &str = "/etc/cron.conf";

/// One change that a simulated commit makes to the manifests. Applying the same change again undoes it, so changes can
/// be combined in any order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManifestChange {
    RenameDatabase,
    RenameClone,
    RenameGroup,
    /// Renames the first member of the group.
    RenameGroupMember,
    /// Renames the service that is in no group.
    RenameStandaloneService,
    /// The last member of the group leaves it, or joins it again.
    ChangeGroupMembers,
    /// Removes the service that is in no group, or adds it again.
    RemoveStandaloneService,
    RemoveDatabase,
    /// The database loses its `promoteIf` and `rejoin`, or gets them back.
    DropPromoteIf,
    /// Changes a parameter of the first member of the group.
    ChangeParameter,
    /// Adds or removes three services, which is more than `maxRemovals` allows one commit to remove.
    AddServices,
    /// The database gets `promoteIf` instead of its `sync`, or the reverse.
    DropSync,
}

impl ManifestChange {
    /// Those that apply to every cluster.
    const ALL: [Self; 11] = [
        Self::RenameDatabase,
        Self::RenameClone,
        Self::RenameGroup,
        Self::RenameGroupMember,
        Self::RenameStandaloneService,
        Self::ChangeGroupMembers,
        Self::RemoveStandaloneService,
        Self::RemoveDatabase,
        Self::DropPromoteIf,
        Self::ChangeParameter,
        Self::AddServices,
    ];

    /// The name that `hafen sim` prints for this change.
    pub fn display_name(self) -> &'static str {
        match self {
            Self::RenameDatabase => "RenameDatabase",
            Self::RenameClone => "RenameClone",
            Self::RenameGroup => "RenameGroup",
            Self::RenameGroupMember => "RenameMember",
            Self::RenameStandaloneService => "RenameLoner",
            Self::ChangeGroupMembers => "Regroup",
            Self::RemoveStandaloneService => "RemoveLoner",
            Self::RemoveDatabase => "RemoveDatabase",
            Self::DropPromoteIf => "DropPromoteIf",
            Self::ChangeParameter => "Parameters",
            Self::AddServices => "AddServices",
            Self::DropSync => "DropSync",
        }
    }
}

/// The simulated manifests: a base spec that no commit changes, and the changes that commits have applied to it.
#[derive(Debug, Clone)]
pub struct SimManifests {
    base_spec: Spec,
    replication: Replication,
    changes: Vec<ManifestChange>,
    /// The changes that were in effect before the last commit.
    previous_changes: Vec<ManifestChange>,
}

impl SimManifests {
    fn new(spec: &Spec) -> Self {
        let mut base_spec = spec.clone();
        base_spec.resources.clear();
        base_spec.groups.clear();
        base_spec.clones.clear();
        base_spec.locations.clear();
        base_spec.files = Arc::default();
        let database = spec.files.of_resource(&"pg".into());
        let replication = database.map(|file_set| file_set.replication.clone()).unwrap_or_default();
        Self { base_spec, replication, changes: Vec::new(), previous_changes: Vec::new() }
    }

    fn is_in_effect(&self, change: ManifestChange) -> bool {
        self.changes.iter().filter(|applied| **applied == change).count() % 2 == 1
    }

    /// Returns the second name if the change is in effect, and otherwise the first.
    fn choose_by_change(&self, change: ManifestChange, names: [&'static str; 2]) -> &'static str {
        names[usize::from(self.is_in_effect(change))]
    }

    fn spec(&self) -> Spec {
        let mut spec = self.base_spec.clone();
        let first_member_name = self.choose_by_change(ManifestChange::RenameGroupMember, ["app", "store"]);
        add_resource(&mut spec, first_member_name, GROUP_MEMBER_SERVICE_IDS[0])
            .params
            .insert("size".into(), self.choose_by_change(ManifestChange::ChangeParameter, ["1", "2"]).into());
        add_resource(&mut spec, "vip", GROUP_MEMBER_SERVICE_IDS[1]);
        let members = if self.is_in_effect(ManifestChange::ChangeGroupMembers) {
            vec![first_member_name]
        } else {
            vec![first_member_name, "vip"]
        };
        spec.add_group(self.choose_by_change(ManifestChange::RenameGroup, ["shop", "market"]), &members);
        if !self.is_in_effect(ManifestChange::RemoveStandaloneService) {
            add_resource(
                &mut spec,
                self.choose_by_change(ManifestChange::RenameStandaloneService, ["cron", "jobs"]),
                STANDALONE_SERVICE_ID,
            );
        }
        if self.is_in_effect(ManifestChange::AddServices) {
            for name in ["extra1", "extra2", "extra3"] {
                add_resource(&mut spec, name, &format!("/run/{name}"));
            }
        }
        if !self.is_in_effect(ManifestChange::RemoveDatabase) {
            self.add_database(&mut spec);
        }
        spec.files = Arc::new(self.file_sets(&spec));
        spec
    }

    /// Builds the file sets: one with the database's `promoteIf` and `rejoin` commands, and one with the configuration
    /// file of the standalone service.
    fn file_sets(&self, spec: &Spec) -> FileSets {
        let mut file_sets = template_nodes_and_services(spec, &BTreeMap::new());
        for (name, resource) in &spec.resources {
            let eligible_nodes =
                file_sets.services[name].eligible_nodes.iter().map(|node| (node.clone(), Vec::new())).collect();
            let service_id = resource_service_id(name, resource);
            if *service_id == *DATABASE_SERVICE_ID {
                if let Some(file_set) = self.database_file_set() {
                    file_sets.sets.insert(name.into(), FileSet { eligible_nodes, ..file_set });
                }
            } else if *service_id == *STANDALONE_SERVICE_ID {
                file_sets.templates.insert("conf".into(), format!("pid=/run/{name}.pid\n"));
                let files = [(
                    STANDALONE_SERVICE_CONFIG_PATH.into(),
                    FileSource { template: "conf".into(), ..FileSource::default() },
                )]
                .into();
                let parts = vec![FileSetPart { files, ..FileSetPart::default() }];
                let service = Some(name.clone());
                let file_set =
                    FileSet { parts, service, eligible_nodes, on_change: OnChange::Ignore, ..FileSet::default() };
                file_sets.sets.insert(FileSetId::Files(format!("{name}-conf")), file_set);
            }
        }
        assert!(analyze_file_sets(&mut file_sets).values().all(Result::is_ok), "the template is valid");
        if file_sets.is_empty() { FileSets::default() } else { file_sets }
    }

    fn database_file_set(&self) -> Option<FileSet> {
        if self.is_in_effect(ManifestChange::DropPromoteIf) && self.replication.position.is_none() {
            return None;
        }
        let mut replication = self.replication.clone();
        if self.is_in_effect(ManifestChange::DropSync) {
            replication.sync = None;
            replication.min_in_sync = 0;
        }
        let promote_if = replication.sync.is_none().then(|| vec!["in-sync".into()]);
        Some(FileSet {
            promotable: true,
            promote_if,
            replication,
            rejoin: Some(vec!["rejoin".into()]),
            ..FileSet::default()
        })
    }

    fn add_database(&self, spec: &mut Spec) {
        let name = self.choose_by_change(ManifestChange::RenameDatabase, ["pg", "orders"]);
        let clone_name = self.choose_by_change(ManifestChange::RenameClone, ["pgs", "pair"]);
        add_resource(spec, name, DATABASE_SERVICE_ID).agent =
            AgentRef::Ocf { provider: "test".into(), name: "Db".into() };
        let replica_count = if self.replication.position.is_some() { spec.resource_nodes().count().min(3) } else { 2 };
        let clone = spec.add_clone(clone_name, name);
        clone.max = Some(replica_count as u32);
        clone.promotable = Some(Promotable { max: 1, per_node: 1 });
        let promoted_location = Location {
            role: Some(Role::Promoted),
            strength: Strength::Preferred,
            weight: 10,
            ..location_on(clone_name, &["n1", "n2"])
        };
        let preferred_primary =
            Location { weight: 5, nodes: location_on(clone_name, &["n1"]).nodes, ..promoted_location.clone() };
        spec.locations = [
            ("nodes".into(), location_on(clone_name, &["n1", "n2", "n3"][..replica_count])),
            ("role".into(), promoted_location),
            ("first".into(), preferred_primary),
        ]
        .into();
    }
}

fn location_on(resource: &str, nodes: &[&str]) -> Location {
    Location::new(resource, NodeSelector::Names(nodes.iter().map(|node| (*node).into()).collect()))
}

fn add_resource<'b>(spec: &'b mut Spec, name: &str, service_id: &str) -> &'b mut Resource {
    let resource = spec.add_resource(name);
    resource.params.insert("state".into(), service_id.into());
    shorten_timeouts(resource);
    resource
}

/// Gives the database these commands, and a third replica if there is a node for it.
pub fn with_replication(spec: &Spec, replication: Replication) -> Spec {
    SimManifests { replication, ..SimManifests::new(spec) }.spec()
}

pub fn cluster_spec(cluster_variant: u64, host_count: usize) -> Spec {
    let node_names = ["n1", "n2", "n3", "n4", "n5"];
    let mut base_spec = Spec::with_voters(&node_names[..host_count]);
    base_spec.cluster.fencing.timeout = Duration::from_secs(5);
    base_spec.cluster.fencing.max_fences = 10;
    base_spec.cluster.max_removals = 2;
    for device in base_spec.devices.values_mut() {
        device.check_interval = Duration::from_secs(5);
    }
    if cluster_variant % 2 == 1 {
        let confirmation_deadline = Duration::from_secs(2 + cluster_variant / 2);
        let stable_period = Duration::from_secs(1);
        base_spec.cluster.confirmation = Some(CommitConfirmation {
            deadline: confirmation_deadline,
            healthy_duration: stable_period,
            by: ConfirmedBy::Health,
        });
    }
    SimManifests::new(&base_spec).spec()
}

/// The variant of the cluster decides which of `host_counts` it has.
pub fn schedule_with_manifest_changes(seed: u64, host_counts: &[usize]) -> Schedule {
    let mut rng = Rng::new(seed);
    let cluster_variant = rng.range(0, CLUSTER_VARIANT_COUNT);
    let spec = cluster_spec(cluster_variant, host_counts[cluster_variant as usize % host_counts.len()]);
    let mut fault_at_ms = DATABASE_IN_SYNC_BY_MS;
    let mut faults = Vec::new();
    for _ in 0..rng.range(1, 6) {
        fault_at_ms += rng.range(50, 3_000);
        for (delay_ms, fault) in random_fault_sequence(&spec, &mut rng) {
            faults.push(PlannedFault { at_ms: fault_at_ms + delay_ms, fault });
        }
    }
    Schedule {
        seed,
        cluster_id: 3 * DISTINCT_CLUSTER_COUNT + cluster_variant,
        has_faults_during_startup: false,
        spec,
        feature_levels: BTreeMap::new(),
        faults,
    }
}

fn random_commit(rng: &mut Rng) -> Fault {
    Fault::Commit((0..rng.range(1, 4)).map(|_| *rng.pick(&ManifestChange::ALL)).collect())
}

fn override_fault(scope: OverrideScope, kind: OverrideKind, rng: &mut Rng) -> Fault {
    Fault::Override { scope, kind, duration_ms: rng.range(3_000, 14_000) }
}

/// Picks a random sequence of related faults. Each fault comes with its delay in ms from the start of the sequence.
fn random_fault_sequence(spec: &Spec, rng: &mut Rng) -> Vec<(u64, Fault)> {
    let host_count = spec.nodes.len();
    let follow_up_delay_ms = rng.range(100, 4_000);
    let resource = ResourceId::new(*rng.pick(&["pg", "pgs", "shop", "app", "vip", "cron"]));
    match rng.range(0, 12) {
        0 | 1 => primary_loss_faults(host_count, rng),
        2 => vec![
            (0, override_fault(OverrideScope::Resource(resource), OverrideKind::Maintenance, rng)),
            (follow_up_delay_ms, random_commit(rng)),
        ],
        3 => vec![
            (0, override_fault(OverrideScope::Resource(resource), OverrideKind::Stop, rng)),
            (follow_up_delay_ms, random_commit(rng)),
        ],
        4 => vec![
            (0, override_fault(OverrideScope::Cluster, OverrideKind::Maintenance, rng)),
            (follow_up_delay_ms, random_commit(rng)),
        ],
        5 => vec![
            (0, random_commit(rng)),
            (follow_up_delay_ms, if rng.one_in(2) { Fault::Revert } else { Fault::Rollback }),
        ],
        6 => {
            let broken_agent = Fault::BrokenAgent {
                resource: "app".into(),
                fails_all_actions: false,
                duration_ms: rng.range(8_000, 14_000),
            };
            let other_change = *rng.pick(&ManifestChange::ALL);
            vec![(0, broken_agent), (50, Fault::Commit(vec![ManifestChange::ChangeParameter, other_change]))]
        }
        7 => {
            let duration_ms = rng.range(4_000, 14_000);
            let second_resource = ResourceId::new(*rng.pick(&["cron", "app"]));
            vec![
                (0, Fault::BrokenAgent { resource: "cron".into(), fails_all_actions: true, duration_ms }),
                (
                    follow_up_delay_ms,
                    Fault::BrokenAgent { resource: second_resource, fails_all_actions: true, duration_ms },
                ),
            ]
        }
        8 => vec![(0, random_commit(rng))],
        _ => match random_fault(spec, &BTreeMap::new(), host_count, rng) {
            // These faults edit the spec directly, which does not work with [`SimManifests`]. Use a random commit
            // instead.
            Fault::ParameterChangePushed { .. } | Fault::HigherCloneMaxPushed => vec![(0, random_commit(rng))],
            other => vec![(0, other)],
        },
    }
}

/// Generates faults in which a replica first falls behind in one of several ways. Then the primary is lost, or a commit
/// stops it.
fn primary_loss_faults(host_count: usize, rng: &mut Rng) -> Vec<(u64, Fault)> {
    let lag_ms = rng.range(1_000, 22_000);
    let lag_duration_ms = lag_ms + rng.range(3_000, 8_000);
    let mut faults = match rng.range(0, 5) {
        0 => vec![(
            0,
            Fault::LinkCut { host: 0, other_host: 1, cuts_both_directions: true, duration_ms: lag_duration_ms },
        )],
        1 => vec![
            (0, Fault::Isolated { host: 1, duration_ms: lag_ms }),
            (
                0,
                Fault::DeviceMisbehaves {
                    host: 1,
                    behavior: crate::world::agents::SimulatedBehavior::Fails,
                    duration_ms: lag_ms,
                },
            ),
        ],
        2 => vec![
            (0, Fault::Commit(vec![ManifestChange::DropPromoteIf])),
            (lag_ms, Fault::Commit(vec![ManifestChange::DropPromoteIf])),
        ],
        3 => vec![(0, Fault::Move { resource: "pgs".into(), host: 1 })],
        _ => Vec::new(),
    };
    faults.push((
        rng.range(0, 2_000),
        Fault::ReplicasLag { duration_ms: lag_duration_ms, does_sync_check_hang: rng.one_in(3) },
    ));
    let downtime_ms = rng.range(3_000, 12_000);
    let primary_loss = match rng.range(0, 6) {
        0 => Fault::Commit(vec![ManifestChange::RenameDatabase]),
        1 => Fault::PowerCutWithDevices { host: rng.index_below(host_count.min(2)), duration_ms: downtime_ms },
        2 => Fault::ServiceDies { resource: "pg".into() },
        _ => Fault::PrimaryPowerCut { duration_ms: downtime_ms },
    };
    faults.push((lag_ms + rng.range(50, 1_500), primary_loss));
    if rng.one_in(2) {
        faults.push((lag_ms + rng.range(3_000, 6_000), Fault::AcceptLoss));
    }
    faults
}

impl Sim {
    /// Pushes a commit with these changes.
    pub fn commit_changes(&mut self, changes: &[ManifestChange]) {
        let mut next_manifests = self.manifests.clone().unwrap_or_else(|| SimManifests::new(&self.spec));
        next_manifests.previous_changes.clone_from(&next_manifests.changes);
        next_manifests.changes.extend(changes);
        self.push_manifests(next_manifests);
    }

    /// Pushes a commit that undoes the last one.
    pub fn revert_last_commit(&mut self) {
        let Some(mut next_manifests) = self.manifests.clone() else { return };
        std::mem::swap(&mut next_manifests.changes, &mut next_manifests.previous_changes);
        self.push_manifests(next_manifests);
    }

    /// Pushes these manifests, unless the cluster would refuse them.
    fn push_manifests(&mut self, next_manifests: SimManifests) {
        let spec = next_manifests.spec();
        if self.accepts_push(&spec) {
            self.spec = spec;
            self.manifests = Some(next_manifests);
            self.push();
        }
    }

    /// Checks that the standalone service is stopped with the configuration that it was started with.
    pub fn check_config_unchanged_at_stop(&mut self, host: usize, request: &AgentRequest) {
        let resource = &request.instance.resource;
        if *resource_service_id(resource, &request.definition.resource) != *STANDALONE_SERVICE_ID {
            return;
        }
        let machine = &mut self.hosts[host];
        let config_on_disk = machine.disk.memory.read_files_with_prefix(STANDALONE_SERVICE_CONFIG_PATH);
        let is_running =
            machine.services.get(STANDALONE_SERVICE_ID).is_some_and(|service| !service.is_outside_cluster_control());
        match request.kind {
            ActionKind::Start if !is_running => {
                _ = machine.disk.config_last_read_by_service.insert(resource.clone(), config_on_disk)
            }
            ActionKind::Stop
                if is_running
                    && machine
                        .disk
                        .config_last_read_by_service
                        .get(resource)
                        .is_some_and(|read_at_start| *read_at_start != config_on_disk) =>
            {
                self.report_violation(
                    Invariant::Files,
                    format!("{resource} is stopped on n{} with {config_on_disk:?}", host + 1),
                );
            }
            _ => {}
        }
    }

    /// The service id of a resource, looked up by the name that the resource had in the first commit.
    pub fn service_id_by_original_name(&self, name: &ResourceId) -> Option<crate::world::agents::ServiceId> {
        let first_spec = SimManifests::new(&self.spec).spec();
        let resource = first_spec.resources.get(name).or(self.spec.resources.get(name))?;
        Some(resource_service_id(name, resource))
    }
}
