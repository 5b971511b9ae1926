//! The claims of stateless services: when an expired lease ends them, and when it does not.

use super::*;

const TTL_MS: u64 = 4_500;

impl StateFixture {
    /// `n3` runs `db` and `web`. Only `web` is stateless.
    pub(crate) fn with_stateless_web() -> Self {
        let mut fixture = Self::with_feature_level_5();
        fixture.set_stateless(&["web"], "2");
        fixture.run("db@n3");
        fixture.run("web@n3");
        fixture
    }

    /// `web` is a stateless address, and runs as `key_text` says.
    fn with_stateless_address(key_text: &str) -> Self {
        let mut fixture = Self::with_feature_level_5();
        fixture.make_address("web", "192.0.2.80");
        fixture.set_stateless(&["web"], "2");
        fixture.probe_all();
        fixture.run(key_text);
        fixture
    }

    fn with_feature_level_5() -> Self {
        let mut fixture = Self::new();
        fixture.state.feature_level = 5;
        fixture.manifests.spec.cluster.detection = FailureDetection::DEFAULT;
        fixture
    }

    fn set_stateless(&mut self, resources: &[&str], revision: &str) {
        self.manifests.spec.stateless = resources.iter().map(|name| (*name).into()).collect();
        self.push(revision);
    }

    fn make_address(&mut self, name: &str, address: &str) {
        let resource = self.manifests.spec.add_resource(name);
        resource.agent = "ocf:heartbeat:IPaddr2".parse().unwrap();
        resource.params.insert("ip".into(), address.into());
    }

    /// Whether a start of this resource would wait for n3, if that were lost now.
    fn awaits_probe_after_expiry(&self, resource: &str) -> bool {
        self.state_after_expiry().awaits_probe(&resource.into(), &"n3".into())
    }

    pub(crate) fn expire_command(&self, waited_ms: u64) -> Command {
        let node = &self.state.nodes["n3"];
        let (boot, suspicion) = (node.incarnation.boot.clone(), node.last_suspicion);
        Command::Lease(LeaseCommand::Expire { leader: self.leader(), node: "n3".into(), boot, suspicion, waited_ms })
    }

    pub(super) fn lease_report_command(&self) -> Command {
        self.lease_report_of("n3")
    }

    fn lease_report_of(&self, node: &str) -> Command {
        let incarnation = self.state.nodes[node].incarnation.clone();
        Command::Lease(LeaseCommand::Report { node: node.into(), incarnation, seen_index: self.state.index })
    }

    fn clear_suspicion_of_n3(&self) -> Command {
        let node = &self.state.nodes["n3"];
        let (boot, number) = (node.incarnation.boot.clone(), node.last_suspicion);
        Command::ClearSuspicion { leader: self.leader(), node: "n3".into(), boot, number }
    }

    /// The claims that would be left if n3 were lost now.
    fn claims_after_expiry(&self) -> Vec<String> {
        self.state_after_expiry().claims.keys().map(|key| key.instance.to_string()).collect()
    }

    fn state_after_expiry(&self) -> State {
        let mut fixture = Self { state: self.state.clone(), manifests: TestCluster::new(&[]) };
        fixture.suspect("n3");
        fixture.apply_ok(fixture.expire_command(60_000));
        fixture.state
    }
}

#[test]
fn an_expired_lease_ends_only_the_stateless_claims_and_the_node_stays_suspect() {
    let mut fixture = StateFixture::with_stateless_web();
    assert_not_allowed(fixture.try_apply(fixture.expire_command(TTL_MS)), expect!["n3 has responded again"]);
    fixture.suspect("n3");
    assert_not_allowed(
        fixture.try_apply(fixture.expire_command(TTL_MS - 1)),
        expect!["the lease of n3 lasts 4500 ms; only 4499 ms have passed"],
    );
    fixture.apply_ok(fixture.expire_command(TTL_MS));
    assert_eq!(Vec::from_iter(fixture.state.claims.keys()), [&claim_key("db@n3")]);
    assert_eq!(fixture.membership("n3"), Membership::Suspect);
    fixture.run("web@n1");
    fixture.add_assignment("db@n1", Role::Started);
    assert!(fixture.claim("db@n1").is_err());
}

