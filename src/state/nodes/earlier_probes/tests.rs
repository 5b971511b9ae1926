//! What a lost node has probed: what keeps it true, and what ends it.

use crate::testing::claim_key;
use crate::tests::StateFixture;
use crate::{Command, FEATURE_LEVEL, OverrideKind, OverrideScope};
use hafen_model::{MonitorResult, OpName, OperationSettings};

impl StateFixture {
    /// `web` is an address, and `db` has a parameter. All nodes have probed them.
    fn with_probed_services() -> Self {
        let mut fixture = Self::new();
        fixture.state.feature_level = FEATURE_LEVEL;
        fixture.set_address("web", "192.0.2.80");
        fixture.set_size("db", "1");
        fixture.probe_all();
        fixture
    }

    fn push_next(&mut self) {
        self.push(&format!("r{}", self.state.index.0));
    }

    fn set_address(&mut self, name: &str, address: &str) {
        let resource = self.manifests.spec.add_resource(name);
        resource.agent = "ocf:heartbeat:IPaddr2".parse().unwrap();
        resource.params = [("ip".into(), address.into())].into();
        self.push_next();
    }

    fn set_size(&mut self, name: &str, size: &str) {
        self.manifests.resource_mut(name).params.insert("size".into(), size.into());
        self.push_next();
    }

    fn rename_resource(&mut self, old_name: &str, new_name: &str) {
        let resource = self.manifests.spec.resources.remove(old_name).unwrap();
        self.manifests.spec.resources.insert(new_name.into(), resource);
        self.push_next();
    }

    fn clean_up_everything(&mut self) {
        self.apply_ok(Command::ClearFailures { resource: None, node: None, by: "ann".into() });
    }

    fn begin_maintenance_of(&mut self, scope: OverrideScope) {
        let kind = OverrideKind::Maintenance;
        self.apply_ok(Command::SetOverride { scope, kind, by: "ann".into(), reason: String::new(), expires_ms: None });
    }

    fn end_last_maintenance(&mut self) {
        self.apply_ok(Command::ClearOverride { id: self.state.last_override, by: "ann".into() });
    }

    fn waits_for_n3(&self, resource: &str) -> bool {
        self.state.awaits_probe(&resource.into(), &"n3".into())
    }
}

#[test]
fn a_cleanup_adds_nothing_even_before_the_loss_is_noticed() {
    let mut fixture = StateFixture::with_probed_services();
    fixture.clean_up_everything();
    assert!(fixture.waits_for_n3("db"), "an online node must answer");
    fixture.suspect("n3");
    fixture.clean_up_everything();
    assert!(!fixture.waits_for_n3("db"));
    for node in ["n1", "n2"] {
        fixture.apply_ok(fixture.probe_command("db", node, MonitorResult::Stopped));
    }
    fixture.run("db@n1");
}

#[test]
fn a_stop_for_a_commit_counts_as_a_probe_unless_the_address_is_new() {
    let mut fixture = StateFixture::with_probed_services();
    fixture.run("db@n3");
    fixture.run("web@n3");
    fixture.set_size("db", "2");
    fixture.set_address("web", "192.0.2.81");
    fixture.stop("db@n3");
    fixture.stop("web@n3");
    fixture.suspect("n3");
    assert!(!fixture.waits_for_n3("db") && fixture.waits_for_n3("web"));
}

#[test]
fn a_probe_follows_its_service_through_changes_renames_and_reverts() {
    let mut fixture = StateFixture::with_probed_services();
    let first_spec = fixture.manifests.spec.clone();
    fixture.suspect("n3");
    fixture.set_size("db", "2");
    assert!(!fixture.waits_for_n3("db"));
    fixture.rename_resource("db", "shop");
    fixture.set_size("shop", "3");
    assert!(!fixture.waits_for_n3("shop"));
    fixture.manifests.spec.resources.remove("shop");
    fixture.push_next();
    fixture.manifests.spec = first_spec;
    fixture.push_next();
    assert!(!fixture.waits_for_n3("db"));
}

