//! The one table of what can happen in a schedule: faults, and what an operator does.

use super::draw::Draw;
use super::traits::{ServiceKind, Timeouts};
use super::{pairs, scenarios, services};
use crate::availability::lasting_faults_of;
use crate::clients::HICCUP_MS;
use crate::crossing::steps::{self, Step};
use crate::faults::Fault;
use crate::operator::{ManifestEdit, Request};
use crate::world::agents::SimulatedBehavior;
use hafen_model::ActionKind;
use hafen_state::{Feature, OverrideKind, OverrideScope};

/// Longer than any recovery may take, and than a pair waits for a leader.
const LASTING_FAULT_MS: u64 = 90_000;
const MAX_PAUSE_OF_OPERATOR_MS: u64 = 6_000;
/// The cluster has recovered from a hiccup by then. Two in a row would be a longer fault.
const HICCUP_DISTANCE_MS: u64 = 12_000;

pub(super) struct Row {
    pub family: Family,
    pub weight: u64,
    pub needs: &'static [Need],
    pub draw: fn(&mut Draw<'_>),
}

/// Rows that are likely to meet. A family decides only how often its rows are drawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    General,
    /// The manual states a recovery time for each of these, so the clients have few excuses.
    Lasting,
    Commits,
    Disks,
    Files,
    Updates,
    Leases,
    Ties,
}

impl Family {
    /// How often each family is the favorite of a schedule whose cluster has what the family needs.
    pub fn weights(timeouts: Timeouts) -> [(u64, Self); 8] {
        let lasting_weight = if timeouts == Timeouts::Default { 16 } else { 1 };
        [
            (8, Self::General),
            (lasting_weight, Self::Lasting),
            (16, Self::Commits),
            (16, Self::Disks),
            (10, Self::Files),
            (10, Self::Updates),
            (10, Self::Leases),
            (16, Self::Ties),
        ]
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Service(ServiceKind),
    /// With `promoteIf` or with `sync`.
    Database,
    /// A guest or a volume.
    Disk,
    /// The fault lets a node run on that counts as off. That destroys a disk whatever hafen does.
    NoDisk,
    /// A resource that is no guest and no volume.
    Agent,
    Migratable,
    Watchdogs,
    LevelWithTwoDevices,
    Pair,
    SharedDisk,
    SpareWitness,
    /// All nodes have joined with an old version. A first member with a newer one would keep the others out.
    OldVersion,
    /// The short lease of a watchdog leaves no room for slow disks or links.
    DefaultTimeouts,
    NoLastingFault,
    /// Some checks apply only to the only fault of a settled cluster. The schedule ends after this row.
    NoOtherFault,
}

const fn row(family: Family, weight: u64, needs: &'static [Need], draw: fn(&mut Draw<'_>)) -> Row {
    Row { family, weight, needs, draw }
}

const PLAIN: Need = Need::Service(ServiceKind::Plain);
const FILES: Need = Need::Service(ServiceKind::ConfigFiles);
const UPDATES: Need = Need::Service(ServiceKind::RollingUpdates);
const STATELESS: Need = Need::Service(ServiceKind::Stateless);