#[test]
fn a_node_returns_only_after_the_expiry_and_must_stop_its_services() {
    let mut fixture = StateFixture::with_stateless_web();
    fixture.suspect("n3");
    let decided_before_expiry = fixture.clear_suspicion_of_n3();
    fixture.apply_ok(fixture.expire_command(TTL_MS));
    assert!(fixture.try_apply(decided_before_expiry).is_err());
    fixture.apply_ok(fixture.clear_suspicion_of_n3());
    assert_eq!(["db@n3", "web@n3"].map(|key| fixture.claim_at(key).phase), [Phase::Running, Phase::Stopping]);
    fixture.release("web@n3").unwrap();
    assert!(fixture.state.leases.is_empty());
}

#[test]
fn a_service_that_runs_becomes_leased_by_the_report_of_its_node() {
    let mut fixture = StateFixture::with_feature_level_5();
    fixture.run("web@n3");
    let report_before_commit = fixture.lease_report_command();
    fixture.set_stateless(&["web"], "2");
    assert_eq!(fixture.try_apply(report_before_commit), Err(Refusal::StaleObservation));
    assert_eq!(fixture.claims_after_expiry(), ["web"], "its address has no lifetime yet");
    fixture.apply_ok(fixture.lease_report_command());
    assert!(fixture.claims_after_expiry().is_empty());
    fixture.set_stateless(&["db"], "3");
    assert_eq!(fixture.claims_after_expiry(), ["web"]);
}

#[test]
fn a_claim_is_not_leased_from_a_maintenance_until_the_next_report() {
    for scope in [OverrideScope::Cluster, OverrideScope::Node("n3".into()), OverrideScope::Resource("web".into())] {
        let mut fixture = StateFixture::with_stateless_web();
        let (kind, by, reason) = (OverrideKind::Maintenance, "ann".to_owned(), String::new());
        fixture.apply_ok(Command::SetOverride { scope, kind, by, reason, expires_ms: None });
        let report_in_maintenance = fixture.lease_report_command();
        assert_eq!(fixture.claims_after_expiry(), ["db", "web"]);
        fixture.apply_ok(Command::ClearOverride { id: fixture.state.last_override, by: "ann".into() });
        assert_eq!(fixture.try_apply(report_in_maintenance), Err(Refusal::NothingToDo));
        assert_eq!(fixture.claims_after_expiry(), ["db", "web"]);
        fixture.apply_ok(fixture.lease_report_command());
        assert_eq!(fixture.claims_after_expiry(), ["db"]);
    }
}

#[test]
fn a_commit_lengthens_a_lease_at_once_but_only_the_node_shortens_it() {
    let mut fixture = StateFixture::with_stateless_web();
    let ttl_ms = |fixture: &StateFixture| fixture.state.leases["n3"].ttl.as_millis();
    fixture.manifests.spec.cluster.detection.suspect_after = std::time::Duration::from_secs(10);
    fixture.push("3");
    assert_eq!(ttl_ms(&fixture), 11_000);
    fixture.manifests.spec.cluster.detection = FailureDetection::DEFAULT;
    fixture.push("4");
    assert_eq!(ttl_ms(&fixture), 11_000);
    fixture.apply_ok(fixture.lease_report_command());
    assert_eq!(ttl_ms(&fixture), 4_500);
}

#[test]
fn an_expired_lease_replaces_a_probe_unless_the_address_was_in_maintenance() {
    let mut fixture = StateFixture::with_feature_level_5();
    fixture.make_address("db", "192.0.2.81");
    fixture.make_address("web", "192.0.2.80");
    fixture.set_stateless(&["db", "web"], "2");
    fixture.probe_all();
    let (scope, kind) = (OverrideScope::Resource("web".into()), OverrideKind::Maintenance);
    fixture.apply_ok(Command::SetOverride { scope, kind, by: "ann".into(), reason: String::new(), expires_ms: None });
    fixture.suspect("n3");
    fixture.apply_ok(fixture.expire_command(TTL_MS));
    fixture.apply_ok(Command::ClearOverride { id: fixture.state.last_override, by: "ann".into() });
    fixture.state.require_reprobe(&"db".into());
    fixture.probe_all();
    let unprobed_node = |fixture: &StateFixture, name: &str| fixture.state.first_unprobed_node(&name.into()).cloned();
    assert_eq!(["db", "web"].map(|name| unprobed_node(&fixture, name)), [None, Some("n3".into())]);
    fixture.apply_ok(fixture.clear_suspicion_of_n3());
    fixture.probe_all();
    assert!(!fixture.awaits_probe_after_expiry("web"));
}

