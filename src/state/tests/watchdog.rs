//! Watchdog fencing: when an expired lease proves that a node is off, and when it does not.

use super::*;
use std::time::Duration;

fn watchdog_report() -> WatchdogReport {
    let watchdog_info =
        WatchdogInfo { identity: "i6300ESB".into(), timeout: Duration::from_secs(3), kind: WatchdogKind::Hardware };
    WatchdogReport { device: watchdog_info, timing: LeaseTiming::SHORT }
}

impl StateFixture {
    /// Every node is fenced by its watchdog. `n3` runs `db` and has armed its watchdog.
    fn with_watchdogs() -> Self {
        let mut fixture = Self::new();
        fixture.manifests.spec.devices.values_mut().for_each(|device| device.agent = "watchdog".into());
        fixture.push("2");
        fixture.run("db@n3");
        fixture.apply_ok(Self::watchdog_command(Some(watchdog_report())));
        fixture
    }

    fn watchdog_command(report: Option<WatchdogReport>) -> Command {
        Command::Watchdog { node: "n3".into(), incarnation: incarnation("n3", 1, 1), report }
    }

    fn watchdog_elapsed_command(&self, waited_ms: u64) -> Command {
        let node = &self.state.nodes["n3"];
        Command::WatchdogElapsed {
            leader: self.leader(),
            node: "n3".into(),
            boot: node.incarnation.boot.clone(),
            suspicion: node.last_suspicion,
            waited_ms,
        }
    }

    #[track_caller]
    fn assert_refused(&mut self, command: Command, expected_reason: Expect) {
        assert_not_allowed(self.try_apply(command), expected_reason);
        assert_eq!(self.state.claims.len(), 1, "nothing may end a claim by a refusal");
    }

    /// Checks that even a long wait for the suspect n3 is refused as evidence, and returns the reason.
    #[track_caller]
    fn refused_evidence_error(&mut self) -> WatchdogEvidenceError {
        let error = self.state.watchdog_lease_expiry_wait(&"n3".into()).unwrap_err();
        assert_eq!(self.try_apply(self.watchdog_elapsed_command(60_000)), Err(Refusal::not_allowed(&error)));
        assert_eq!(self.state.claims.len(), 1, "nothing may end a claim by a refusal");
        error
    }
}

/// Changes a cluster with watchdogs and suspects n3. Returns why the expired lease of n3 is no evidence.
fn evidence_error_after(change: impl FnOnce(&mut StateFixture)) -> WatchdogEvidenceError {
    let mut fixture = StateFixture::with_watchdogs();
    change(&mut fixture);
    fixture.suspect("n3");
    fixture.refused_evidence_error()
}

#[test]
fn an_expired_lease_ends_the_claims_of_the_boot_and_fences_it() {
    let mut fixture = StateFixture::with_watchdogs();
    fixture.suspect("n3");
    fixture.apply_ok(fixture.watchdog_elapsed_command(12_000));
    assert!(fixture.state.claims.is_empty());
    let node = &fixture.state.nodes["n3"];
    let boot = incarnation("n3", 1, 1).boot;
    assert_eq!((node.membership, &node.lease_expired_boot), (Membership::Fenced, &Some(boot.clone())));
    assert!(matches!(fixture.try_apply(fixture.watchdog_elapsed_command(12_000)), Err(Refusal::FencedBoot { .. })));
    assert!(matches!(fixture.try_apply(StateFixture::join_command("n3", 1, 2)), Err(Refusal::FencedBoot { .. })));
    fixture.apply_ok(StateFixture::join_command("n3", 2, 1));
    assert_eq!(fixture.state.nodes["n3"].watchdog, None, "another boot arms its own");
}

