//! The rows that need a certain kind of service: a database, a disk, config files, updates, or a stateless service.

use super::draw::Draw;
use super::pairs::link_cut;
use super::traits::ServiceKind;
use crate::commits::{ManifestChange, random_commit};
use crate::faults::Fault;
use crate::guests::{GUEST_NAME, GuestFault};
use crate::world::agents::SimulatedBehavior;
use hafen_files::memory::{MARKER_THAT_FAILS_CHECK, MARKER_THAT_FAILS_SERVICE};
use hafen_model::{ActionKind, ResourceId};
use hafen_state::{OverrideKind, OverrideScope};

pub(super) fn commit(d: &mut Draw<'_>) {
    let commit = random_commit(&mut d.rng);
    d.add(commit);
}

pub(super) fn commit_under_override(d: &mut Draw<'_>) {
    let resource = OverrideScope::Resource(ResourceId::new(*d.rng.pick(&["pg", "pgs", "shop", "app", "vip", "cron"])));
    let duration_ms = d.ms(3_000, 14_000);
    match d.rng.range(0, 3) {
        0 => d.add_override(resource, OverrideKind::Maintenance, duration_ms),
        1 => d.add_override(resource, OverrideKind::Stop, duration_ms),
        _ => d.add_override(OverrideScope::Cluster, OverrideKind::Maintenance, duration_ms),
    }
    let commit = random_commit(&mut d.rng);
    d.add_between(100, 4_000, commit);
}

pub(super) fn commit_taken_back(d: &mut Draw<'_>) {
    commit(d);
    let fault = if d.rng.one_in(2) { Fault::Revert } else { Fault::Rollback };
    d.add_between(100, 4_000, fault);
}

pub(super) fn bad_commit(d: &mut Draw<'_>) {
    let duration_ms = d.ms(8_000, 14_000);
    d.add(Fault::BrokenAgent { resource: "app".into(), fails_all_actions: false, duration_ms });
    let other_change = *d.rng.pick(&ManifestChange::ALL);
    d.add_after(50, Fault::Commit(vec![ManifestChange::ChangeParameter, other_change]));
}

pub(super) fn broken_agents(d: &mut Draw<'_>) {
    let duration_ms = d.ms(4_000, 14_000);
    d.add(Fault::BrokenAgent { resource: "cron".into(), fails_all_actions: true, duration_ms });
    let resource = ResourceId::new(*d.rng.pick(&["cron", "app"]));
    d.add_between(100, 4_000, Fault::BrokenAgent { resource, fails_all_actions: true, duration_ms });
}

/// A replica first falls behind in one of several ways. Then the primary is lost, or a commit stops it.
pub(super) fn loss_of_primary(d: &mut Draw<'_>) {
    let lag_ms = d.ms(1_000, 22_000);
    let lag_duration_ms = lag_ms + d.ms(3_000, 8_000);
    match d.rng.range(0, 5) {
        0 => d.add(link_cut(lag_duration_ms)),
        1 => {
            d.add(Fault::Isolated { host: 1, duration_ms: lag_ms });
            d.add(Fault::DeviceMisbehaves { host: 1, behavior: SimulatedBehavior::Fails, duration_ms: lag_ms });
        }
        2 => {
            d.add(Fault::Commit(vec![ManifestChange::DropPromoteIf]));
            d.add_after(lag_ms, Fault::Commit(vec![ManifestChange::DropPromoteIf]));
        }
        3 => d.add(Fault::Move { resource: "pgs".into(), host: 1 }),
        _ => {}
    }
    let does_sync_check_hang = d.rng.one_in(3);
    d.add_between(0, 2_000, Fault::ReplicasLag { duration_ms: lag_duration_ms, does_sync_check_hang });
    let duration_ms = d.ms(3_000, 12_000);
    let loss = match d.rng.range(0, 6) {
        0 => Fault::Commit(vec![ManifestChange::RenameDatabase]),
        1 => Fault::PowerCutWithDevices { host: d.rng.index_below(2), duration_ms },
        2 => Fault::ServiceDies { resource: "pg".into() },
        _ => Fault::PrimaryPowerCut { duration_ms },
    };
    d.add_between(lag_ms + 50, lag_ms + 1_500, loss);
    if d.rng.one_in(2) {
        d.add_between(lag_ms + 3_000, lag_ms + 6_000, Fault::AcceptLoss);
    }
}

