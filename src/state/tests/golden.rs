//! Stored bytes must stay readable for ever. `formatN.hex` holds an entry and a snapshot in format N.
//!
//! The stored bytes never change, but messages may be reworded. So the samples replace each message that `State::apply`
//! writes with the one that is stored.

use super::*;
use crate::jobs::{JobCommand, JobRecord, JobReport, JobResult, NextRun};
use crate::pair::{Alone, AloneProof};
use crate::storage::snapshot::{FORMAT, SnapshotError, decode, decode_entry, encode, encode_entry};
use hafen_model::spec::address::HardwareAddress;

fn format1_sample() -> (Entry, State) {
    let mut fixture = StateFixture::new();
    fixture.run("db@n1");
    fixture.run("drbd:0@n2");
    fixture.add_assignment("drbd:0@n2", Role::Promoted);
    fixture.advance("drbd:0@n2", Phase::Promoting).unwrap();
    fixture.monitor("db@n1", MonitorResult::Failed).unwrap();
    let (key, stored_text) = (claim_key("db@n1"), "monitor of db@n1 failed: ");
    fixture.state.claims.get_mut(&key).unwrap().failure.as_mut().unwrap().text = stored_text.into();
    fixture.state.history.get_mut(&key).unwrap().last_failure = stored_text.into();
    fixture.suspect("n3");
    let attempt = fixture.fence("n3", "n1");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    let scope = OverrideScope::Resource("db".into());
    let by = "ann".to_owned();
    let reason = "a test".to_owned();
    let kind = OverrideKind::Move { to: "n2".into() };
    fixture.apply_ok(Command::SetOverride { scope, kind, by, reason, expires_ms: Some(5) });
    let commands = vec![
        fixture.claim_command("db@n1"),
        fixture.release_command("db@n1"),
        fixture.report_command("db@n1", ActionKind::Monitor, 7, Some(MonitorResult::Stopped)),
        fixture.probe_command("db", "n2", MonitorResult::NotInstalled),
        fixture.fence_command("n3", "n1"),
        fixture.suspect_command("n2"),
        StateFixture::join_command("n3", 2, 1),
    ];
    (Entry { at_ms: 77, commands }, fixture.state)
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(line: &str) -> Vec<u8> {
    (0..line.len() / 2).map(|index| u8::from_str_radix(&line[index * 2..index * 2 + 2], 16).unwrap()).collect()
}

/// An entry and a state that use what format 2 added.
fn format2_sample() -> (Entry, State) {
    let mut fixture = super::notices::notifying_cluster();
    fixture.apply_ok(fixture.announce_command(ActionKind::Stop, &["drbd:1@n2", "drbd:0@n1"]));
    let agent = fixture.manifests.resource_mut("db").agent.clone();
    let reload = Some(ReloadSupport { uses_legacy_action: true, params: ["size".to_owned()].into() });
    let agent_traits = AgentTraits { unique: [("state".to_owned(), ["state".to_owned()].into())].into(), reload };
    fixture.manifests.spec.agents.insert(agent, agent_traits);
    fixture.push("3");
    fixture.run("db@n1");
    fixture.change_param("4", "size");
    fixture.advance("db@n1", Phase::Reloading).unwrap();
    fixture.state.halted.insert("web".into());
    let status = CommitStatusEntry {
        number: 7,
        state: CommitState::Success,
        text: "healthy".into(),
        since_ms: 5,
        delivery: StatusDeliveryState::GivenUp,
    };
    let delivery_failure = Some(StatusDeliveryFailure { since_ms: 6, reason: "no route".into() });
    fixture.state.outbox =
        CommitStatusOutbox { last_number: 9, statuses: [("4".into(), status)].into(), failing: delivery_failure };
    let notice = *fixture.state.notices.keys().next().unwrap();
    let incarnation = incarnation("n1", 1, 1);
    let commands = vec![
        fixture.announce_command(ActionKind::Promote, &["drbd:1@n2"]),
        fixture.notified_command("drbd:1@n2", ExecStatus::TimedOut),
        fixture.report_command("db@n1", ActionKind::Reload, 1, None),
        Command::WithdrawNotification { notice, key: claim_key("drbd:0@n1"), incarnation: incarnation.clone() },
        Command::QueueCommitStatus {
            leader: incarnation.clone(),
            revision: "4".into(),
            state: CommitState::Failure,
            text: "not healthy".into(),
        },
        Command::StatusSent {
            leader: incarnation,
            revision: "4".into(),
            number: 7,
            delivery: StatusDelivery::GivenUp("not known there".into()),
        },
    ];
    (Entry { at_ms: 78, commands }, fixture.state)
}

const CHANGED_TYPE_HINT: &str =
    "a stored type changed: undo that, and put the new field into state/storage/sections.rs";

fn check_stored_format(format: u8, (entry, state): (Entry, State), stored_hex: &str) {
    // Released versions stored these bytes, so no tool may rewrite them. A new format starts with an empty file.
    assert!(
        !stored_hex.is_empty(),
        "put this into format{format}.hex:\n{}\n{}",
        to_hex(&encode_entry(&entry)),
        to_hex(&encode(&state))
    );
    let mut lines = stored_hex.lines();
    let stored_entry = from_hex(lines.next().unwrap());
    let stored_state = from_hex(lines.next().unwrap());
    // Formats 4 to 6 add only commands and sections.
    assert_eq!((stored_entry[0], stored_state[0]), (format, format.min(3)));
    assert_eq!(decode_entry(&stored_entry).unwrap(), entry, "{CHANGED_TYPE_HINT}");
    assert_eq!(decode(&stored_state).unwrap(), state, "{CHANGED_TYPE_HINT}");
    assert_eq!(encode(&state), stored_state);
}

/// An entry and a state that use what format 3 added.
fn format3_sample() -> (Entry, State) {
    let (mut entry, state) = format2_sample();
    let mut fixture = StateFixture { state, manifests: TestCluster::new(&["n1", "n2", "n3"]) };
    let leader = fixture.leader();
    let boot_of = |fixture: &StateFixture, node: &str| fixture.state.nodes[node].incarnation.boot.clone();
    let node = NodeId::from("n1");
    let device = DeviceId::from("pdu-n2");
    let incarnation = fixture.state.nodes["n1"].incarnation.clone();
    let commands = vec![
        Command::ReportDeviceVerdict {
            node: node.clone(),
            incarnation: incarnation.clone(),
            device: device.clone(),
            verdict: FenceDeviceCheckVerdict::Distrusted("it reads off".into()),
        },
        Command::FenceBoot {
            node: "n2".into(),
            boot: boot_of(&fixture, "n2"),
            test_level: Some(0),
            by: "ann".into(),
            reason: "a test".into(),
            expires_ms: Some(9),
        },
        Command::MarkDiskRolledBack {
            leader,
            node: "n2".into(),
            boot: boot_of(&fixture, "n2"),
            reason: "its disk is old".into(),
        },
    ];
    commands.iter().for_each(|command| fixture.apply_ok(command.clone()));
    fixture.state.alarms[0].text = "n2 must be fenced: its disk is old".into();
    let not_run_command = fixture.notified_command("drbd:1@n2", ExecStatus::NotRun);
    let verdict = FenceDeviceCheckVerdict::Unusable("no answer".into());
    entry.commands = commands;
    entry.commands.extend([not_run_command, Command::ReportDeviceVerdict { node, incarnation, device, verdict }]);
    (entry, fixture.state)
}

/// An entry and a state that use what feature level 4 added.
fn format4_sample() -> (Entry, State) {
    let mut fixture = super::replicas::replicated_cluster_at_level(4);
    fixture.report_in_sync(false);
    fixture.monitor_primary();
    fixture.fence_off("n1");
    fixture.apply_ok(super::replicas::accept_loss_command());
    fixture.state.fenced_for_stop.insert("db".into(), "n1".into());
    fixture.state.rollout.found_running.insert("web".into());
    let leader = fixture.leader();
    let revision = Revision::from("2");
    let commands = vec![
        super::replicas::accept_loss_command(),
        Command::AllowRejoin { resource: "drbd".into(), node: "n1".into(), by: "ann".into() },
        Command::TargetTookEffect { leader: leader.clone(), revision: revision.clone() },
        Command::RollbackRefused { leader, revision, reason: "db is down".into(), refusal: "it stops web".into() },
    ];
    (Entry { at_ms: 79, commands }, fixture.state)
}

/// An entry and a state that use what pairs added to feature level 4.
fn format4_pair_sample() -> (Entry, State) {
    let mut fixture = super::replicas::replicated_cluster_at_level(4);
    let replication_lost = super::replicas::replication_loss::replication_lost_command("n1");
    fixture.apply_ok(replication_lost.clone());
    let ping = vec![[192, 0, 2, 1].into()];
    fixture.manifests.spec.cluster.pair = Some(Pair { ping, disk: Some("/dev/a".into()), ..Pair::default() });
    fixture.push("3");
    fixture.state.last_disk_win = 7;
    let mut commands = vec![
        replication_lost,
        Command::ReplicationRestored { resource: "drbd".into(), node: "n1".into(), began: LogIndex(5) },
        Command::DiskWin { number: 8 },
    ];
    let proofs = [
        AloneProof::Fenced { level: 1, devices: vec!["pdu-n2".into()], duration_ms: 300 },
        AloneProof::Confirmed { by: "ann".into(), reason: "a fire".into() },
        AloneProof::WonDisk,
    ];
    for proof in proofs {
        let incarnation = incarnation("n1", 1, 1);
        let alone = Alone { node: "n1".into(), incarnation, peer: "n2".into(), proof, disk_win: Some(9) };
        commands.push(Command::Alone(alone));
    }
    (Entry { at_ms: 80, commands }, fixture.state)
}

/// An entry and a state that use what Balancers and rolling updates added to feature level 4.
fn format4_balancer_sample() -> (Entry, State) {
    let mut fixture = super::updates::halted_clone(None);
    fixture.state.feature_level = 4;
    let gate = Gate { ports: [8080].into(), drain: Gate::DEFAULT_DRAIN, interval: Gate::DEFAULT_INTERVAL, rise: 2 };
    let (addresses, backend_nodes) = (vec!["web-address".into()], vec!["n1".into()]);
    let check = HealthCheckMethod::Tcp("{{ node.address }}:8080".into());
    let balancer = Balancer {
        addresses,
        port: 80,
        backend: "api".into(),
        backend_port: 8080,
        check,
        backend_nodes,
        routing: None,
    };
    fixture.manifests.spec.balancing =
        Balancing { balancers: [("web".into(), balancer)].into(), gates: [("api".into(), gate)].into() };
    fixture.push("4");
    let command = Command::GateFailed { key: crate::testing::claim_key("api:0@n1"), reason: "no nft".into() };
    let restart = Command::RollingRestart { resource: "apis".into(), by: "ann".into(), reason: "new binary".into() };
    fixture.apply_ok(restart.clone());
    (Entry { at_ms: 81, commands: vec![command, restart] }, fixture.state)
}

/// An entry and a state that use what notifications, named tokens and `tls` added to feature level 4.
fn format4_clients_sample() -> (Entry, State) {
    use crate::notifications::{DeliveryAttempt, NotificationCommand};
    use hafen_model::notify::{DeadMansSwitch, MessageFormat, Receiver, Webhook, WebhookUrl};

    let mut fixture = StateFixture::new();
    fixture.state.feature_level = 4;
    let cluster = &mut fixture.manifests.spec.cluster;
    let webhook = Webhook { url: WebhookUrl::File("/etc/switch".into()), ca: None, request: Default::default() };
    let mail = Receiver::Command { command: vec!["sendmail".into()], env: [].into(), format: MessageFormat::Mail };
    cluster.notify.receivers.insert("mail".into(), mail);
    cluster.notify.dead_mans_switch = Some(DeadMansSwitch { webhook, interval: DeadMansSwitch::DEFAULT_INTERVAL });
    cluster.tls = Some(SiteCertificate { certificate_file: "/etc/c.pem".into(), key_file: "/etc/k.pem".into() });
    fixture.push("2");
    let role = StoredTokenRole::Viewer;
    let token =
        StoredToken { secret_hash: Digest::default(), role, expires_ms: u64::MAX, by: "ann".into(), used_by: None };
    let details = TokenDetails { name: Some("wall".into()), node: "n1".into() };
    let attempt = DeliveryAttempt { receiver: "mail".into(), last_number: 1, ended_ms: 7, error: Some("full".into()) };
    let mut commands = vec![
        Command::Notification(NotificationCommand::HealthChanged {
            problems: ["node n3".into()].into(),
            text: "lost".into(),
        }),
        Command::Notification(NotificationCommand::Attempted(attempt)),
        Command::Notification(NotificationCommand::RetryNow { receiver: "mail".into() }),
        Command::Token(TokenCommand::Create { id: 9, token, details }),
    ];
    for command in &commands {
        fixture.apply_ok(command.clone());
    }
    commands.push(Command::Token(TokenCommand::Revoke { id: 9, by: "ann".into() }));
    (Entry { at_ms: 82, commands }, fixture.state)
}

/// An entry and a state in the middle of a renewal of keys.
fn format4_keys_sample() -> (Entry, State) {
    use crate::keys::KeyCommand;
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = 4;
    let boot = |node| incarnation(node, 1, 1).boot;
    let mut commands = vec![Command::Keys(KeyCommand::RenewNodeKeys { by: "ann".into() })];
    for node in ["n1", "n2"] {
        commands.push(Command::Keys(KeyCommand::Pin { node: node.into(), boot: boot(node), key: Digest([1; 32]) }));
        commands.push(Command::Keys(KeyCommand::Offer { node: node.into(), boot: boot(node), key: Digest([2; 32]) }));
    }
    commands.push(Command::Leave { node: "n3".into(), incarnation: incarnation("n3", 1, 1) });
    commands.push(Command::FreeNodeName { node: "n3".into() });
    commands.push(Command::Keys(KeyCommand::Confirm { node: "n1".into(), seen_index: LogIndex(99) }));
    for command in &commands {
        fixture.apply_ok(command.clone());
    }
    commands.push(Command::Keys(KeyCommand::RenewHeartbeatKey { key: HeartbeatKey::Renewed([3; 32]) }));
    let key = Digest([4; 32]);
    commands.push(Command::Keys(KeyCommand::Admit {
        token: 1,
        node: "n3".into(),
        addresses: Vec::new(),
        port: 1,
        key,
    }));
    (Entry { at_ms: 83, commands }, fixture.state)
}

/// An entry and a state that use what media, backups and host checks added to feature level 4.
fn format4_guests_sample() -> (Entry, State) {
    use hafen_model::spec::guest::DiskImage;

    let mut fixture = super::guests::running_guest_cluster();
    fixture.state.feature_level = 4;
    let (guest, node, boot) = (ResourceId::from("vm"), NodeId::from("n1"), incarnation("n1", 1, 1).boot);
    let report = |report| GuestCommand::Report { guest: guest.clone(), node: node.clone(), boot: boot.clone(), report };
    let image = DiskImage { from: "/a.iso".into(), sha256: "0".into(), sha512: None };
    let faults = vec![HostFault::NoBridge { bridge: "br0".into() }];
    let host_report = HostReport { facts: Some(HostFacts::default()), faults, ..HostReport::default() };
    let mut commands = vec![
        report(GuestReport::Addresses(vec![[192, 0, 2, 50].into()])),
        report(GuestReport::MediaChanged(vec![InsertedImage::from(&image)])),
        GuestCommand::RequestHostCheck,
        GuestCommand::ReportHost { node: node.clone(), boot: boot.clone(), report: host_report },
    ];
    for command in &commands {
        fixture.apply_ok(Command::Guest(command.clone()));
    }
    commands.extend([
        GuestCommand::RequestBackup { guest: guest.clone(), by: "ann".into() },
        report(GuestReport::BackupBegins { started_ms: 5, will_freeze: true }),
        report(GuestReport::BackupCompleted { started_ms: 5, was_frozen: true }),
        report(GuestReport::BackupFailed { started_ms: 6, error: "full".into() }),
        GuestCommand::Stop { guest: guest.clone(), kind: GuestStopKind::PowerOff },
    ]);
    (Entry { at_ms: 84, commands: commands.into_iter().map(Command::Guest).collect() }, fixture.state)
}

/// An entry and a state with a volume whose service is being restarted.
fn format5_volumes_sample() -> (Entry, State) {
    let (mut fixture, mut commands) = super::guests::volumes::cluster_with_running_volume(5);
    let scope = OverrideScope::Resource("shop".into());
    for command in [
        Command::SetOverride {
            scope,
            kind: OverrideKind::Stop,
            by: "ann".into(),
            reason: String::new(),
            expires_ms: None,
        },
        Command::Restart { resource: "shop".into() },
        Command::Disk(DiskCommand::AdoptReservation { resource: "web".into(), by: "ann".into() }),
    ] {
        fixture.apply_ok(command.clone());
        commands.push(command);
    }
    (Entry { at_ms: 90, commands }, fixture.state)
}

/// An entry and a state with a stateless service whose lease has expired.
fn format5_leases_sample() -> (Entry, State) {
    let mut fixture = StateFixture::with_stateless_web();
    fixture.suspect("n3");
    let commands = vec![fixture.lease_report_command(), fixture.expire_command(5_000)];
    fixture.apply_ok(commands[1].clone());
    (Entry { at_ms: 91, commands }, fixture.state)
}

/// An entry and a state with a Balancer that has routes.
fn format5_routes_sample() -> (Entry, State) {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = 5;
    let mut balancing = format4_balancer_sample().1.spec().unwrap().balancing.clone();
    let balancer = balancing.balancers.get_mut("web").unwrap();
    let external_servers = vec!["192.0.2.50:80".parse().unwrap()];
    let routes = vec![Route {
        name: Some("images".into()),
        services: balancer.services(),
        external_servers,
        check_path: Some("/up".into()),
    }];
    balancer.routing = Some(Routing { ports: [80, 443].into(), plain_ports: [80].into(), routes });
    fixture.manifests.spec.balancing = balancing;
    fixture.push("2");
    (Entry { at_ms: 92, commands: vec![Command::Restart { resource: "web".into() }] }, fixture.state)
}

/// An entry and a state that use what feature level 5 added.
fn format5_sample() -> (Entry, State) {
    let mut fixture = super::replicas::replicated_cluster_at_level(5);
    let latency = std::time::Duration::from_secs(8);
    let link_fault = crate::LinkFault { kind: crate::LinkFaultKind::Down, resources: ["db".into()].into() };
    let observations = crate::NodeObservations {
        link_faults: ["eth0", "192.0.2.254"].map(|link| (link.to_owned().into(), link_fault.clone())).into(),
        failing_checks: ["db".into()].into(),
        full_disks: ["db".into()].into(),
        failing_syncs: ["db".into()].into(),
        refused_calls: [("db".into(), "crmadmin".into())].into(),
        symptoms: [crate::Symptom {
            key: crate::ClaimKey { instance: "db:0".parse().unwrap(), node: "n1".into() },
            since: hafen_model::LogIndex(7),
            kind: crate::SymptomKind::RequestsFail,
        }]
        .into(),
    };
    fixture.state.fenced_for_stop_until_ms.insert("db".into(), 600_000);
    let mut commands = vec![
        fixture.switchover_command(crate::SwitchoverStep::Begin),
        Command::FencingLatency { node: "n1".into(), incarnation: incarnation("n1", 1, 1), latency },
        Command::Observations { node: "n1".into(), incarnation: incarnation("n1", 1, 1), observations },
    ];
    for command in &commands {
        fixture.apply_ok(command.clone());
    }
    commands.push(Command::CorrectClock { leader: incarnation("n1", 1, 1), from_ms: 900_000, to_ms: 600_000 });
    commands.push(Command::OutdateReplica { resource: "db".into(), node: "n2".into() });
    commands.push(Command::VerifyTurn { clone: "dbs".into(), node: "n1".into(), since: hafen_model::LogIndex(7) });
    add_replication_of_format_5(&mut fixture.state, &mut commands);
    let (problems, services) = (["node n2".into()].into(), ["db".into()].into());
    let outage = Command::Notification(crate::notifications::NotificationCommand::OutageChanged {
        problems,
        services,
        text: "lost".into(),
    });
    fixture.state.notifications.outbox.set_receivers(&["chat".to_owned()]);
    fixture.apply_ok(outage.clone());
    commands.push(outage);
    let update = fixture.state.updates.entry("dbs".into()).or_default();
    update.unverified.insert("n1".into());
    update.untried_checks.insert("n2".into());
    fixture.state.outgoing_primaries.insert("db".into(), "n1".into());
    fixture.state.clock_set_back_ms = 300_000;
    fixture.state.primaries.values_mut().next().unwrap().rebooted_replicas.insert("n2".into());
    let (removed, added) = (["mysql".into()].into(), ["db".into()].into());
    fixture.state.replacements.push(crate::deploy::replacements::Replacement { removed, added });
    (Entry { at_ms: 85, commands }, fixture.state)
}

/// An entry and a state that use what feature level 6 added.
fn format6_sample() -> (Entry, State) {
    let (_, mut state) = format5_volumes_sample();
    state.feature_level = 6;
    state.first_positions.insert("db".into(), [("n1".into(), Some(7)), ("n2".into(), None)].into());
    let (disk, record) = state.disks.iter_mut().next().unwrap();
    record.awaits_comparison = true;
    record.drbd_node_ids = [("n1".into(), 1), ("n2".into(), 0)].into();
    record.has_split_brain = true;
    record.needs_drbd_metadata = true;
    record.former_nodes = ["n3".into()].into();
    let [last, earlier] = ["disk:shop-data", "share:nas:/shop"].map(|text| DataLocation::parse(text).unwrap());
    let switch =
        DataLocationSwitch { service: "shop".into(), path: "/srv".into(), from: last.clone(), to: DataLocation::Local };
    let path =
        PathRecord { last, earlier: [earlier].into(), had_initial_empty: true, accepted: Some(DataLocation::Local) };
    let data_record =
        ServiceDataRecord { definition: None, paths: [("/srv".into(), path)].into(), local_node: Some("n1".into()) };
    state.data_locations.insert("shop".into(), data_record);
    state.excused_claims.insert(hafen_model::Epoch(7));
    let probe = r#"{"agent":"ocf:heartbeat:IPaddr2","params":{"ip":"192.0.2.80"},"nodes":["n3"],"not_run":["n3"]}"#;
    state.earlier_probes.insert("web".into(), vec![serde_json::from_str(probe).unwrap()]);
    state.suspect_since.insert("n3".into(), hafen_model::LogIndex(7));
    let reports = [
        DiskReport::Compared { is_peer_current: false },
        DiskReport::DrbdNodeId(1),
        DiskReport::NeedsComparison,
        DiskReport::SplitBrain(true),
        DiskReport::DrbdMetadataAdded,
    ];
    let commands = reports.map(|report| {
        let boot = incarnation("n1", 1, 1).boot;
        Command::Disk(crate::DiskCommand::Report { disk: disk.clone(), node: "n1".into(), boot, report })
    });
    let mut commands = commands.to_vec();
    commands.push(Command::Disk(DiskCommand::Switch { switch, by: "ann".into() }));
    let incarnation = incarnation("n3", 1, 1);
    commands.push(Command::ProbeNotRun { resource: "web".into(), node: "n3".into(), incarnation: incarnation.clone() });
    let seen_index = hafen_model::LogIndex(7);
    state.awaited_link_confirmations.insert("n3".into(), seen_index);
    commands.push(Command::ConfirmLinks { node: "n3".into(), incarnation: incarnation.clone(), seen_index });
    let database_report = crate::DatabaseReport {
        lag_bytes: Some(7),
        local_slots: ["changes".into()].into(),
        write_fault: Some("it is read-only".into()),
        measured_after: seen_index,
        keeps_up: true,
        repair_fault: Some(hafen_model::RepairFault::AwaitsCopy("it has no data".into())),
        events: vec!["copies the database".into()],
    };
    let report = crate::CheckReport {
        external: [("web".into(), crate::ExternalCheckStatus::Failed("no answer".into()))].into(),
        address_conflicts: [([192, 0, 2, 80].into(), HardwareAddress::from_bytes(&[2, 0, 0, 0, 0, 9]))].into(),
        failures: [("db".into(), "no answer".into())].into(),
        databases: [("db".into(), database_report)].into(),
    };
    state.check_reports.insert("n3".into(), report.clone());
    commands.push(Command::ReportChecks { node: "n3".into(), incarnation, report });
    let subjects = std::collections::BTreeSet::from(["job backup".to_owned()]);
    state.notifications.reported_warnings.clone_from(&subjects);
    commands.push(Command::Notification(crate::notifications::NotificationCommand::WarningsChanged {
        subjects,
        text: "it failed".into(),
    }));
    let report = JobReport {
        run: Some((70, JobResult::Failed { duration_ms: 5, cause: "it exited with status 1".into() })),
        last_trigger_ms: Some(70),
        next_run: Some(NextRun { at_ms: 170, tolerance_ms: 10 }),
        has_calendar: true,
        answered_request: Some(seen_index),
    };
    state.jobs.insert("backup".into(), JobRecord::default().with_report(&"n3".into(), &report, 80));
    let key = crate::ClaimKey { instance: hafen_model::InstanceId::plain("backup"), node: "n3".into() };
    commands.push(Command::Job(JobCommand::Report { key, epoch: hafen_model::Epoch(7), report }));
    commands.push(Command::Job(JobCommand::RequestRun { resource: "backup".into(), by: "ann".into() }));
    (Entry { at_ms: 95, commands }, state)
}

#[test]
fn an_entry_and_a_snapshot_of_every_format_are_read_back() {
    check_stored_format(1, format1_sample(), include_str!("format1.hex"));
    check_stored_format(2, format2_sample(), include_str!("format2.hex"));
    check_stored_format(3, format3_sample(), include_str!("format3.hex"));
    check_stored_format(4, format4_sample(), include_str!("format4.hex"));
    check_stored_format(4, format4_pair_sample(), include_str!("format4-pair.hex"));
    check_stored_format(4, format4_balancer_sample(), include_str!("format4-balancer.hex"));
    check_stored_format(4, format4_clients_sample(), include_str!("format4-clients.hex"));
    check_stored_format(4, format4_keys_sample(), include_str!("format4-keys.hex"));
    check_stored_format(4, format4_guests_sample(), include_str!("format4-guests.hex"));
    check_stored_format(5, format5_sample(), include_str!("format5.hex"));
    check_stored_format(5, format5_volumes_sample(), include_str!("format5-volumes.hex"));
    check_stored_format(5, format5_leases_sample(), include_str!("format5-leases.hex"));
    check_stored_format(5, format5_routes_sample(), include_str!("format5-routes.hex"));
    check_stored_format(6, format6_sample(), include_str!("format6.hex"));
}

#[test]
fn an_unknown_format_and_damaged_bytes_are_errors() {
    let (_, state) = format2_sample();
    let valid_bytes = encode(&state);
    assert!(matches!(decode(&[]), Err(SnapshotError::Damaged(_))));
    let mut newer_format_bytes = valid_bytes.clone();
    newer_format_bytes[0] = FORMAT + 1;
    assert_eq!(decode(&newer_format_bytes), Err(SnapshotError::UnknownFormat { found: FORMAT + 1 }));
    assert!(matches!(decode(&valid_bytes[..valid_bytes.len() - 1]), Err(SnapshotError::Damaged(_))));
    let bytes_with_trailer = [valid_bytes.as_slice(), &[0]].concat();
    assert!(matches!(decode(&bytes_with_trailer), Err(SnapshotError::Damaged(_))));
}

fn add_replication_of_format_5(state: &mut crate::State, commands: &mut Vec<Command>) {
    let began = hafen_model::LogIndex(7);
    let sync = crate::SyncRecord {
        reported_at: began,
        unresponsive: ["n2".into()].into(),
        lags: [("n2".into(), 9)].into(),
        without_lost_writes: ["n1".into()].into(),
    };
    commands.push(Command::ReportSync(crate::SyncReport {
        resource: "db".into(),
        node: "n1".into(),
        incarnation: incarnation("n1", 1, 1),
        began,
        caught_up: ["n3".into()].into(),
        lags: sync.lags.clone(),
    }));
    commands.push(Command::ReportPosition { resource: "db".into(), node: "n2".into(), began, position: Some(9) });
    let record = state.primaries.entry("db".into()).or_default();
    record.sync = Some(sync);
    record.positions = Some(crate::PositionRound { since: began, answers: [("n2".into(), Some(9))].into() });
}