#[test]
fn an_address_that_still_runs_after_a_maintenance_needs_no_probe_of_a_lost_node() {
    for (reading, awaits_probe) in [(MonitorResult::Running, false), (MonitorResult::Stopped, true)] {
        let mut fixture = StateFixture::with_stateless_address("web@n1");
        fixture.suspect("n3");
        fixture.apply_ok(fixture.expire_command(TTL_MS));
        let (scope, kind, by) = (OverrideScope::Cluster, OverrideKind::Maintenance, "ann".to_owned());
        fixture.apply_ok(Command::SetOverride { scope, kind, by, reason: String::new(), expires_ms: None });
        fixture.apply_ok(Command::ClearOverride { id: fixture.state.last_override, by: "ann".into() });
        assert_eq!(fixture.try_apply(fixture.lease_report_of("n1")), Err(Refusal::NothingToDo));
        fixture.monitor("web@n1", reading).unwrap();
        fixture.apply_ok(fixture.lease_report_of("n1"));
        assert_eq!(fixture.state.awaits_probe(&"web".into(), &"n3".into()), awaits_probe, "{reading:?}");
    }
}

#[test]
fn an_address_that_a_revert_brings_back_needs_no_probe_of_a_node_that_was_lost_meanwhile() {
    for is_removed in [false, true] {
        let mut fixture = StateFixture::with_stateless_address("web@n3");
        let previous_spec = fixture.manifests.spec.clone();
        if is_removed {
            fixture.suspect("n3");
            fixture.manifests.spec.resources.remove("web");
            fixture.set_stateless(&[], "3");
        } else {
            fixture.make_address("web", "192.0.2.81");
            fixture.push("3");
            fixture.suspect("n3");
        }
        fixture.apply_ok(fixture.expire_command(TTL_MS));
        fixture.manifests.spec = previous_spec;
        fixture.push("4");
        assert!(!fixture.state.awaits_probe(&"web".into(), &"n3".into()), "{is_removed}");
    }
}

#[test]
fn a_node_that_responds_must_probe_an_address_that_returns_to_git() {
    let mut fixture = StateFixture::with_stateless_address("web@n1");
    fixture.stop("web@n1");
    fixture.make_address("web", "192.0.2.81");
    fixture.push("3");
    fixture.probe_all();
    fixture.make_address("web", "192.0.2.80");
    fixture.push("4");
    assert!(fixture.awaits_probe_after_expiry("web"));
}

#[test]
fn a_lease_expires_although_a_commit_has_made_its_node_a_witness() {
    let mut fixture = StateFixture::with_stateless_web();
    fixture.manifests.spec.nodes.get_mut("n3").unwrap().role = hafen_model::NodeRole::Witness;
    fixture.push("3");
    assert_eq!(fixture.claims_after_expiry(), ["db"]);
}

#[test]
fn after_a_recovery_stateless_services_wait_for_the_excluded_nodes() {
    for has_expired_before in [false, true] {
        let mut fixture = StateFixture::with_stateless_web();
        fixture.suspect("n3");
        if has_expired_before {
            fixture.apply_ok(fixture.expire_command(TTL_MS));
        }
        let (by, reason) = ("ann".to_owned(), String::new());
        fixture.state.admitted.insert("n1".into(), AdmittedNode { addresses: Vec::new(), port: 7443 });
        fixture.apply_ok(Command::Recover { node: "n1".into(), generation: 1, nodes_off: Vec::new(), by, reason });
        assert_eq!(fixture.try_apply(fixture.expire_command(60_000)), Err(Refusal::NothingToDo));
        assert!(fixture.state.awaits_probe(&"web".into(), &"n2".into()), "n2 may have taken it over");
        assert_eq!(fixture.state.awaits_probe(&"web".into(), &"n3".into()), has_expired_before);
    }
}

#[test]
fn an_expired_lease_replaces_no_probe_of_a_new_address() {
    let mut fixture = StateFixture::with_feature_level_5();
    fixture.make_address("web", "192.0.2.80");
    fixture.manifests.spec.add_resource("proxy");
    fixture.set_stateless(&["web", "proxy"], "2");
    assert_eq!(["web", "proxy"].map(|name| fixture.awaits_probe_after_expiry(name)), [true, false]);
    fixture.probe_all();
    fixture.run("web@n3");
    assert!(!fixture.awaits_probe_after_expiry("web"));

    fixture.make_address("web", "192.0.2.81");
    fixture.push("3");
    assert!(fixture.awaits_probe_after_expiry("web"), "n3 has a claim only on the previous address");
}