#[test]
fn a_new_service_or_address_needs_the_answer_of_a_lost_node() {
    let mut fixture = StateFixture::with_probed_services();
    fixture.suspect("n3");
    fixture.set_address("web", "192.0.2.81");
    assert!(fixture.waits_for_n3("web"));
    fixture.set_address("shop", "192.0.2.80");
    assert!(!fixture.waits_for_n3("shop"), "n3 has probed this address");
    fixture.manifests.resource_mut("db").agent = "ocf:heartbeat:nginx".parse().unwrap();
    fixture.push_next();
    assert!(fixture.waits_for_n3("db"));
}

hafen_model::found_by!(
    planted_new_address_counts_as_probed,
    NewAddressCountsAsProbed,
    a_new_service_or_address_needs_the_answer_of_a_lost_node
);

#[test]
fn a_name_does_not_pass_its_probe_to_an_address_that_was_not_probed() {
    let mut fixture = StateFixture::with_probed_services();
    fixture.set_address("shop", "192.0.2.81");
    fixture.suspect("n3");
    for (name, address) in [("shop", "192.0.2.80"), ("web", "192.0.2.81")] {
        fixture.manifests.resource_mut(name).params.insert("ip".into(), address.into());
    }
    fixture.push_next();
    assert_eq!((fixture.waits_for_n3("shop"), fixture.waits_for_n3("web")), (false, true));
}

#[test]
fn a_maintenance_adds_nothing_only_if_the_node_has_missed_it() {
    for scope in [OverrideScope::Cluster, OverrideScope::Node("n1".into()), OverrideScope::Resource("db".into())] {
        let mut fixture = StateFixture::with_probed_services();
        fixture.suspect("n3");
        fixture.begin_maintenance_of(scope.clone());
        fixture.end_last_maintenance();
        assert!(!fixture.waits_for_n3("db"), "{scope}");

        let mut fixture = StateFixture::with_probed_services();
        fixture.clean_up_everything();
        fixture.apply_ok(fixture.probe_command("web", "n3", MonitorResult::Stopped));
        fixture.begin_maintenance_of(scope.clone());
        fixture.suspect("n3");
        fixture.clean_up_everything();
        fixture.end_last_maintenance();
        assert!(fixture.waits_for_n3("db"), "{scope}");
        assert_eq!(fixture.waits_for_n3("web"), !matches!(scope, OverrideScope::Resource(_)), "{scope}");
    }
}

#[test]
fn the_maintenance_of_a_node_adds_nothing_to_a_service_of_another_node() {
    for (node, must_wait) in [("n1", true), ("n2", false)] {
        let mut fixture = StateFixture::with_probed_services();
        fixture.run("db@n1");
        fixture.begin_maintenance_of(OverrideScope::Node(node.into()));
        fixture.suspect("n3");
        fixture.end_last_maintenance();
        assert_eq!(fixture.waits_for_n3("db"), must_wait, "{node}");
    }
}

#[test]
fn a_probe_does_not_cover_a_parameter_that_the_lost_node_uses_for_another_resource() {
    let mut fixture = StateFixture::with_probed_services();
    fixture.manifests.spec.add_resource("other");
    fixture.set_size("other", "2");
    for node in ["n1", "n2", "n3"] {
        fixture.apply_ok(fixture.probe_command("other", node, MonitorResult::Stopped));
    }
    fixture.run("other@n3");
    fixture.suspect("n3");
    fixture.set_size("other", "3");
    fixture.set_size("db", "2");
    assert!(fixture.waits_for_n3("db"));
    fixture.set_size("db", "4");
    assert!(!fixture.waits_for_n3("db"));
}

#[test]
fn a_node_that_is_lost_in_its_own_maintenance_must_answer_only_at_its_end() {
    let mut fixture = StateFixture::with_probed_services();
    fixture.begin_maintenance_of(OverrideScope::Node("n3".into()));
    fixture.suspect("n3");
    fixture.set_size("db", "2");
    assert!(!fixture.waits_for_n3("db"));
    fixture.end_last_maintenance();
    assert!(fixture.waits_for_n3("db"));
}

#[test]
fn a_node_that_has_returned_must_probe_again() {
    let mut fixture = StateFixture::with_probed_services();
    fixture.suspect("n3");
    fixture.clean_up_everything();
    let node = &fixture.state.nodes["n3"];
    let (boot, number) = (node.incarnation.boot.clone(), node.last_suspicion);
    fixture.apply_ok(Command::ClearSuspicion { leader: fixture.leader(), node: "n3".into(), boot, number });
    fixture.suspect("n3");
    assert!(fixture.waits_for_n3("db"));
}