#[test]
fn an_elapsed_lease_is_refused_if_the_node_was_heard_meanwhile() {
    let mut fixture = StateFixture::with_watchdogs();
    fixture.assert_refused(fixture.watchdog_elapsed_command(12_000), expect!["n3 has responded again"]);
    fixture.suspect("n3");
    let elapsed_in_first_suspicion = fixture.watchdog_elapsed_command(12_000);
    let clear_command = Command::ClearSuspicion {
        leader: fixture.leader(),
        node: "n3".into(),
        boot: incarnation("n3", 1, 1).boot,
        number: fixture.state.nodes["n3"].last_suspicion,
    };
    fixture.apply_ok(clear_command);
    fixture.suspect("n3");
    fixture.assert_refused(elapsed_in_first_suspicion, expect!["n3 has responded again"]);
    fixture.apply_ok(fixture.watchdog_elapsed_command(12_000));
}

#[test]
fn only_the_newest_leader_may_report_an_elapsed_lease() {
    let mut fixture = StateFixture::with_watchdogs();
    fixture.suspect("n3");
    let from_old_leader = fixture.watchdog_elapsed_command(12_000);
    fixture.apply_ok(Command::LeaderStart { node: "n2".into(), incarnation: incarnation("n2", 1, 1), term: 2 });
    assert_eq!(fixture.try_apply(from_old_leader), Err(Refusal::NotLeader));
    fixture.apply_ok(fixture.watchdog_elapsed_command(12_000));
}

#[test]
fn the_longer_of_the_lease_a_node_runs_with_and_the_one_git_asks_for_counts() {
    let mut fixture = StateFixture::with_watchdogs();
    // The manifests shorten the lease, but the node has not yet reported that it uses the shorter one.
    fixture.manifests.spec.cluster.watchdog.lease_ttl = Duration::from_millis(11_600);
    fixture.push("3");
    fixture.suspect("n3");
    fixture.assert_refused(
        fixture.watchdog_elapsed_command(11_600),
        expect!["the lease of n3 lasts 12000 ms; only 11600 ms have passed"],
    );
    fixture.apply_ok(fixture.watchdog_elapsed_command(12_000));

    let mut fixture = StateFixture::with_watchdogs();
    fixture.manifests.spec.cluster.watchdog.lease_ttl = Duration::from_millis(11_600);
    fixture.push("3");
    let timing = fixture.manifests.spec.cluster.watchdog;
    fixture.apply_ok(StateFixture::watchdog_command(Some(WatchdogReport { timing, ..watchdog_report() })));
    fixture.suspect("n3");
    fixture.apply_ok(fixture.watchdog_elapsed_command(11_600));

    let mut fixture = StateFixture::with_watchdogs();
    fixture.manifests.spec.cluster.watchdog.lease_ttl = Duration::from_secs(20);
    fixture.push("3");
    fixture.suspect("n3");
    fixture.assert_refused(
        fixture.watchdog_elapsed_command(19_999),
        expect!["the lease of n3 lasts 20000 ms; only 19999 ms have passed"],
    );
    fixture.apply_ok(fixture.watchdog_elapsed_command(20_000));
}

#[test]
fn a_watchdog_that_proves_nothing_is_refused_with_the_reason() {
    let error = evidence_error_after(|fixture| fixture.apply_ok(StateFixture::watchdog_command(None)));
    assert_eq!(error, WatchdogEvidenceError::NotReported { node: "n3".into() });

    let in_guest_error = WatchdogEvidenceError::SoftwareInGuest { node: "n3".into(), identity: "i6300ESB".into() };
    let error = evidence_error_after(|fixture| {
        let mut report = watchdog_report();
        report.device.kind = WatchdogKind::SoftwareInGuest;
        let events = fixture.apply_for_events(StateFixture::watchdog_command(Some(report)));
        assert!(events.iter().any(|event| event.text.contains(&in_guest_error.to_string())), "{events:?}");
    });
    assert_eq!(error, in_guest_error);

    let long_timeout = Duration::from_secs(4);
    let error = evidence_error_after(|fixture| {
        let mut report = watchdog_report();
        report.device.timeout = long_timeout;
        fixture.apply_ok(StateFixture::watchdog_command(Some(report)));
    });
    let inequality = Box::new(LeaseTiming::SHORT.inequality(long_timeout));
    assert_eq!(error, WatchdogEvidenceError::LeaseTooShort { node: "n3".into(), inequality });

    let error = evidence_error_after(|fixture| {
        fixture.manifests.spec.nodes.get_mut("n2").unwrap().role = NodeRole::Agent;
        fixture.push("3");
    });
    assert_eq!(error, WatchdogEvidenceError::TooFewVoters { node: "n3".into(), voters: 2 });

    let error = evidence_error_after(|fixture| {
        fixture.manifests.spec.devices.values_mut().for_each(|device| device.agent = "fence_ipmilan".into());
        fixture.push("3");
    });
    assert_eq!(error, WatchdogEvidenceError::NoWatchdogFencingLevel { node: "n3".into() });

    let mut unchanged_fixture = StateFixture::with_watchdogs();
    unchanged_fixture.suspect("n3");
    unchanged_fixture.apply_ok(unchanged_fixture.watchdog_elapsed_command(60_000));
}

