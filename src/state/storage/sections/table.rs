//! Lists the sections of a state and of a spec. This drives writing, reading, exporting, and the refusal of a commit
//! that the cluster cannot store yet.
//!
//! The patterns have no `..`, so a new field does not compile until it is listed here.

use super::NestedFields;
use super::contents::Contents::{self, Fields, Value};
use super::contents::{field, optional_field};
use crate::{Feature, Rollout, State};
use hafen_model::{Cluster, Spec};

pub(super) struct Row<'a> {
    pub name: &'static str,
    /// What a program needs to read the section.
    pub feature: Feature,
    pub export: Export,
    pub contents: Contents<'a>,
    /// What the refusal of a commit calls the contents.
    pub setting: Option<&'static str>,
}

/// How `hafen status --export` shows a section.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Export {
    /// No plan depends on it.
    Omitted,
    AsSection,
    /// `ExportedTarget` has fields for it.
    AsFields,
}

fn row<'a>(name: &'static str, feature: Feature, export: Export, contents: Contents<'a>) -> Row<'a> {
    Row { name, feature, export, contents, setting: None }
}

pub(super) fn state_rows<'a>(state: &'a mut State, nested_fields: &'a mut NestedFields) -> Vec<Row<'a>> {
    // With the later features, these sections have fields that an older program would drop.
    let files_feature = if state.has(Feature::ReplicaTracking) { Feature::ReplicaTracking } else { Feature::FileSets };
    let guests_feature = if state.has(Feature::DrbdPeers) {
        Feature::DrbdPeers
    } else if state.has(Feature::Volumes) {
        Feature::Volumes
    } else if state.has(Feature::ExtendedGuests) {
        Feature::ExtendedGuests
    } else {
        Feature::Guests
    };
    let notifications_feature =
        if state.has(Feature::OutageNotifications) { Feature::OutageNotifications } else { Feature::Notifications };
    let State {
        rollout,
        disk_rollbacks,
        reprobe_since,
        distrusted_devices,
        previously_distrusted,
        cluster_attributes,
        node_numbers,
        file_reports,
        primaries,
        sessions,
        disks,
        started_guests,
        guest_records,
        fenced_for_stop,
        last_disk_win,
        awaited_monitors,
        updates,
        notifications,
        token_details,
        keys,
        switchovers,
        replacements,
        adopted_reservations,
        restarts,
        fencing_latencies,
        observations,
        outgoing_primaries,
        first_positions,
        data_locations,
        excused_claims,
        earlier_probes,
        suspect_since,
        awaited_link_confirmations,
        check_reports,
        jobs,
        leases,
        probed_addresses,
        fenced_for_stop_until_ms,
        clock_set_back_ms,
        // Formats 1 and 2 store these by position. No field may be added to them.
        feature_level: _,
        generation: _,
        index: _,
        now_ms: _,
        last_epoch: _,
        target: _,
        last_good: _,
        unused_held: _,
        uploads: _,
        specs: _,
        current_definitions: _,
        definitions: _,
        admitted: _,
        tokens: _,
        nodes: _,
        assignment: _,
        claims: _,
        history: _,
        probes: _,
        attempts: _,
        last_attempt: _,
        verified_fencing_levels: _,
        overrides: _,
        last_override: _,
        leader: _,
        alarms: _,
        notices: _,
        reloads: _,
        halted: _,
        tickets: _,
        durations: _,
        outbox: _,
        // These are not stored.
        without_quorum: _,
        origin: _,
    } = state;
    let Rollout { excused_until_effective, deadline_pending, found_running, trial: _, rolled_back: _, git_tip: _ } =
        rollout;
    let NestedFields { alarm_causes, alarm_acknowledgements, spec_sections } = nested_fields;

    let evidence = vec![
        field("condemned", disk_rollbacks),
        field("distrusted", distrusted_devices),
        optional_field("asked_anew", reprobe_since),
        optional_field("once_distrusted", previously_distrusted),
    ];
    let agents = vec![field("attributes", cluster_attributes), field("node_numbers", node_numbers)];
    let alarms = vec![field("causes", alarm_causes), field("acknowledged", alarm_acknowledgements)];
    let files = vec![field("fits", file_reports), field("primaries", primaries)];
    let guests = vec![field("disks", disks), field("started", started_guests)];
    let rollout = vec![
        field("untried", excused_until_effective),
        field("deadline_pending", deadline_pending),
        field("taken_over", found_running),
    ];
    let maintenance = vec![field("awaited_monitors", awaited_monitors)];
    let fencing = vec![field("fenced_for_stop", fenced_for_stop)];
    vec![
        row("specs", Feature::Sections, Export::Omitted, Fields(vec![field("sections", spec_sections)])),
        row("evidence", Feature::DistrustedDevices, Export::AsSection, Fields(evidence)),
        row("agents", Feature::AgentAttributes, Export::Omitted, Fields(agents)),
        row("alarms", Feature::AlarmCauses, Export::Omitted, Fields(alarms)),
        row("files", files_feature, Export::AsFields, Fields(files)),
        row("sessions", Feature::Sessions, Export::Omitted, Value(sessions)),
        row("guests", guests_feature, Export::AsFields, Fields(guests)),
        row("rollout", Feature::RollbackChecks, Export::Omitted, Fields(rollout)),
        row("maintenance", Feature::MonitorsAfterMaintenance, Export::AsSection, Fields(maintenance)),
        row("fencing", Feature::FailedStopFencingLimits, Export::AsSection, Fields(fencing)),
        row("pair", Feature::Pairs, Export::Omitted, Fields(vec![field("last_disk_win", last_disk_win)])),
        row("updates", Feature::RollingUpdates, Export::AsFields, Value(updates)),
        row("tokens", Feature::NamedTokens, Export::Omitted, Value(token_details)),
        row("guest_records", Feature::ExtendedGuests, Export::Omitted, Value(guest_records)),
        row("keys", Feature::KeyPinning, Export::Omitted, Value(keys)),
        row("notifications", notifications_feature, Export::Omitted, Value(notifications)),
        row("switchovers", Feature::Switchovers, Export::AsSection, Value(switchovers)),
        row("fencing_latencies", Feature::MeasuredTurns, Export::Omitted, Value(fencing_latencies)),
        row("replacements", Feature::Replacements, Export::AsSection, Value(replacements)),
        row("restarts", Feature::Restarts, Export::Omitted, Value(restarts)),
        row("adopted_reservations", Feature::Volumes, Export::Omitted, Value(adopted_reservations)),
        row("outgoing_primaries", Feature::RecoveryNotifications, Export::Omitted, Value(outgoing_primaries)),
        row("first_positions", Feature::FirstPositions, Export::Omitted, Value(first_positions)),
        row("data_locations", Feature::DataLocations, Export::AsSection, Value(data_locations)),
        row("excused_claims", Feature::ExcusedOperations, Export::Omitted, Value(excused_claims)),
        row("earlier_probes", Feature::EarlierProbes, Export::AsSection, Value(earlier_probes)),
        row("suspect_since", Feature::EarlierProbes, Export::Omitted, Value(suspect_since)),
        row(
            "awaited_link_confirmations",
            Feature::LinkConfirmations,
            Export::AsSection,
            Value(awaited_link_confirmations),
        ),
        row("check_reports", Feature::CheckReports, Export::AsSection, Value(check_reports)),
        row("jobs", Feature::JobRuns, Export::Omitted, Value(jobs)),
        row("leases", Feature::StatelessServices, Export::AsSection, Value(leases)),
        row("probed_addresses", Feature::StatelessServices, Export::AsSection, Value(probed_addresses)),
        row("clock_set_back_ms", Feature::ClockCorrections, Export::Omitted, Value(clock_set_back_ms)),
        row("observations", Feature::Observations, Export::AsSection, Value(observations)),
        row(
            "fenced_for_stop_until_ms",
            Feature::FailedStopsFreeServices,
            Export::Omitted,
            Value(fenced_for_stop_until_ms),
        ),
    ]
}

