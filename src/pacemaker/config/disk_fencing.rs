//! Translates fencing that cuts no power. sbd becomes a watchdog. `fence_scsi` and `fence_mpath` become a watchdog too,
//! which ends a lost node, and a reservation, which keeps it from the disks.

use super::nvpairs::NvPairs;
use super::resources::{CibPrimitive, CibResources};
use crate::omissions::OmissionCollector;
use crate::values::parse_duration_ms;
use crate::xml::XmlElement;
use hafen_model::spec::exclusive::{GUEST_AGENTS, block_device_path};
use hafen_model::spec::storage::reservation::{RESERVATION_AGENT, split_devices};
use hafen_model::watchdog::WATCHDOG_AGENT;
use hafen_model::{
    AgentRef, Colocation, DeviceId, FencingDevice, Order, OrderAction, OrderEnd, QuorumLoss, Resource, ResourceId, Spec,
};
use std::collections::{BTreeMap, BTreeSet};

const SBD_AGENTS: [&str; 3] = ["fence_sbd", "external/sbd", WATCHDOG_SELECTION_AGENT];
/// Its device says which nodes have watchdog fencing. Without one, all have.
const WATCHDOG_SELECTION_AGENT: &str = "fence_watchdog";
const SCSI_AGENTS: [&str; 2] = ["fence_scsi", "fence_mpath"];
/// The agents that use shared disks without naming them.
const VOLUME_MANAGERS: [&str; 5] = ["LVM", "LVM-activate", "Raid1", "ZFS", "mdraid"];

const WATCHDOG_MESSAGE: &str = "the last fencing level is each node's watchdog: disable sbd or any other program that \
    holds it; a node without a quorum stops all its services, and softdog in a virtual machine does not count";

pub(crate) fn becomes_watchdog(agent_type: &str) -> bool {
    SBD_AGENTS.contains(&agent_type) || SCSI_AGENTS.contains(&agent_type)
}

pub(crate) fn convert_to_watchdog(
    spec: &mut Spec,
    options: &NvPairs<'_>,
    configuration: XmlElement<'_>,
    omissions: &mut OmissionCollector,
) {
    let is_replaced = |device: &FencingDevice| {
        device.is_watchdog() || becomes_watchdog(device.agent.trim_start_matches(FencingDevice::STONITH_PREFIX))
    };
    let replaced: Vec<DeviceId> =
        spec.devices.iter().filter(|(_, device)| is_replaced(device)).map(|(name, _)| name.clone()).collect();
    let fences_all_nodes =
        has_watchdog_timeout(options) && spec.devices.values().all(|device| device.agent != WATCHDOG_SELECTION_AGENT);
    if replaced.is_empty() && !fences_all_nodes {
        return;
    }
    options.consume(&["have-watchdog"]);
    spec.devices.retain(|name, _| !replaced.contains(name));
    let name = replaced
        .first()
        .cloned()
        .unwrap_or_else(|| unused_name(WATCHDOG_AGENT, |name| spec.devices.contains_key(name)).into());
    spec.devices.insert(name.clone(), FencingDevice::new(WATCHDOG_AGENT));
    for node in spec.nodes.values_mut() {
        let gets_watchdog = fences_all_nodes || node.fencing.iter().flatten().any(|device| replaced.contains(device));
        // The rest of such a level may be too little to prove that a node is off.
        node.fencing.retain(|level| !level.iter().any(|device| replaced.contains(device)));
        if gets_watchdog {
            node.fencing.push(vec![name.clone()]);
        }
    }
    let policies = spec.resources.values_mut().map(|resource| &mut resource.quorum_loss);
    for policy in policies.chain([&mut spec.cluster.quorum_loss]).filter(|policy| **policy != QuorumLoss::Fence) {
        *policy = QuorumLoss::Stop;
    }
    omissions.add_plan_changing_omission(configuration, WATCHDOG_MESSAGE);
}

/// With a negative timeout, Pacemaker derives it from that of sbd. Only a cluster that has run has `have-watchdog`.
fn has_watchdog_timeout(options: &NvPairs<'_>) -> bool {
    let Some(timeout) = options.get(&["fencing-watchdog-timeout", "stonith-watchdog-timeout"]) else { return false };
    parse_duration_ms(timeout.trim_start_matches('-')).is_some_and(|ms| ms > 0)
        && options.bool_or(&["have-watchdog"], true)
}