#[test]
fn nothing_waits_for_the_fencing_of_a_node_whose_watchdog_is_not_armed() {
    let mut fixture = StateFixture::with_watchdogs();
    assert!(fixture.state.is_fencing_worth_trying(&"n3".into()));
    fixture.apply_ok(StateFixture::watchdog_command(None));
    fixture.suspect("n3");
    assert!(!fixture.state.is_fencing_worth_trying(&"n3".into()));
}

#[test]
fn a_watchdog_is_disarmed_by_a_commit_and_only_where_nothing_is_claimed() {
    let mut fixture = StateFixture::with_watchdogs();
    let disarm_command = |node: &str| Command::SetOverride {
        scope: OverrideScope::Node(node.into()),
        kind: OverrideKind::Disarm,
        by: "ann".into(),
        reason: "maintenance".into(),
        expires_ms: None,
    };
    fixture.assert_refused(disarm_command("n3"), expect!["db may still be running on n3; run `hafen drain n3` first"]);
    fixture.stop("db@n3");
    fixture.apply_ok(disarm_command("n3"));
    assert_eq!(fixture.state.nodes["n3"].watchdog, None);
    assert_eq!(
        fixture.state.watchdog_lease_expiry_wait(&"n3".into()),
        Err(WatchdogEvidenceError::Disarmed { node: "n3".into() })
    );
    fixture.probe_all();
    fixture.add_assignment("db@n3", Role::Started);
    let claim_command = fixture.claim_command("db@n3");
    assert_not_allowed(
        fixture.try_apply(claim_command),
        expect!["no service may start on n3 while its watchdog is disarmed"],
    );
}

#[test]
fn a_report_of_another_daemon_start_is_refused_and_a_restart_keeps_the_last_one() {
    let mut fixture = StateFixture::with_watchdogs();
    fixture.apply_ok(StateFixture::join_command("n3", 1, 2));
    assert_eq!(
        fixture.state.nodes["n3"].watchdog,
        Some(watchdog_report()),
        "the device was not closed: it still fires"
    );
    assert!(matches!(fixture.try_apply(StateFixture::watchdog_command(None)), Err(Refusal::StaleIncarnation { .. })));
}

impl StateFixture {
    fn start_maintenance(&mut self, scope: OverrideScope) {
        self.start_maintenance_at_level(scope, Feature::MaintenancePausesWatchdog.level());
    }

    fn start_maintenance_at_level(&mut self, scope: OverrideScope, level: u32) {
        self.state.feature_level = level;
        let kind = OverrideKind::Maintenance;
        let by = "ann".to_owned();
        let reason = "a switch".to_owned();
        self.apply_ok(Command::SetOverride { scope, kind, by, reason, expires_ms: None });
    }

    fn end_maintenance(&mut self) {
        self.apply_ok(Command::ClearOverride { id: self.state.last_override, by: "ann".into() });
    }
}