#[rustfmt::skip]
pub(super) const ROWS: &[Row] = {
    use Family::*;
    use Fault::*;
    use Need::*;
    &[
    // Machines and daemons.
    row(General, 8, &[], |d| d.add_for(1_000, 9_000, |host, duration_ms| PowerCut { host, duration_ms })),
    row(General, 2, &[], |d| d.add_for(1_000, 4_000, |_, duration_ms| AllPowerCut { duration_ms })),
    row(General, 4, &[], |d| d.add_for(100, 3_000, |host, duration_ms| DaemonKilled { host, duration_ms })),
    row(General, 2, &[], |d| d.add(DaemonRestart { host: d.host })),
    row(General, 4, &[], |d| d.add_for(200, 7_000, |host, duration_ms| MachinePaused { host, duration_ms })),
    row(General, 2, &[], |d| d.add_for(200, 5_000, |host, duration_ms| DaemonStalled { host, duration_ms })),
    row(General, 2, &[], |d| d.add_for(100, 3_000, |host, duration_ms| DiskStalls { host, duration_ms })),
    row(General, 2, &[], old_disk),
    row(General, 2, &[], clock_jump),
    row(General, 4, &[OldVersion], |d| d.add(Upgrade { host: d.host })),
    row(General, 1, &[OldVersion], upgrade_of_all),
    // The network and the log.
    row(General, 4, &[], |d| d.add_for_a_while(|host, duration_ms| Isolated { host, duration_ms })),
    row(General, 2, &[], |d| d.add_for_a_while(|host, duration_ms| InboundBlocked { host, duration_ms })),
    row(General, 2, &[], |d| d.add_for_a_while(|host, duration_ms| TcpBlocked { host, duration_ms })),
    row(General, 2, &[NoOtherFault], closed_port),
    row(General, 4, &[], link_cut),
    row(General, 2, &[], partition),
    row(General, 2, &[], packet_loss),
    row(General, 2, &[], slow_links),
    row(General, 2, &[], |d| d.add(LeaderStepsDown)),
    row(General, 2, &[], lost_replies),
    row(General, 2, &[], |d| d.add_for_a_while(|host, duration_ms| BecomesLearner { host, duration_ms })),
    // Agents and devices.
    row(General, 4, &[Agent], crash),
    row(General, 6, &[Agent], agent_fault),
    row(General, 4, &[], unavailable_agents),
    row(General, 4, &[], device_fault),
    // Operators.
    row(General, 2, &[Agent], start_by_hand),
    row(General, 2, &[Migratable], move_by_hand),
    row(General, 2, &[Agent], parameter_change),
    row(General, 1, &[PLAIN], removal_and_revert),
    row(General, 1, &[PLAIN], |d| d.add(push(ManifestEdit::Rename("web")))),
    row(General, 1, &[PLAIN], |d| d.add_for(500, 6_000, |_, duration_ms| CloneConversionPushed { duration_ms })),
    row(General, 1, &[], |d| d.add(HigherCloneMaxPushed)),
    row(General, 2, &[], drain),
    row(General, 2, &[], move_resource),
    row(General, 2, &[], short_override),
    row(General, 1, &[], |d| d.add(Cleanup)),
    row(General, 1, &[], |d| d.add(FenceRequested { host: d.host })),
    row(General, 2, &[], |d| d.add(LeaveRequested { host: d.host })),
    // Combinations that single faults would rarely produce.
    row(General, 3, &[Migratable], scenarios::failing_migration),
    row(General, 1, &[Migratable], scenarios::fault_after_move_by_hand),
    row(General, 1, &[], scenarios::late_report_of_claim),
    row(General, 1, &[Agent], scenarios::crash_before_slow_stop),
    row(General, 1, &[Agent], scenarios::hanging_stop_while_cut_off),
    row(General, 1, &[Agent], scenarios::daemon_killed_during_start),
    row(General, 1, &[Agent], scenarios::start_by_hand_without_daemon),
    row(General, 1, &[LevelWithTwoDevices], scenarios::half_of_a_fencing_level),
    row(General, 2, &[NoDisk], scenarios::device_reports_off_falsely),
    row(General, 1, &[NoDisk], scenarios::snapshot_restored_after_drain),
    row(General, 1, &[NoDisk], |d| d.add_for(4_000, 12_000, |host, duration_ms| Recover { host, duration_ms })),
    row(General, 6, &[Watchdogs], scenarios::slow_links_then_isolation),
    row(General, 2, &[Watchdogs], scenarios::isolation_in_maintenance),

    row(Lasting, 6, &[NoLastingFault], lasting_fault),
    row(Lasting, 1, &[NoLastingFault, DefaultTimeouts], lasting_slowness),
    row(Lasting, 3, &[NoLastingFault], hiccup),
    row(Lasting, 1, &[Agent], crash),
    row(Lasting, 1, &[Agent], crash_with_broken_agent),
    row(Lasting, 2, &[], |d| act(d, &steps::node_actions(d.traits.node_count - 1))),
    row(Lasting, 2, &[PLAIN], |d| act(d, &steps::service_actions())),
    row(Lasting, 2, &[PLAIN], |d| act(d, &steps::commits())),

    row(Commits, 4, &[Database], services::loss_of_primary),
    row(Commits, 2, &[Database], services::commit),
    row(Commits, 6, &[Database], services::commit_under_override),
    row(Commits, 2, &[Database], services::commit_taken_back),
    row(Commits, 2, &[Database], services::bad_commit),
    row(Commits, 2, &[Database], services::broken_agents),
    row(Commits, 10, &[Service(ServiceKind::SyncDatabase)], services::replication_fault),

    row(Disks, 16, &[Disk], services::faults_during_move_of_disk),
    row(Disks, 3, &[Disk], services::loss_of_newer_copy),
    row(Disks, 1, &[Service(ServiceKind::Guest)], |d| act(d, &steps::guest_actions())),

    row(Files, 10, &[FILES], services::crash_while_writing),
    // A later change or restart would repair what such a crash has left.
    row(Files, 30, &[FILES, NoOtherFault], services::crash_while_writing),
    row(Files, 6, &[FILES], services::template_change),
    row(Files, 2, &[FILES], |d| d.add_for(500, 9_000, |host, duration_ms| DiskFull { host, duration_ms })),
    row(Files, 2, &[FILES], services::move_with_files),
    row(Files, 1, &[FILES], services::two_failovers),

    row(Updates, 12, &[UPDATES], services::disturbed_update),
    row(Updates, 2, &[UPDATES], services::rolling_restart),
    row(Updates, 2, &[UPDATES], services::maintenance),

    row(Leases, 12, &[STATELESS], services::silence),
    row(Leases, 3, &[STATELESS], services::heartbeats_return_before_log),
    row(Leases, 2, &[STATELESS], services::stateless_change),
    row(Leases, 2, &[STATELESS], |d| d.add(DaemonRestart { host: d.host })),

    row(Ties, 12, &[Pair], pairs::tie),
    row(Ties, 12, &[SharedDisk], pairs::tie_with_disk_fault),
    row(Ties, 12, &[SpareWitness], pairs::fault_while_witness_comes_or_goes),
    row(Ties, 6, &[Pair, NoOtherFault], pairs::fault_with_known_outcome),
    row(Ties, 4, &[SharedDisk, NoOtherFault], pairs::link_cut_with_disk_outage),
    row(Ties, 3, &[SharedDisk, NoOtherFault], pairs::link_cut_with_copy_of_disk),
    ]
};