pub(super) fn replication_fault(d: &mut Draw<'_>) {
    let replica_count = d.spec.resource_nodes().count().min(3);
    let host = d.rng.index_below(replica_count);
    let duration_ms = d.ms(200, 5_000);
    let fault = match d.rng.range(0, 7) {
        0 => Fault::Commit(vec![ManifestChange::DropSync]),
        1 => Fault::LinkCut { host, other_host: (host + 1) % replica_count, cuts_both_directions: true, duration_ms },
        2 => Fault::PrimaryPowerCut { duration_ms },
        3 => Fault::Move { resource: "pgs".into(), host },
        4 => Fault::DiskStalls { host, duration_ms },
        _ => Fault::ReplicasLag { duration_ms, does_sync_check_hang: false },
    };
    d.add(fault);
}

fn is_disk_replicated(d: &Draw<'_>) -> bool {
    d.spec.disks().any(|(_, _, disk)| disk.location.is_drbd_pair())
}

/// A host that can reach the disk.
fn host_of_disk(d: &mut Draw<'_>) -> usize {
    if is_disk_replicated(d) { d.rng.index_below(2) } else { d.any_host() }
}

pub(super) fn faults_during_move_of_disk(d: &mut Draw<'_>) {
    let host = host_of_disk(d);
    d.add(Fault::Move { resource: GUEST_NAME.into(), host });
    for _ in 0..d.rng.range(0, 3) {
        let fault = random_disk_fault(d);
        d.add_between(0, 1_800, fault);
    }
    d.at_ms += d.ms(1_000, 7_000);
}

/// Cuts the DRBD link so that only one host stores writes, and then cuts the power of a host.
pub(super) fn loss_of_newer_copy(d: &mut Draw<'_>) {
    d.add(link_cut(9_000));
    let host = host_of_disk(d);
    d.add_between(1_000, 7_000, Fault::PowerCut { host, duration_ms: 9_000 });
}

fn random_disk_fault(d: &mut Draw<'_>) -> Fault {
    let host = host_of_disk(d);
    let duration_ms = d.ms(300, 9_000);
    match d.rng.range(0, 20) {
        0..=2 => Fault::PowerCut { host, duration_ms },
        3 => Fault::AllPowerCut { duration_ms },
        4 | 5 => Fault::DaemonKilled { host, duration_ms: duration_ms / 4 },
        6 => Fault::Isolated { host, duration_ms },
        7 | 8 => link_cut(duration_ms),
        9 => Fault::MachinePaused { host, duration_ms },
        10 => Fault::LostReplies { count: d.rng.range(1, 6) as u32 },
        11 => Fault::Override { scope: OverrideScope::Cluster, kind: OverrideKind::Maintenance, duration_ms },
        12 | 13 => Fault::Guest(GuestFault::LibvirtHangs { host, duration_ms }),
        14 | 15 => Fault::Guest(GuestFault::MigrationAckLost),
        16 => Fault::Guest(GuestFault::VirshKilled),
        17 => Fault::Guest(GuestFault::QemuCrashes),
        18 if is_disk_replicated(d) => Fault::Guest(GuestFault::DiskReplicaBreaks { host }),
        18 => Fault::Guest(GuestFault::SharedDirUnmounted { host, duration_ms: 30_000 }),
        _ => Fault::Guest(GuestFault::DiskGrows),
    }
}

pub(super) fn crash_while_writing(d: &mut Draw<'_>) {
    let file_operation_count = d.rng.range(1, 40) as u32;
    let cuts_power = d.rng.one_in(3);
    d.add(Fault::CrashWhileWriting { host: d.host, file_operation_count, cuts_power });
    d.add(Fault::TemplateChange(format!("good {}", d.at_ms)));
}

pub(super) fn template_change(d: &mut Draw<'_>) {
    d.add_one_of(&[
        Fault::TemplateChange(format!("{MARKER_THAT_FAILS_CHECK} {}", d.at_ms)),
        Fault::TemplateChange(format!("{MARKER_THAT_FAILS_SERVICE} {}", d.at_ms)),
        Fault::TemplateChange("first".into()),
    ]);
}