#[test]
fn an_expired_lease_is_no_evidence_from_a_maintenance_until_the_next_watchdog_report() {
    for scope in [OverrideScope::Cluster, OverrideScope::Node("n3".into()), OverrideScope::Resource("db".into())] {
        let mut fixture = StateFixture::with_watchdogs();
        fixture.manifests.spec.resources.retain(|name, _| name.as_str() == "db");
        fixture.push("3");
        fixture.start_maintenance(scope);
        let report_result = fixture.try_apply(StateFixture::watchdog_command(Some(watchdog_report())));
        assert_not_allowed(report_result, expect!["n3 is in maintenance, so its watchdog cannot be used for fencing"]);
        fixture.suspect("n3");
        assert_eq!(fixture.refused_evidence_error(), WatchdogEvidenceError::InMaintenance { node: "n3".into() });
        fixture.end_maintenance();
        assert_eq!(fixture.refused_evidence_error(), WatchdogEvidenceError::NotReported { node: "n3".into() });
        fixture.apply_ok(StateFixture::watchdog_command(Some(watchdog_report())));
        fixture.apply_ok(fixture.watchdog_elapsed_command(60_000));
    }
}

#[test]
fn a_node_that_was_lost_before_maintenance_is_proven_off_after_it() {
    let mut fixture = StateFixture::with_watchdogs();
    fixture.suspect("n3");
    fixture.start_maintenance(OverrideScope::Cluster);
    assert_eq!(fixture.refused_evidence_error(), WatchdogEvidenceError::InMaintenance { node: "n3".into() });
    fixture.end_maintenance();
    fixture.apply_ok(fixture.watchdog_elapsed_command(60_000));
}

#[test]
fn maintenance_of_one_service_or_of_another_node_leaves_a_node_its_lease() {
    for scope in [OverrideScope::Resource("db".into()), OverrideScope::Node("n2".into())] {
        let mut fixture = StateFixture::with_watchdogs();
        fixture.start_maintenance(scope);
        assert_eq!(fixture.state.nodes["n3"].watchdog, Some(watchdog_report()));
    }
}

#[test]
fn below_feature_level_3_an_expired_lease_is_evidence_in_maintenance() {
    let mut fixture = StateFixture::with_watchdogs();
    fixture.start_maintenance_at_level(OverrideScope::Cluster, Feature::MaintenancePausesWatchdog.level() - 1);
    assert_eq!(fixture.state.nodes["n3"].watchdog, Some(watchdog_report()));
    fixture.suspect("n3");
    fixture.apply_ok(fixture.watchdog_elapsed_command(12_000));
}

#[test]
fn a_watchdog_as_a_later_level_allows_a_migration_and_proves_nothing_about_its_destination() {
    let mut fixture = StateFixture::new();
    fixture.manifests.resource_mut("db").migratable = true;
    let power_switch = fixture.manifests.spec.nodes["n3"].fencing.clone();
    fixture.manifests.spec.use_watchdog("n3");
    fixture.push("2");
    fixture.state.feature_level = FEATURE_LEVEL;
    assert!(fixture.state.watchdog_forbids_migration(&"n3".into()));
    fixture.manifests.spec.nodes.get_mut("n3").unwrap().fencing.splice(0..0, power_switch);
    fixture.push("3");
    fixture.probe_all();
    fixture.run("db@n1");
    fixture.apply_ok(StateFixture::watchdog_command(Some(watchdog_report())));
    fixture.add_assignment("db@n3", Role::Started);
    let migrate = Command::Migrate {
        key: claim_key("db@n1"),
        epoch: fixture.claim_at("db@n1").epoch,
        incarnation: incarnation("n1", 1, 1),
        to: "n3".into(),
        assignment: fixture.state.index,
    };
    fixture.state.feature_level = 5;
    let reason = expect!["live migration is not possible because n3 has only watchdog fencing"];
    assert_not_allowed(fixture.try_apply(migrate.clone()), reason);
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.apply_ok(migrate);

    fixture.suspect("n3");
    let no_evidence =
        Err(WatchdogEvidenceError::MigrationDestination { node: "n3".into(), instance: InstanceId::plain("db") });
    assert_eq!(fixture.state.watchdog_lease_expiry_wait(&"n3".into()), no_evidence);
    fixture.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
    fixture.apply_ok(fixture.report_command("db@n1", ActionKind::Probe, 0, Some(MonitorResult::Running)));
    assert_eq!(fixture.claim_at("db@n3").phase, Phase::Stopping);
    assert_eq!(fixture.state.watchdog_lease_expiry_wait(&"n3".into()), no_evidence, "n3 may not know of its claim");
}