fn unused_name(wanted: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let mut name = wanted.to_owned();
    while is_taken(&name) {
        name.push('_');
    }
    name
}

/// Puts a reservation before each service that is the only user of a fenced disk.
pub(crate) fn add_reservations(spec: &mut Spec, cib_resources: &CibResources<'_>, omissions: &mut OmissionCollector) {
    let primitives = cib_resources.primitives.values().chain(cib_resources.fence_devices.values());
    let fence_devices =
        primitives.filter(|primitive| primitive.is_fence_device() && SCSI_AGENTS.contains(&primitive.agent_type));
    let mut disks_by_service: BTreeMap<ResourceId, (XmlElement<'_>, BTreeSet<String>)> = BTreeMap::new();
    for CibPrimitive { element, params, .. } in fence_devices {
        let disks = split_devices(params.get(&["devices"]).unwrap_or_default());
        let mut has_unreserved_disk = disks.is_empty();
        for disk in disks {
            match only_user_of(spec, &disk) {
                Some(service) => {
                    _ = disks_by_service.entry(service).or_insert((*element, BTreeSet::new())).1.insert(disk)
                }
                None => has_unreserved_disk = true,
            }
        }
        if has_unreserved_disk {
            let message = format!(
                "not all of its disks are known to have exactly one user: put an `{RESERVATION_AGENT}` before \
                 each service that has disks of its own"
            );
            omissions.add_plan_changing_omission(*element, message);
        }
    }
    for (service, (element, disks)) in disks_by_service {
        let name = add_reservation(spec, &service, disks);
        let message = format!(
            "`{name}` reserves its disks for `{service}`: check that they are the whole disks with its data, and give \
             multipath `reservation_key file`; once Pacemaker has stopped, run `hafen disk adopt {name}`"
        );
        omissions.add_plan_changing_omission(element, message);
    }
}

/// The group or resource that has this disk to itself. None if that is uncertain, or if it is cloned.
fn only_user_of(spec: &Spec, disk: &str) -> Option<ResourceId> {
    let mut whole_disk_users = BTreeSet::new();
    let mut possible_users = BTreeSet::new();
    let mut is_use_likely = false;
    for (name, resource) in &spec.resources {
        let service = spec.group_of(name).unwrap_or(name);
        let AgentRef::Ocf { name: agent, .. } = &resource.agent else { continue };
        if resource.params.values().any(|value| value == disk) {
            whole_disk_users.insert(service);
        }
        let is_likely_user = VOLUME_MANAGERS.contains(&agent.as_str())
            || resource.params.values().any(|value| value.starts_with(&format!("{disk}-part")));
        let has_disk = resource.params.values().any(|value| block_device_path(value).is_some());
        if is_likely_user || has_disk || GUEST_AGENTS.contains(&agent.as_str()) {
            possible_users.insert(service);
        }
        is_use_likely |= is_likely_user;
    }
    let mut users = if whole_disk_users.is_empty() && is_use_likely { possible_users } else { whole_disk_users };
    let user = users.pop_first()?;
    (users.is_empty() && spec.clone_of(user).is_none()).then(|| user.clone())
}

fn add_reservation(spec: &mut Spec, service: &ResourceId, disks: BTreeSet<String>) -> String {
    let name = unused_name(&format!("{service}-reservation"), |name| spec.resources.contains_key(name));
    let mut resource = Resource::new(RESERVATION_AGENT.parse().expect("it is an agent"));
    resource.params.insert("devices".into(), Vec::from_iter(disks).join(","));
    resource.rank = spec.resources.values().map(|other| other.rank + 1).max().unwrap_or_default();
    spec.resources.insert(name.as_str().into(), resource);
    let start_of = |resource: ResourceId| OrderEnd { resource, action: OrderAction::Start };
    spec.orders.insert(name.clone(), Order::new(start_of(name.as_str().into()), start_of(service.clone())));
    spec.colocations.insert(name.clone(), Colocation::new(name.as_str(), service.clone()));
    name
}
