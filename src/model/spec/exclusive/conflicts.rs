//! Finds the resources that could use one [`ExclusiveObject`] at the same time.

use super::mount::canonical_device_name;
use super::{ExclusiveObject, ocf_name};
use crate::spec::guest::DiskLocation;
use crate::{Colocation, NodeId, Resource, ResourceId, Role, Spec, Strength, TargetRole};
use std::collections::{BTreeMap, BTreeSet};

/// Parts of the paths of devices that are the same disk on every node. multipath names a LUN by its WWID.
const SHARED_DEVICE_MARKERS: [&str; 8] =
    ["/by-id/", "/by-uuid/", "/by-path/ip-", "-fc-0x", "/dev/mapper/mpath", "/dev/mapper/36", "/dev/drbd", "/dev/rbd"];

/// Two resources that can use one object at the same time. `second` is declared later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict<'a> {
    pub first: &'a ResourceId,
    pub second: &'a ResourceId,
    pub object: ExclusiveObject,
}

impl Spec {
    /// Has one entry for each resource that conflicts with an earlier one.
    pub fn conflicts(&self) -> Vec<Conflict<'_>> {
        let mut resources = Vec::from_iter(&self.resources);
        resources.retain(|(_, resource)| resource.target_role != TargetRole::Stopped);
        resources.sort_by_key(|(_, resource)| resource.rank);
        let mut users: BTreeMap<ExclusiveObject, Vec<&ResourceId>> = BTreeMap::new();
        let mut conflicts = Vec::new();
        for (second, resource) in resources {
            for object in self.exclusive_objects(resource).into_iter().chain(self.devices_of_guest(second)) {
                let earlier_users = users.entry(object.clone()).or_default();
                if let Some(first) = earlier_users.iter().find(|first| self.can_conflict(first, second, &object)) {
                    conflicts.push(Conflict { first, second, object });
                }
                earlier_users.push(second);
            }
        }
        conflicts
    }

    /// The cloned resources that would mount one local file system on several nodes.
    pub fn cloned_exclusive_mounts(&self) -> Vec<&ResourceId> {
        let mut names = Vec::new();
        for (name, clone) in self.clones_by_resource() {
            if self.resources.get(name).is_some_and(is_destroyed_by_cloning)
                && clone.max.is_none_or(|max| max > 1)
                && self.nodes_without_ban(name).len() > 1
            {
                names.push(name);
            }
        }
        names
    }

    /// Whether a resource must not run on this node, and uses an object that `other` uses too.
    pub fn is_idle_copy_of(&self, name: &ResourceId, node: &NodeId, other: &Resource) -> bool {
        let Some(resource) = self.resources.get(name).filter(|resource| resource.agent == other.agent) else {
            return false;
        };
        let objects = self.exclusive_objects(resource);
        self.exclusive_objects(other).iter().any(|object| objects.contains(object))
            && (self.needs_stopped_resource(name) || !self.nodes_without_ban(name).contains(node))
    }

    /// The nodes from which no Location bans this resource for good.
    pub fn nodes_without_ban(&self, resource: &ResourceId) -> BTreeSet<&NodeId> {
        let mut nodes: BTreeSet<&NodeId> = self.resource_nodes().collect();
        for location in self.locations.values().filter(|location| location.role.is_none()) {
            if self.primitives_of(&location.resource).contains(&resource) {
                nodes.retain(|name| !location.bans_node(name, &self.nodes[*name]));
            }
        }
        nodes
    }

    fn devices_of_guest(&self, name: &ResourceId) -> Vec<ExclusiveObject> {
        let mut devices = Vec::new();
        for disk in self.guests.all.get(name).into_iter().flat_map(|guest| guest.disks.values()) {
            if let DiskLocation::Device(path) = &disk.location {
                devices.push(ExclusiveObject::BlockDevice(canonical_device_name(path)));
            }
        }
        devices
    }

    fn can_conflict(&self, first: &ResourceId, second: &ResourceId, object: &ExclusiveObject) -> bool {
        if self.needs_stopped_resource(first) || self.needs_stopped_resource(second) {
            return false;
        }
        if object.is_per_node() {
            return self.may_share_node(first, second);
        }
        let resources = [&self.resources[first], &self.resources[second]];
        // One kernel may mount or export a device twice, for example for two subvolumes.
        let is_same_use = matches!(object, ExclusiveObject::BlockDevice(_))
            && resources[0].agent == resources[1].agent
            && !resources[0].agent.is_built_in();
        !(is_same_use && (self.always_share_node(first, second) || resources.into_iter().all(never_writes)))
    }

    pub fn may_share_node(&self, first: &ResourceId, second: &ResourceId) -> bool {
        let avoids = |resource: &ResourceId, other: &ResourceId| {
            self.node_colocations_of(resource, Strength::Forbidden).iter().any(|colocation| {
                colocation.with.role.is_none() && self.primitives_of(&colocation.with.resource).contains(&other)
            })
        };
        !self.nodes_without_ban(first).is_disjoint(&self.nodes_without_ban(second))
            && !avoids(first, second)
            && !avoids(second, first)
    }

    fn always_share_node(&self, first: &ResourceId, second: &ResourceId) -> bool {
        for (partner, role) in &self.required_partners(first) & &self.required_partners(second) {
            let is_on_one_node = self.clone_of(partner).is_none_or(|(_, clone)| {
                role == Some(Role::Promoted) && clone.promotable.is_some_and(|promotable| promotable.max == 1)
            });
            if is_on_one_node || partner == first || partner == second {
                return true;
            }
        }
        self.nodes_without_ban(first).union(&self.nodes_without_ban(second)).count() <= 1
    }

    fn needs_stopped_resource(&self, resource: &ResourceId) -> bool {
        let mut partners =
            self.required_partners(resource).into_iter().filter_map(|(name, _)| self.resources.get(name));
        partners.any(|partner| partner.target_role == TargetRole::Stopped)
    }

    /// This resource, and all that must run on its node, each with the role that it needs there.
    fn required_partners<'a>(&'a self, resource: &'a ResourceId) -> BTreeSet<(&'a ResourceId, Option<Role>)> {
        let mut partners = BTreeSet::new();
        let mut unvisited = vec![(resource, None)];
        while let Some((name, role)) = unvisited.pop() {
            if !partners.insert((name, role)) {
                continue;
            }
            if let Some(group) = self.group_of(name) {
                let previous_member = self.groups[group].members.iter().take_while(|member| *member != name).last();
                unvisited.extend(previous_member.map(|member| (member, None)));
            }
            for Colocation { with, .. } in self.node_colocations_of(name, Strength::Required) {
                unvisited.extend(self.primitives_of(&with.resource).into_iter().map(|member| (member, with.role)));
            }
        }
        partners
    }

    /// The colocations that bind this resource in every role, and to a node instead of a rack or the like.
    fn node_colocations_of(&self, resource: &ResourceId, strength: Strength) -> Vec<&Colocation> {
        let colocations = self.colocations.values().filter(|colocation| {
            colocation.strength == strength
                && colocation.node_label.is_none()
                && colocation.resource.role.is_none_or(|role| role == Role::Started)
                && self.primitives_of(&colocation.resource.resource).contains(&resource)
        });
        colocations.collect()
    }
}

/// With `force_clones`, an admin says that each node has its own disk under that path.
fn is_destroyed_by_cloning(resource: &Resource) -> bool {
    let Some(mount) = resource.exclusive_mount() else { return ocf_name(&resource.agent) == "ZFS" };
    let is_forced = resource.params.get("force_clones").is_some_and(|value| is_ocf_true(value));
    let is_shared = SHARED_DEVICE_MARKERS.iter().any(|marker| mount.device.contains(marker));
    (is_shared || !is_forced) && !never_writes(resource)
}

/// A read-only mount still replays the journal, unless an option forbids that.
fn never_writes(resource: &Resource) -> bool {
    let has_no_journal = matches!(resource.file_system_type(), Some("ext2" | "vfat" | "udf"));
    let skips_journal = ["noload", "norecovery", "nologreplay", "rescue=nologreplay"]
        .iter()
        .any(|option| resource.has_mount_option(option));
    resource.has_mount_option("ro") && (has_no_journal || skips_journal)
}

fn is_ocf_true(value: &str) -> bool {
    matches!(value.to_ascii_lowercase().as_str(), "yes" | "true" | "1" | "on")
}