#[test]
fn a_service_that_left_git_long_before_the_loss_is_new() {
    for (elapsed_ms, is_new) in [(5_000, false), (3_600_000, true)] {
        let mut fixture = StateFixture::with_probed_services();
        let first_spec = fixture.manifests.spec.clone();
        fixture.manifests.spec.resources.remove("db");
        fixture.push_next();
        let at_ms = fixture.state.target.as_ref().unwrap().accepted_ms + elapsed_ms;
        fixture.state.now_ms = at_ms;
        let commands = vec![fixture.suspect_command("n3")];
        fixture.state.suppose().commit(commands, at_ms).unwrap();
        fixture.manifests.spec = first_spec;
        fixture.push_next();
        assert_eq!(fixture.waits_for_n3("db"), is_new);
    }
}

#[test]
fn a_guest_may_have_been_moved_only_to_a_node_that_was_lost_since_its_last_monitor() {
    for (elapsed_ms, began_before_loss, may_be_there) in
        [(5_000, false, true), (3_600_000, false, false), (3_600_000, true, true)]
    {
        let mut fixture = StateFixture::with_probed_services();
        let monitor = fixture.manifests.resource_mut("db").operations.get_mut(&OpName::Monitor).unwrap();
        monitor.interval = OperationSettings::DEFAULT_INTERVAL;
        fixture.push_next();
        let index_before_loss = fixture.state.index;
        fixture.suspect("n3");
        let began = if began_before_loss { index_before_loss } else { fixture.state.index };
        let lost_at_ms = fixture.state.nodes["n3"].since_ms;
        fixture.state.look_for_moved_instance(&"db".into(), lost_at_ms + elapsed_ms, began);
        assert_eq!(fixture.waits_for_n3("db"), may_be_there);
    }
}

#[test]
fn nothing_is_kept_once_all_nodes_have_answered() {
    let mut fixture = StateFixture::with_probed_services();
    fixture.clean_up_everything();
    fixture.probe_all();
    fixture.set_size("db", "2");
    fixture.probe_all();
    assert_eq!(fixture.state.earlier_probes, Default::default());
}

#[test]
fn a_probe_that_cannot_be_run_holds_up_only_what_is_new() {
    let mut fixture = StateFixture::with_probed_services();
    let incarnation = fixture.state.nodes["n3"].incarnation.clone();
    let not_run = |name: &str| Command::ProbeNotRun {
        resource: name.into(),
        node: "n3".into(),
        incarnation: incarnation.clone(),
    };
    fixture.set_size("db", "2");
    fixture.set_address("web", "192.0.2.81");
    assert!(fixture.try_apply(not_run("web")).is_err());
    fixture.apply_ok(not_run("db"));
    assert!(fixture.waits_for_n3("web") && !fixture.waits_for_n3("db"));
    for node in ["n1", "n2"] {
        fixture.apply_ok(fixture.probe_command("db", node, MonitorResult::Stopped));
    }
    assert_eq!(fixture.state.first_unprobed_node_for(&claim_key("db@n1")), None);
    assert_eq!(fixture.state.first_unprobed_node_for(&claim_key("db@n3")), Some(&"n3".into()));

    fixture.apply_ok(fixture.probe_command("db", "n3", MonitorResult::Stopped));
    fixture.clean_up_everything();
    assert!(fixture.waits_for_n3("db"), "a node that can probe again must answer");
}

#[test]
fn a_revert_waits_only_for_a_node_that_has_had_time_to_start_the_service() {
    for (has_probed, elapsed_ms, is_new) in [(false, 3_600_000, false), (true, 5_000, false), (true, 3_600_000, true)] {
        let mut fixture = StateFixture::with_probed_services();
        fixture.manifests.spec.resources.remove("web");
        fixture.set_address("shop", "192.0.2.81");
        if has_probed {
            fixture.apply_ok(fixture.probe_command("shop", "n3", MonitorResult::Stopped));
        }
        fixture.state.now_ms += elapsed_ms;
        fixture.manifests.spec.resources.remove("shop");
        fixture.set_address("web", "192.0.2.80");
        assert_eq!(fixture.state.can_replace_probe(&"web".into(), &"n3".into()), !is_new);
    }
}