fn old_disk(d: &mut Draw<'_>) {
    let lost_entry_count = d.rng.range(1, 60) as usize;
    d.add_for(1_000, 4_000, |host, duration_ms| Fault::OldDisk { host, lost_entry_count, duration_ms });
}

fn clock_jump(d: &mut Draw<'_>) {
    let jump_ms = d.ms(0, 14_400_000) as i64 - 7_200_000;
    d.add(Fault::ClockJumps { host: d.host, jump_ms });
}

fn upgrade_of_all(d: &mut Draw<'_>) {
    for host in 0..d.spec.nodes.len() {
        d.add(Fault::Upgrade { host });
        d.at_ms += d.ms(200, 3_000);
    }
}

fn closed_port(d: &mut Draw<'_>) {
    d.add_for(40_000, 60_000, |host, duration_ms| Fault::TcpBlocked { host, duration_ms });
}

fn link_cut(d: &mut Draw<'_>) {
    let other_host = d.any_host();
    let cuts_both_directions = d.rng.one_in(2);
    d.add_for_a_while(|host, duration_ms| Fault::LinkCut { host, other_host, cuts_both_directions, duration_ms });
}

fn partition(d: &mut Draw<'_>) {
    let first_side_host_mask = d.rng.next_u64();
    d.add_for_a_while(|_, duration_ms| Fault::Partition { first_side_host_mask, duration_ms });
}

fn packet_loss(d: &mut Draw<'_>) {
    let percent = d.rng.range(5, 60);
    d.add_for_a_while(|_, duration_ms| Fault::PacketLoss { percent, duration_ms });
}

fn slow_links(d: &mut Draw<'_>) {
    let extra_delay_ms = d.ms(20, 600);
    d.add_for_a_while(|host, duration_ms| Fault::SlowLinks { host, extra_delay_ms, duration_ms });
}

fn lost_replies(d: &mut Draw<'_>) {
    let count = d.rng.range(1, 6) as u32;
    d.add(Fault::LostReplies { count });
}

fn crash(d: &mut Draw<'_>) {
    let resource = d.agent_resource();
    d.add(Fault::ServiceDies { resource });
}

fn crash_with_broken_agent(d: &mut Draw<'_>) {
    let resource = d.agent_resource();
    d.add(Fault::BrokenAgent { resource: resource.clone(), fails_all_actions: false, duration_ms: 30_000 });
    d.add(Fault::ServiceDies { resource });
}

fn agent_fault(d: &mut Draw<'_>) {
    use ActionKind::*;
    use SimulatedBehavior::*;
    let kind = if d.rng.one_in(3) {
        *d.rng.pick(&[Promote, Demote, Notify, Reload, MigrateTo, MigrateFrom])
    } else {
        *d.rng.pick(&[Start, Stop, Monitor, Probe])
    };
    let behavior = match kind {
        Probe if d.rng.one_in(6) => NotInstalled,
        Start if d.rng.one_in(3) => TakesEffectLate,
        _ => *d.rng.pick(&[Fails, Hangs, ReportsFalsely, Slow]),
    };
    let resource = d.agent_resource();
    d.add_agent_fault(d.host, &resource, kind, behavior);
}

