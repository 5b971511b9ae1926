//! Simulates clusters whose manifests keep changing. Commits rename, regroup and remove resources, or revert earlier
//! commits. They also happen during maintenance and together with automatic rollbacks. In these clusters, `pg` is a
//! replicated database, and `shop` is a group.

#[cfg(test)]
mod switchover_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod trial_tests;

use super::check::Invariant;
use super::faults::Fault;
use super::rng::Rng;
use super::schedule::shorten_timeouts;
use super::world::Sim;
use crate::world::agents::resource_service_id;
use hafen_model::*;
use std::sync::Arc;

/// The service id of the database. Like the ids below, it is the resource's `state` parameter, which stays the same
/// when a commit renames the resource.
const DATABASE_SERVICE_ID: &str = "/run/pg";
const GROUP_MEMBER_SERVICE_IDS: [&str; 2] = ["/run/app", "/run/vip"];
const STANDALONE_SERVICE_ID: &str = "/run/cron";
const STANDALONE_SERVICE_CONFIG_PATH: &str = "/etc/cron.conf";
const STANDALONE_SERVICE_TEMPLATE: &str = "conf";
/// All names that the resources, groups and clones of these manifests can have.
const NAMES: [&str; 14] = [
    "app", "store", "vip", "shop", "market", "cron", "jobs", "extra1", "extra2", "extra3", "pg", "orders", "pgs",
    "pair",
];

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
    pub const ALL: [Self; 11] = [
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

/// The simulated manifests: the changes that commits have applied to the services of this module.
#[derive(Debug, Clone)]
pub struct SimManifests {
    replication: Replication,
    changes: Vec<ManifestChange>,
    /// The changes that were in effect before the last commit.
    previous_changes: Vec<ManifestChange>,
}

impl SimManifests {
    fn new(spec: &Spec) -> Self {
        let database = spec.files.of_resource(&"pg".into());
        let replication = database.map(|file_set| file_set.replication.clone()).unwrap_or_default();
        Self { replication, changes: Vec::new(), previous_changes: Vec::new() }
    }

    fn is_in_effect(&self, change: ManifestChange) -> bool {
        self.changes.iter().filter(|applied| **applied == change).count() % 2 == 1
    }

    /// Returns the second name if the change is in effect, and otherwise the first.
    fn choose_by_change(&self, change: ManifestChange, names: [&'static str; 2]) -> &'static str {
        names[usize::from(self.is_in_effect(change))]
    }

    /// Replaces the services of this module in a spec, and keeps all others.
    fn apply_to(&self, current_spec: &Spec) -> Spec {
        let mut spec = without_own_services(current_spec);
        spec.cluster.max_removals = 2;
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
        self.add_file_sets(&mut spec);
        spec
    }

    /// Adds the file sets: one with the database's `promoteIf` and `rejoin` commands, and one with the configuration
    /// file of the standalone service.
    fn add_file_sets(&self, spec: &mut Spec) {
        let file_sets = Arc::make_mut(&mut spec.files);
        for (name, resource) in &spec.resources {
            let service_id = resource_service_id(name, resource);
            if *service_id == *DATABASE_SERVICE_ID {
                file_sets.sets.extend(self.database_file_set().map(|file_set| (name.into(), file_set)));
            } else if *service_id == *STANDALONE_SERVICE_ID {
                file_sets.templates.insert(STANDALONE_SERVICE_TEMPLATE.into(), format!("pid=/run/{name}.pid\n"));
                let source = FileSource { template: STANDALONE_SERVICE_TEMPLATE.into(), ..FileSource::default() };
                let files = [(STANDALONE_SERVICE_CONFIG_PATH.into(), source)].into();
                let parts = vec![FileSetPart { files, ..FileSetPart::default() }];
                let service = Some(name.clone());
                let file_set = FileSet { parts, service, on_change: OnChange::Ignore, ..FileSet::default() };
                file_sets.sets.insert(FileSetId::Files(format!("{name}-conf")), file_set);
            }
        }
        crate::files::refresh_file_sets(spec);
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
        spec.locations.extend([
            ("nodes".into(), location_on(clone_name, &["n1", "n2", "n3"][..replica_count])),
            ("role".into(), promoted_location),
            ("first".into(), preferred_primary),
        ]);
    }
}

fn without_own_services(spec: &Spec) -> Spec {
    let is_foreign = |name: &ResourceId| !NAMES.contains(&name.as_str());
    let mut spec = spec.clone();
    spec.resources.retain(|name, _| is_foreign(name));
    spec.groups.retain(|name, _| is_foreign(name));
    spec.clones.retain(|name, _| is_foreign(name));
    spec.locations.retain(|_, location| is_foreign(&location.resource));
    let file_sets = Arc::make_mut(&mut spec.files);
    file_sets.sets.retain(|id, file_set| id.resource().or(file_set.service.as_ref()).is_none_or(is_foreign));
    file_sets.templates.remove(STANDALONE_SERVICE_TEMPLATE);
    spec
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

/// Adds the services of this module. With `position`, the database gets a third replica if there is a node for it.
pub fn with_replication(spec: &Spec, replication: Replication) -> Spec {
    SimManifests { replication, ..SimManifests::new(spec) }.apply_to(spec)
}

/// The odd variants roll a failed commit back.
#[cfg(test)]
pub fn cluster_spec(cluster_variant: u64, host_count: usize) -> Spec {
    use std::time::Duration;
    let node_names = ["n1", "n2", "n3", "n4", "n5"];
    let mut base_spec = Spec::with_voters(&node_names[..host_count]);
    super::schedule::shorten_fencing(&mut base_spec);
    base_spec.cluster.fencing.max_fences = 10;
    if cluster_variant % 2 == 1 {
        let confirmation_deadline = Duration::from_secs(2 + cluster_variant / 2);
        let stable_period = Duration::from_secs(1);
        base_spec.cluster.confirmation = Some(CommitConfirmation {
            deadline: confirmation_deadline,
            healthy_duration: stable_period,
            by: ConfirmedBy::Health,
        });
    }
    with_replication(&base_spec, Replication::default())
}

pub fn random_commit(rng: &mut Rng) -> Fault {
    Fault::Commit((0..rng.range(1, 4)).map(|_| *rng.pick(&ManifestChange::ALL)).collect())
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
        let spec = next_manifests.apply_to(&self.spec);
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
        let first_spec = SimManifests::new(&self.spec).apply_to(&self.spec);
        let resource = first_spec.resources.get(name).or(self.spec.resources.get(name))?;
        Some(resource_service_id(name, resource))
    }
}