pub(super) fn spec_rows(spec: &mut Spec) -> Vec<Row<'_>> {
    let Spec {
        cluster,
        depths,
        files,
        guests,
        volumes,
        updates,
        min_healthy_times,
        balancing,
        stateless,
        // Formats 1 and 2 store these by position. No field may be added to them.
        nodes: _,
        devices: _,
        resources: _,
        groups: _,
        clones: _,
        bundles: _,
        orders: _,
        colocations: _,
        locations: _,
        tickets: _,
        origins: _,
        agents: _,
    } = spec;
    let Cluster {
        scoring,
        pair,
        notify,
        tls,
        ping,
        devices_without_saved_memory,
        // Format 1 stores these by position.
        name: _,
        detection: _,
        fencing: _,
        quorum_loss: _,
        join_grace: _,
        max_removals: _,
        symmetric: _,
        source: _,
        placement: _,
        watchdog: _,
        survive: _,
        signatures: _,
        confirmation: _,
        change_windows: _,
        drift_policy: _,
    } = cluster;

    let (balancing_setting, balancing_feature) = if balancing.balancers.is_empty() {
        ("`gate`", Feature::Balancers)
    } else if balancing.balancers.values().any(|balancer| balancer.routing.is_some()) {
        ("a Balancer with more than one port, service or certificate", Feature::BalancerRoutes)
    } else {
        ("a Balancer", Feature::Balancers)
    };
    let guests_setting = guests.feature_of_level_4();
    let guests_feature = if guests_setting.is_some() { Feature::ExtendedGuests } else { Feature::Guests };
    let (files_setting, files_feature) = if files.has_health_interval() {
        (Some("an external service, or `interval` in `health`"), Feature::CheckReports)
    } else if files.has_async_nodes_or_read_address() {
        (Some("`asyncNodes` or `readAddress`"), Feature::DatabaseReports)
    } else if files.has_replication() {
        (Some("`database` or `replication`"), Feature::ReplicationCommands)
    } else if let Some(setting) = files.feature_of_level_4() {
        (Some(setting), Feature::ExtendedFileSets)
    } else {
        (None, Feature::FileSets)
    };
    let (stateless_setting, stateless_feature) = if stateless.iter().any(|name| files.sync_command(name).is_some()) {
        ("`waitForFencing: false`", Feature::UnfencedDatabases)
    } else {
        ("`stateless`", Feature::StatelessServices)
    };
    let (notify_setting, notify_feature) = if notify.has_custom_requests() {
        ("`provider`, `body`, `headers` or `tokenFile` in `notify`", Feature::WebhookRequests)
    } else {
        ("`notify` or `deadMansSwitch`", Feature::Notifications)
    };
    vec![
        row("cluster", Feature::Sections, Export::AsSection, Fields(vec![field("scoring", scoring)])),
        row("monitors", Feature::Sections, Export::AsFields, Fields(vec![field("depths", depths)])),
        Row {
            setting: Some(balancing_setting),
            ..row("balancing", balancing_feature, Export::AsFields, Value(balancing))
        },
        Row { setting: Some("`update`"), ..row("updates", Feature::RollingUpdates, Export::AsFields, Value(updates)) },
        Row { setting: Some(notify_setting), ..row("notify", notify_feature, Export::Omitted, Value(notify)) },
        Row {
            setting: Some("`tls` in the Cluster"),
            ..row("tls", Feature::CustomCertificates, Export::Omitted, Value(tls))
        },
        Row { setting: Some("`ping` in the Cluster"), ..row("ping", Feature::Routers, Export::AsSection, Value(ping)) },
        Row {
            setting: Some("`savedMemory`"),
            ..row("without_saved_memory", Feature::SavedMemory, Export::AsSection, Value(devices_without_saved_memory))
        },
        Row {
            setting: Some("`minHealthy`"),
            ..row("min_healthy_times", Feature::VerifiedTurns, Export::AsSection, Value(min_healthy_times))
        },
        Row { setting: Some("`volumes`"), ..row("volumes", Feature::Volumes, Export::AsSection, Value(volumes)) },
        Row {
            setting: Some(stateless_setting),
            ..row("stateless", stateless_feature, Export::AsSection, Value(stateless))
        },
        Row { setting: guests_setting, ..row("guests", guests_feature, Export::AsFields, Value(guests)) },
        Row { setting: files_setting, ..row("files", files_feature, Export::AsFields, Value(files)) },
        Row { setting: Some("`pair`"), ..row("pair", Feature::Pairs, Export::AsFields, Value(pair)) },
    ]
}