fn unavailable_agents(d: &mut Draw<'_>) {
    let host_mask = if d.rng.one_in(2) { 1 << d.host } else { d.rng.range(0, 1 << d.traits.node_count) };
    d.add_for_a_while(|_, duration_ms| Fault::AgentsUnavailable { host_mask, duration_ms });
}

fn device_fault(d: &mut Draw<'_>) {
    use SimulatedBehavior::*;
    let behavior = *d.rng.pick(&[Fails, Hangs, TakesEffectLate, PartlyWorks]);
    d.add_for(2_000, 12_000, |host, duration_ms| Fault::DeviceMisbehaves { host, behavior, duration_ms });
}

fn start_by_hand(d: &mut Draw<'_>) {
    let resource = d.agent_resource();
    d.add(Fault::StartedByHand { host: d.host, resource });
}

fn move_by_hand(d: &mut Draw<'_>) {
    let resource = d.migratable_resource();
    d.add(Fault::MovedByHand { host: d.host, resource });
}

fn parameter_change(d: &mut Draw<'_>) {
    let resource = d.agent_resource();
    d.add(Fault::ParameterChangePushed { resource });
}

fn push(edit: ManifestEdit) -> Fault {
    Fault::Request(Request::Push(edit))
}

fn removal_and_revert(d: &mut Draw<'_>) {
    d.add(push(ManifestEdit::RemoveService("web")));
    d.add_between(100, 6_000, push(ManifestEdit::Revert));
}

fn drain(d: &mut Draw<'_>) {
    let duration_ms = d.ms(1_000, 9_000);
    d.add_override(OverrideScope::Node(d.node(d.host)), OverrideKind::Drain, duration_ms);
}

fn move_resource(d: &mut Draw<'_>) {
    let resource = d.resource();
    d.add(Fault::Move { resource, host: d.host });
}

fn short_override(d: &mut Draw<'_>) {
    let resource = OverrideScope::Resource(d.resource());
    let node = d.node(d.host);
    let duration_ms = d.ms(500, 6_000);
    match d.rng.range(0, 7) {
        0 => d.add_override(resource, OverrideKind::Maintenance, duration_ms),
        1 => d.add_override(resource, OverrideKind::Ban { node }, duration_ms),
        2 => d.add_override(resource, OverrideKind::Stop, duration_ms),
        3 => d.add_override(OverrideScope::Cluster, OverrideKind::Suspend, duration_ms),
        4 if d.traits.has_watchdogs() => d.add_override(OverrideScope::Node(node), OverrideKind::Disarm, duration_ms),
        _ => d.add_override(OverrideScope::Cluster, OverrideKind::Maintenance, duration_ms),
    }
}

/// The later rows of the schedule happen beside it.
fn lasting_fault(d: &mut Draw<'_>) {
    let mut faults = Vec::from_iter(lasting_faults_of(d.spec, d.host, LASTING_FAULT_MS).into_iter().map(|(_, it)| it));
    // Below this level the log cannot store a lost link, and `hafen status` warns of that.
    if d.traits.feature_level < Feature::Observations.level() {
        faults.retain(|fault| !matches!(fault, Fault::CablePulled { .. }));
    }
    d.add_one_of(&faults);
    d.has_lasting_fault = true;
}

fn lasting_slowness(d: &mut Draw<'_>) {
    let duration_ms = LASTING_FAULT_MS;
    d.add_one_of(&[
        Fault::SlowDisks { write_ms: 1_000, duration_ms },
        Fault::SlowLinks { host: d.host, extra_delay_ms: 150, duration_ms },
    ]);
}

fn hiccup(d: &mut Draw<'_>) {
    let host = d.host;
    let duration_ms = HICCUP_MS;
    if d.rng.one_in(7) {
        for host in 0..d.traits.node_count {
            d.add(Fault::Isolated { host, duration_ms });
        }
    } else {
        d.add_one_of(&[
            Fault::DaemonStalled { host, duration_ms },
            Fault::Isolated { host, duration_ms },
            Fault::DaemonRestart { host },
            Fault::DaemonKilled { host, duration_ms: 500 },
            Fault::DiskStalls { host, duration_ms },
            Fault::LeaderStepsDown,
        ]);
    }
    d.at_ms += HICCUP_DISTANCE_MS;
}

/// The operator does one of the actions of the crossing. It is refused if the cluster lacks its service.
fn act(d: &mut Draw<'_>, actions: &[Step]) {
    for part in &d.rng.pick(actions).parts {
        d.add(part.clone());
        d.at_ms += d.ms(200, MAX_PAUSE_OF_OPERATOR_MS);
    }
}