pub(super) fn move_with_files(d: &mut Draw<'_>) {
    let resource = ResourceId::new(*d.rng.pick(&["dir", "site"]));
    d.add(Fault::Move { resource, host: d.host });
}

/// The new primary is lost before the old one has caught up as its replica.
pub(super) fn two_failovers(d: &mut Draw<'_>) {
    d.add_for(2_000, 9_000, |_, duration_ms| Fault::PrimaryPowerCut { duration_ms });
    d.at_ms += d.ms(1_500, 5_000);
    d.add_for(2_000, 9_000, |_, duration_ms| Fault::PrimaryPowerCut { duration_ms });
}

/// A clone gets a new parameter or file, while nodes, leaders and starts fail.
pub(super) fn disturbed_update(d: &mut Draw<'_>) {
    let has_files = d.has(ServiceKind::ConfigFiles);
    let change = match d.rng.range(0, 8) {
        0 if has_files => Fault::TemplateChange(format!("{MARKER_THAT_FAILS_SERVICE} {}", d.at_ms)),
        1 | 2 if has_files => Fault::TemplateChange(format!("good {}", d.at_ms)),
        _ => Fault::ParameterChangePushed { resource: "api".into() },
    };
    d.add_after(500, change);
    for _ in 0..d.rng.range(0, 3) {
        let host = d.any_host();
        let duration_ms = d.ms(200, 6_000);
        let behavior = *d.rng.pick(&[SimulatedBehavior::Fails, SimulatedBehavior::Slow]);
        let fault = match d.rng.range(0, 6) {
            0 => Fault::LeaderStepsDown,
            1 | 2 => Fault::PowerCut { host, duration_ms },
            3 => Fault::SlowLinks { host, extra_delay_ms: d.ms(20, 600), duration_ms },
            _ => Fault::AgentMisbehaves { host, resource: "api".into(), kind: ActionKind::Start, behavior },
        };
        d.add_between(0, 2_500, fault);
    }
    d.at_ms += d.ms(0, 3_000);
}

pub(super) fn rolling_restart(d: &mut Draw<'_>) {
    let clones = d.spec.updates.keys().cloned();
    d.add_one_of(&Vec::from_iter(clones.map(|resource| Fault::RollingRestart { resource })));
}

pub(super) fn maintenance(d: &mut Draw<'_>) {
    let scope = if d.rng.one_in(4) { OverrideScope::Cluster } else { OverrideScope::Node(d.node(d.host)) };
    let duration_ms = d.ms(500, 8_000);
    d.add_override(scope, OverrideKind::Maintenance, duration_ms);
}

/// A fault that lasts about as long as a lease, or longer.
pub(super) fn silence(d: &mut Draw<'_>) {
    let host = d.host;
    let duration_ms = d.ms(3_000, 14_000);
    d.add_one_of(&[
        Fault::PowerCut { host, duration_ms },
        Fault::Isolated { host, duration_ms },
        Fault::InboundBlocked { host, duration_ms },
        Fault::TcpBlocked { host, duration_ms },
        Fault::DaemonStalled { host, duration_ms },
        Fault::DaemonKilled { host, duration_ms },
        Fault::MachinePaused { host, duration_ms },
        Fault::LinkCut { host, other_host: (host + 1) % d.traits.node_count, cuts_both_directions: true, duration_ms },
    ]);
    d.at_ms += d.ms(0, 4_000);
}

/// The node is heard again while it has not yet learned that its lease has expired.
pub(super) fn heartbeats_return_before_log(d: &mut Draw<'_>) {
    let (host, duration_ms) = (d.host, d.ms(4_500, 8_000));
    let lag_ms = d.ms(500, 6_000);
    d.add_one_of(&[Fault::Isolated { host, duration_ms }, Fault::MachinePaused { host, duration_ms }]);
    let lag = [
        Fault::TcpBlocked { host, duration_ms: duration_ms + lag_ms },
        Fault::DiskStalls { host, duration_ms: duration_ms + lag_ms },
    ];
    d.add_one_of(&lag);
}

pub(super) fn stateless_change(d: &mut Draw<'_>) {
    let resource = ResourceId::new(*d.rng.pick(&["page", "page-ip", "proxy", "front"]));
    d.add(Fault::StatelessChangePushed { resource });
}