#[test]
fn an_address_that_was_probed_needs_no_probe_under_another_name() {
    let mut fixture = StateFixture::with_feature_level_5();
    fixture.make_address("web", "192.0.2.80");
    fixture.set_stateless(&["web"], "2");
    fixture.probe_all();
    fixture.manifests.spec.resources.remove("web");
    fixture.make_address("shop", "192.0.2.80");
    fixture.manifests.resource_mut("shop").params.insert("nic".into(), "eth1".into());
    fixture.set_stateless(&["shop"], "3");
    assert!(!fixture.awaits_probe_after_expiry("shop"));
}

#[test]
fn an_expired_lease_replaces_no_probe_of_an_address_that_was_abandoned_on_its_node() {
    for (was_stateless, next_name) in [(false, "web"), (true, "web"), (false, "shop"), (true, "shop")] {
        let mut fixture = StateFixture::with_feature_level_5();
        fixture.make_address("web", "192.0.2.80");
        fixture.set_stateless(if was_stateless { &["web"] } else { &[] }, "2");
        fixture.probe_all();
        fixture.run("web@n3");
        fixture.manifests.resource_mut("web").managed = false;
        fixture.push("3");
        fixture.manifests.spec.resources.remove("web");
        if next_name == "web" {
            fixture.set_stateless(&[], "4");
        }
        fixture.make_address(next_name, "192.0.2.80");
        fixture.set_stateless(&[next_name], "5");
        assert!(fixture.awaits_probe_after_expiry(next_name), "{was_stateless} {next_name}");
    }
}

#[test]
fn a_service_whose_node_was_lost_in_its_maintenance_waits_only_if_it_has_an_address() {
    for (mut fixture, has_address) in
        [(StateFixture::with_stateless_web(), false), (StateFixture::with_stateless_address("web@n3"), true)]
    {
        fixture.state.feature_level = FEATURE_LEVEL;
        let (scope, kind) = (OverrideScope::Resource("web".into()), OverrideKind::Maintenance);
        fixture.apply_ok(Command::SetOverride {
            scope,
            kind,
            by: "ann".into(),
            reason: String::new(),
            expires_ms: None,
        });
        fixture.suspect("n3");
        fixture.apply_ok(fixture.expire_command(TTL_MS));
        assert!(fixture.state.has_claims(&"web".into()));
        fixture.apply_ok(Command::ClearOverride { id: fixture.state.last_override, by: "ann".into() });
        assert_eq!(fixture.state.has_claims(&"web".into()), has_address);
        fixture.apply_ok(fixture.clear_suspicion_of_n3());
        assert_eq!(fixture.claim_at("web@n3").phase == Phase::Running, has_address);
    }
}

#[test]
fn a_maintenance_that_begins_after_the_loss_only_postpones_the_recovery_of_an_address() {
    for (scope, is_recovered) in [
        (OverrideScope::Cluster, true),
        (OverrideScope::Resource("web".into()), true),
        (OverrideScope::Node("n3".into()), false),
    ] {
        for expires_in_maintenance in [true, false] {
            let mut fixture = StateFixture::with_stateless_address("web@n3");
            fixture.state.feature_level = FEATURE_LEVEL;
            fixture.suspect("n3");
            let (kind, by, reason) = (OverrideKind::Maintenance, "ann".to_owned(), String::new());
            fixture.apply_ok(Command::SetOverride { scope: scope.clone(), kind, by, reason, expires_ms: None });
            if expires_in_maintenance {
                fixture.apply_ok(fixture.expire_command(TTL_MS));
                assert!(fixture.state.has_claims(&"web".into()));
            }
            fixture.apply_ok(Command::ClearOverride { id: fixture.state.last_override, by: "ann".into() });
            if !expires_in_maintenance {
                fixture.apply_ok(fixture.expire_command(TTL_MS));
            }
            let waits =
                fixture.state.has_claims(&"web".into()) || fixture.state.awaits_probe(&"web".into(), &"n3".into());
            assert_eq!(waits, !is_recovered, "{scope:?}, {expires_in_maintenance}");
        }
    }
}
