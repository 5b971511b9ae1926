//! Tests the import with small CIBs.

use super::*;
use crate::omissions::format_omissions;
use expect_test::expect;
use hafen_manifest::{Purpose, SourceFile, load_for_purpose};
use hafen_model::{
    AgentCatalogue, DeepMonitor, Discovery, Location, MonitorDepths, NodeSelector, OnLoss, OrderStrength, ResourceId,
    Role, Strength, TargetRole,
};
use hafen_state::{Membership, Phase};

const NODES: &str = r#"<nodes><node id="1" uname="a"/><node id="2" uname="b"/></nodes>"#;

/// Imports a CIB of the two online nodes `a` and `b` with these XML sections. `history` is the operation history of
/// node `a`.
fn import_cib(options: &str, resources: &str, constraints: &str, history: &str) -> CibImport {
    let online_attrs = r#"in_ccm="true" crmd="online" join="member" expected="member""#;
    let text = format!(
        r#"<cib have-quorum="1"><configuration>
        <crm_config><cluster_property_set id="o">{options}</cluster_property_set></crm_config>{NODES}
        <resources>{resources}</resources><constraints>{constraints}</constraints></configuration>
        <status><node_state id="1" uname="a" {online_attrs}>{history}</node_state><node_state id="2" uname="b" {online_attrs}/></status></cib>"#
    );
    import(&text, Some(1_000_000)).unwrap()
}

fn nvpair(name: &str, value: &str) -> String {
    format!(r#"<nvpair id="{name}" name="{name}" value="{value}"/>"#)
}

fn meta_attributes(pairs: &str) -> String {
    format!(r#"<meta_attributes id="m">{pairs}</meta_attributes>"#)
}

fn dummy_primitive(id: &str, children: &str) -> String {
    format!(r#"<primitive id="{id}" class="ocf" provider="pacemaker" type="Dummy">{children}</primitive>"#)
}

/// The XML of a resource's operation history. Each of `operations` has the form
/// `OPERATION/INTERVAL_MS/EXIT_CODE/EXPECTED_EXIT_CODE`, and the oldest comes first.
fn history_xml(resource: &str, operations: &[&str]) -> String {
    let operation_xml = |(call, op): (usize, &&str)| {
        let parts: Vec<&str> = op.split('/').collect();
        format!(
            r#"<lrm_rsc_op id="{resource}_{call}" operation="{}" interval="{}" rc-code="{}" op-status="0" call-id="{call}"
            transition-key="1:1:{}:x" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8"/>"#,
            parts[0], parts[1], parts[2], parts[3]
        )
    };
    let operations: String = operations.iter().enumerate().map(operation_xml).collect();
    format!(
        r#"<lrm id="1"><lrm_resources><lrm_resource id="{resource}" class="ocf" provider="pacemaker" type="Dummy">{operations}</lrm_resource></lrm_resources></lrm>"#
    )
}

#[test]
fn xml_that_is_no_cib_is_refused() {
    assert!(matches!(import("<cib/>", None), Err(ImportError::NoConfiguration)));
    assert!(matches!(import("<html/>", None), Err(ImportError::NotACib { .. })));
    assert!(matches!(import("<cib>", None), Err(ImportError::Xml(_))));
}

#[test]
fn a_configuration_alone_is_a_cib_without_a_status() {
    let whole_cib =
        format!("<cib><configuration>{NODES}<resources>{}</resources></configuration></cib>", dummy_primitive("x", ""));
    let configuration_only = whole_cib.replace("<cib>", "").replace("</cib>", "");
    let [whole_cib, configuration_only] = [whole_cib, configuration_only].map(|text| import(&text, None).unwrap());
    assert_eq!((whole_cib.spec, whole_cib.state), (configuration_only.spec, configuration_only.state));
    expect![[r#"
        [harmless] line 1: configuration: this file holds no status (the file of a node never does): planned as if all nodes were up and nothing ran; `cibadmin --query` has both
    "#]].assert_eq(&format_omissions(&configuration_only.omissions));
}

#[test]
fn a_member_inherits_settings_and_priority_from_its_group() {
    let member = dummy_primitive("x", &meta_attributes(&nvpair("priority", "7")));
    let group = format!(
        r#"<group id="g">{}{member}</group>"#,
        meta_attributes(&(nvpair("priority", "5") + &nvpair("is-managed", "no")))
    );
    let imported = import_cib("", &group, "", "");
    let member_resource = &imported.spec.resources["x"];
    // A group is placed as a whole, so the group's priority replaces that of its member.
    assert_eq!((member_resource.priority, member_resource.managed, member_resource.stickiness), (5, false, 0));
    assert!(imported.spec.groups["g"].rank < member_resource.rank);
}

fn instance_attributes(pairs: String) -> String {
    format!("<instance_attributes id=\"i\">{pairs}</instance_attributes>")
}

#[test]
fn members_get_the_parameters_of_their_group_and_clone_and_the_nearest_count() {
    let members = dummy_primitive("x", &instance_attributes(nvpair("delay", "own"))) + &dummy_primitive("y", "");
    let group = format!(
        r#"<group id="g">{}{members}</group>"#,
        instance_attributes(nvpair("delay", "group") + &nvpair("fake", "group"))
    );
    let clone = format!(
        r#"<clone id="c">{}{group}</clone>"#,
        instance_attributes(nvpair("fake", "clone") + &nvpair("state", "clone"))
    );
    let imported = import_cib("", &clone, "", "");
    let format_params_of = |name: &str| {
        let pairs = imported.spec.resources[name].params.iter().map(|(name, value)| format!("{name}={value}"));
        pairs.collect::<Vec<_>>().join(" ")
    };
    assert_eq!(format_params_of("x"), "delay=own fake=group state=clone");
    assert_eq!(format_params_of("y"), "delay=group fake=group state=clone");
    assert!(imported.omissions.is_empty(), "{:?}", imported.omissions);
}

fn target_role_in_clone(primitive_meta: &str, clone_meta: &str) -> TargetRole {
    let clone = format!(
        r#"<clone id="c">{}{}</clone>"#,
        meta_attributes(clone_meta),
        dummy_primitive("x", &meta_attributes(primitive_meta))
    );
    import_cib("", &clone, "", "").spec.resources["x"].target_role
}

#[test]
fn the_nearest_target_role_counts_and_default_means_unset() {
    let started_pair = nvpair("target-role", "Started");
    let stopped_pair = nvpair("target-role", "Stopped");
    assert_eq!(target_role_in_clone(&started_pair, &stopped_pair), TargetRole::Started);
    assert_eq!(target_role_in_clone("", &stopped_pair), TargetRole::Stopped);
    assert_eq!(target_role_in_clone(&stopped_pair, &started_pair), TargetRole::Stopped);
    assert_eq!(target_role_in_clone(&nvpair("target-role", "#default"), &stopped_pair), TargetRole::Stopped);
}

#[test]
fn a_rule_names_its_nodes_and_infinity_leaves_others_to_fall_back_on() {
    let rule = r##"<rsc_location id="l" rsc="x"><rule id="r" score="INFINITY">
        <expression id="e" attribute="#uname" operation="eq" value="a"/></rule></rsc_location>"##;
    let imported = import_cib("", &dummy_primitive("x", ""), rule, "");
    let location = &imported.spec.locations["l"];
    assert_eq!((location.strength, location.weight), (Strength::Preferred, 1_000_000));
    assert_eq!(location.nodes, hafen_model::NodeSelector::Names(vec!["a".into()]));
}

fn node_name_rule_xml(id: &str, node: &str, score: &str) -> String {
    let name = format!(r##"<expression id="e{id}" attribute="#uname" operation="eq" value="{node}"/>"##);
    format!(r#"<rule id="{id}" score="{score}">{name}</rule>"#)
}

#[test]
fn several_rules_with_exclusive_discovery_forbid_no_node_of_another_constraint() {
    let rules = node_name_rule_xml("r1", "a", "10") + &node_name_rule_xml("r2", "b", "20");
    let location = format!(r#"<rsc_location id="l" rsc="x" resource-discovery="exclusive">{rules}</rsc_location>"#);
    let imported = import_cib("", &dummy_primitive("x", ""), &location, "");
    assert!(imported.spec.locations.values().all(|location| location.strength == Strength::Preferred));
    let is_exclusive = |location: &&Location| location.discovery == Discovery::Exclusive;
    let exclusive_locations: Vec<&Location> = imported.spec.locations.values().filter(is_exclusive).collect();
    let both_nodes = NodeSelector::Names(vec!["a".into(), "b".into()]);
    assert!(
        matches!(exclusive_locations.as_slice(), [only] if only.nodes == both_nodes && only.weight == 0),
        "{exclusive_locations:?}"
    );
}

fn resource_set_xml(id: &str, members: [&str; 2], extra_attrs: &str) -> String {
    let [first, second] = members;
    format!(
        r#"<resource_set id="{id}" {extra_attrs}><resource_ref id="{first}"/><resource_ref id="{second}"/></resource_set>"#
    )
}

#[test]
fn sets_are_taken_apart_into_pairs() {
    let resources: String = ["w", "x", "y", "z"].iter().map(|id| dummy_primitive(id, "")).collect();
    let sets = resource_set_xml("s", ["w", "x"], "") + &resource_set_xml("t", ["y", "z"], r#"sequential="false""#);
    let order = format!(r#"<rsc_order id="o" kind="Optional">{sets}</rsc_order>"#);
    let imported = import_cib("", &resources, &order, "");
    let pairs: Vec<(&str, &str)> =
        imported.spec.orders.values().map(|o| (o.first.resource.as_str(), o.then.resource.as_str())).collect();
    assert_eq!(pairs, [("w", "x"), ("x", "y"), ("x", "z")]);
    assert!(imported.spec.orders.values().all(|order| order.strength == OrderStrength::Advisory));
    let colocation = format!(r#"<rsc_colocation id="k" score="INFINITY">{sets}</rsc_colocation>"#);
    let imported = import_cib("", &resources, &colocation, "");
    let colocations = imported.spec.colocations.values();
    let pairs: Vec<(&str, &str)> =
        colocations.map(|k| (k.resource.resource.as_str(), k.with.resource.as_str())).collect();
    assert_eq!(pairs, [("x", "w"), ("w", "y"), ("w", "z")]);
}

#[test]
fn a_running_resource_becomes_a_claim_and_a_stopped_one_a_probe() {
    let imported = import_cib("", &dummy_primitive("x", ""), "", &history_xml("x", &["monitor/0/7/7", "start/0/0/0"]));
    let (key, claim) = imported.state.claims.iter().next().unwrap();
    assert_eq!((key.to_string(), claim.phase, claim.role), ("x@a".to_owned(), Phase::Running, Role::Started));
    assert!(claim.failure.is_none());
    let imported = import_cib("", &dummy_primitive("x", ""), "", &history_xml("x", &["start/0/0/0", "stop/0/0/0"]));
    assert!(imported.state.claims.is_empty());
    assert_eq!(imported.state.probes.len(), 1);
}

fn claim_has_failure(operations: &[&str]) -> Option<bool> {
    let imported = import_cib("", &dummy_primitive("x", ""), "", &history_xml("x", operations));
    imported.state.claims.values().next().map(|claim| claim.failure.is_some())
}

#[test]
fn an_unexpected_result_is_a_failure_and_a_stop_clears_it() {
    assert_eq!(claim_has_failure(&["start/0/0/0", "monitor/10000/7/0"]), Some(true));
    assert_eq!(claim_has_failure(&["monitor/0/0/7"]), Some(false));
    assert_eq!(claim_has_failure(&["start/0/1/0"]), Some(true));
    assert_eq!(claim_has_failure(&["start/0/1/0", "stop/0/0/0"]), None);
}

#[test]
fn a_failed_stop_fences_where_it_can_and_blocks_where_it_cannot() {
    let operations = history_xml("x", &["start/0/0/0", "stop/0/1/0"]);
    let fence_and_block_flags_with = |fencing: &str| {
        let imported = import_cib(&nvpair("stonith-enabled", fencing), &dummy_primitive("x", ""), "", &operations);
        let failure = imported.state.claims.values().next().and_then(|claim| claim.failure.clone()).unwrap();
        (failure.fence, failure.blocked)
    };
    assert_eq!(fence_and_block_flags_with("true"), (true, false));
    assert_eq!(fence_and_block_flags_with("false"), (false, true));
}

#[test]
fn changed_parameters_show_in_the_digest() {
    let params = format!(r#"<instance_attributes id="i">{}</instance_attributes>"#, nvpair("fake", "new"));
    let imported = import_cib("", &dummy_primitive("x", &params), "", &history_xml("x", &["start/0/0/0"]));
    let claim = imported.state.claims.values().next().unwrap();
    assert_ne!(claim.definition, imported.state.current_definitions[&ResourceId::new("x")]);
    let imported = import_cib("", &dummy_primitive("x", ""), "", &history_xml("x", &["start/0/0/0"]));
    let claim = imported.state.claims.values().next().unwrap();
    assert_eq!(claim.definition, imported.state.current_definitions[&ResourceId::new("x")]);
}

#[test]
fn a_clone_instance_keeps_its_recorded_number() {
    let clone = format!(r#"<clone id="c">{}</clone>"#, dummy_primitive("x", ""));
    let imported = import_cib("", &clone, "", &history_xml("x:1", &["start/0/0/0"]));
    assert_eq!(imported.state.claims.keys().next().unwrap().to_string(), "x:1@a");
}

fn imported_membership(state: &str, options: &str) -> Option<Membership> {
    let text = format!(
        r#"<cib><configuration><crm_config><cluster_property_set id="o">{options}</cluster_property_set></crm_config>
            <nodes><node id="1" uname="a"/></nodes></configuration><status>{state}</status></cib>"#
    );
    let imported = import(&text, None).unwrap();
    imported.state.nodes.get(&NodeId::new("a")).map(|node| node.membership)
}

fn node_state_xml(attributes: &str) -> String {
    format!(r#"<node_state id="1" {attributes}/>"#)
}

#[test]
fn nodes_are_online_unclean_or_gone() {
    let member_attrs = r#"join="member" expected="member""#;
    let membership_with =
        |attributes: &str| imported_membership(&node_state_xml(&format!("{attributes} {member_attrs}")), "");
    assert_eq!(membership_with(r#"in_ccm="1700000000" crmd="1700000000""#), Some(Membership::Online));
    assert_eq!(membership_with(r#"in_ccm="false" crmd="offline""#), Some(Membership::Suspect));
    assert_eq!(membership_with(r#"in_ccm="true" crmd="offline""#), Some(Membership::Suspect));
    assert_eq!(
        imported_membership(&node_state_xml(r#"in_ccm="false" crmd="offline" join="down" expected="down""#), ""),
        Some(Membership::Left)
    );
    assert_eq!(
        imported_membership(&node_state_xml(r#"in_ccm="true" crmd="online" join="pending" expected="down""#), ""),
        Some(Membership::Joining)
    );
    assert_eq!(imported_membership("", ""), Some(Membership::Suspect));
    assert_eq!(imported_membership("", &nvpair("startup-fencing", "false")), None);
}

fn cib_with_colocation(fencing: &str, status: &str) -> String {
    let resources = dummy_primitive("x", "") + &dummy_primitive("y", "");
    let constraint = r#"<rsc_colocation id="k" score="INFINITY" rsc="y" with-rsc="x"/>"#;
    format!(
        r#"<cib have-quorum="0" colour="red"><configuration><crm_config><cluster_property_set id="o">{}
            </cluster_property_set></crm_config>{NODES}<resources>{resources}</resources>
            <constraints>{constraint}</constraints></configuration>{status}</cib>"#,
        nvpair("stonith-enabled", fencing)
    )
}

#[test]
fn without_a_status_all_nodes_are_up_and_nothing_runs() {
    let imported = import(&cib_with_colocation("false", ""), None).unwrap();
    assert!(
        imported.state.nodes.values().all(|node| node.membership == Membership::Online),
        "{:?}",
        imported.state.nodes
    );
    expect![[r#"
        [harmless] line 1: cib: this file holds no status (the file of a node never does): planned as if all nodes were up and nothing ran; `cibadmin --query` has both
        [harmless] line 1: cib: `colour` is unknown and has no effect
    "#]].assert_eq(&format_omissions(&imported.omissions));
    assert!(!imported.has_plan_changing_omission(), "the manifests lack nothing");
    let transition = hafen_plan::transition(&imported.spec, &imported.state);
    let starts: Vec<&str> = transition.actions.iter().map(|action| action.resource.as_str()).collect();
    assert_eq!(starts, ["x", "y"], "{transition:?}");

    let imported = import(&cib_with_colocation("true", "<status/>"), None).unwrap();
    assert!(
        imported.state.nodes.values().all(|node| node.membership == Membership::Suspect),
        "{:?}",
        imported.state.nodes
    );
    expect![[r#"
        [harmless] line 1: cib: `colour` is unknown and has no effect
        [harmless] line 3: status: no node is known to be up
    "#]]
    .assert_eq(&format_omissions(&imported.omissions));
}

fn ticket_xml(policy: &str) -> String {
    format!(r#"<rsc_ticket id="t" rsc="x" ticket="T" loss-policy="{policy}"/>"#)
}

#[test]
fn a_ticket_has_its_resources_and_its_loss_policy() {
    let start_history = history_xml("x", &["start/0/0/0"]);
    let import_with = |policy: &str| import_cib("", &dummy_primitive("x", ""), &ticket_xml(policy), &start_history);
    let on_loss_for = |name: &str| import_with(name).spec.tickets["t"].on_loss;
    assert_eq!(
        ["stop", "freeze", "fence", "what"].map(on_loss_for),
        [OnLoss::Stop, OnLoss::Freeze, OnLoss::Fence, OnLoss::Stop]
    );
    assert_eq!(import_with("stop").spec.tickets["t"].resources, ["x".into()]);
}

#[test]
fn a_bundle_is_a_clone_whose_parts_keep_pacemakers_names() {
    let bundle = format!(
        r#"<bundle id="web"><docker image="i" replicas="2"/><network ip-range-start="10.0.0.9"/>{}</bundle>"#,
        dummy_primitive("httpd", "")
    );
    let imported =
        import_cib(&nvpair("stonith-enabled", "false"), &bundle, "", &history_xml("web-docker-1", &["start/0/0/0"]));
    let members: Vec<&str> = imported.spec.groups["web-replica"].members.iter().map(|member| member.as_str()).collect();
    assert_eq!(members, ["web-ip", "web-docker", "web-remote", "httpd"]);
    assert_eq!(imported.state.claims.keys().next().unwrap().to_string(), "web-docker:1@a");
    let transition = hafen_plan::transition(&imported.spec, &imported.state);
    let has_action = |name: &str| transition.actions.iter().any(|action| action.resource == name);
    assert!(has_action("web-ip-10.0.0.10") && has_action("httpd:1"), "{transition:?}");
    assert!(
        transition.placement.contains_key("web-1") && !transition.placement.contains_key("httpd"),
        "{transition:?}"
    );
}

#[test]
fn unsupported_elements_are_reported() {
    let imported = import_cib("", "<mystery id=\"m\"/>", r#"<rsc_order id="o" first="m" then="m"/>"#, "");
    let reported_omissions: Vec<(&str, bool)> =
        imported.omissions.iter().map(|omission| (omission.element.as_str(), omission.changes_plan)).collect();
    assert_eq!(reported_omissions, [("mystery m", true), ("rsc_order o", true)]);
    assert!(imported.has_plan_changing_omission());
}

#[test]
fn written_manifests_leave_defaults_out_and_keep_names() {
    let resources = dummy_primitive("x", &meta_attributes(&nvpair("priority", "3")));
    let imported = import_cib("", &resources, "", "");
    let text: Vec<(&str, String)> = manifests::to_manifests(&imported.spec, &imported.sets);
    let (_, resources) = text.iter().find(|(name, _)| *name == "resources.yaml").unwrap();
    assert_eq!(
        resources,
        "apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata:\n  name: x\nspec:\n  agent: ocf:pacemaker:Dummy\n  priority: 3\n"
    );
}

/// The plan that follows from one history of a resource on node `a`, with fencing disabled.
fn plan_for_history(children: &str, operations: &[&str]) -> hafen_plan::TransitionOutcome {
    let imported = import_cib(
        &nvpair("stonith-enabled", "false"),
        &dummy_primitive("x", children),
        "",
        &history_xml("x", operations),
    );
    hafen_plan::transition(&imported.spec, &imported.state)
}

fn where_x_runs(transition: &hafen_plan::TransitionOutcome) -> Vec<&str> {
    transition.placement.get("x").into_iter().flat_map(|nodes| nodes.keys().map(|node| node.as_str())).collect()
}

fn planned_nodes_after(operations: &[&str]) -> String {
    where_x_runs(&plan_for_history("", operations)).join(" ")
}

#[test]
fn some_exit_statuses_ban_a_node_and_one_bans_all() {
    assert_eq!(planned_nodes_after(&["start/0/1/0"]), "a", "an error is tried again");
    for rc in [2, 3, 4, 5] {
        assert_eq!(planned_nodes_after(&[&format!("start/0/{rc}/0")]), "b", "start with {rc}");
    }
    assert_eq!(
        planned_nodes_after(&["start/0/0/0", "monitor/10000/3/0"]),
        "a",
        "a repeated monitor may not be implemented"
    );
    assert_eq!(planned_nodes_after(&["monitor/0/3/7"]), "b");
    assert_eq!(planned_nodes_after(&["start/0/6/0"]), "", "not configured anywhere");
}

#[test]
fn on_fail_of_a_monitor_does_not_apply_to_a_probe() {
    let operations = r#"<operations><op id="m" name="monitor" interval="10s" on-fail="block"/></operations>"#;
    assert!(plan_for_history(operations, &["start/0/0/0", "monitor/10000/1/0"]).actions.is_empty());
    assert_eq!(plan_for_history(operations, &["monitor/0/1/7"]).actions.len(), 1);
}

#[test]
fn an_unmanaged_resource_ignores_errors_but_can_be_seen_stopped() {
    let unmanaged_meta = meta_attributes(&nvpair("is-managed", "false"));
    assert_eq!(where_x_runs(&plan_for_history(&unmanaged_meta, &["start/0/0/0", "monitor/10000/1/0"])), ["a"]);
    assert!(where_x_runs(&plan_for_history(&unmanaged_meta, &["start/0/0/0", "monitor/10000/7/0"])).is_empty());
}

fn monitor_entry_xml(id: &str, rc: u32, timestamp_secs: u32) -> String {
    format!(
        r#"<lrm_rsc_op id="{id}" operation="monitor" interval="10000" rc-code="{rc}" op-status="0" call-id="5"
            transition-key="1:1:0:x" last-rc-change="{timestamp_secs}"/>"#
    )
}

fn is_failed_after_entries(first_entry: String, last_entry: String) -> bool {
    let start_entry = r#"<lrm_rsc_op id="s" operation="start" interval="0" rc-code="0" op-status="0" call-id="2"
            transition-key="1:1:0:x" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8"/>"#;
    let history = format!(
        r#"<lrm id="1"><lrm_resources><lrm_resource id="x" class="ocf" provider="pacemaker" type="Dummy">{first_entry}{start_entry}{last_entry}</lrm_resource></lrm_resources></lrm>"#
    );
    import_cib("", &dummy_primitive("x", ""), "", &history).state.claims.values().all(|claim| claim.failure.is_some())
}

#[test]
fn entries_of_a_recurring_operation_are_ordered_by_time() {
    assert!(!is_failed_after_entries(monitor_entry_xml("now", 0, 20), monitor_entry_xml("last_failure", 1, 10)));
    assert!(is_failed_after_entries(monitor_entry_xml("now", 0, 10), monitor_entry_xml("last_failure", 1, 20)));
}

#[test]
fn without_a_fence_device_nothing_is_done_if_fencing_is_enabled() {
    let stopped_meta = meta_attributes(&nvpair("target-role", "Stopped"));
    let start_history = history_xml("x", &["start/0/0/0"]);
    let count_actions_with = |options: &str| {
        let imported = import_cib(options, &dummy_primitive("x", &stopped_meta), "", &start_history);
        hafen_plan::transition(&imported.spec, &imported.state).actions.len()
    };
    assert_eq!(
        (
            count_actions_with(""),
            count_actions_with(&nvpair("stonith-enabled", "false")),
            count_actions_with(&nvpair("have-watchdog", "true"))
        ),
        (0, 1, 1)
    );
}

#[test]
fn a_changed_agent_causes_a_restart() {
    let imported = import_cib(
        &nvpair("stonith-enabled", "false"),
        &dummy_primitive("x", ""),
        "",
        &history_xml("x", &["start/0/0/0"]).replace("Dummy", "Other"),
    );
    let actions = hafen_plan::transition(&imported.spec, &imported.state).actions;
    assert_eq!(actions.iter().map(|action| action.op).collect::<Vec<_>>(), [hafen_plan::TransitionOp::Restart]);
}

fn remote_connection_xml(id: &str) -> String {
    format!(r#"<primitive id="{id}" class="ocf" provider="pacemaker" type="remote"/>"#)
}

#[test]
fn remote_nodes_guests_and_bundles_survive_a_round_trip() {
    let bundle = format!(
        r#"<bundle id="web">{}<podman image="i" replicas="2" options="-e A=1" promoted-max="1"/>
        <network ip-range-start="10.0.0.9" host-netmask="24" control-port="3121"><port-mapping id="p" port="80"/></network>
        <storage><storage-mapping id="s" source-dir-root="/srv" target-dir="/www" options="rw"/></storage>{}</bundle>"#,
        meta_attributes(&(nvpair("container-attribute-target", "host") + &nvpair("priority", "3"))),
        dummy_primitive("httpd", &meta_attributes(&nvpair("priority", "4")))
    );
    let resources = [
        remote_connection_xml("far"),
        dummy_primitive("vm", &meta_attributes(&nvpair("remote-node", "guest"))),
        dummy_primitive("app", &meta_attributes(&nvpair("container", "vm2"))),
        dummy_primitive("vm2", ""),
        bundle,
    ];
    let location = r#"<rsc_location id="l" rsc="web" role="Promoted" node="web-1" score="5"/>"#;
    let imported = import_cib("", &resources.concat(), location, "");
    assert_eq!(imported.spec.nodes["guest"].connection, Some("guest".into()));
    assert_eq!(imported.spec.resources["guest"].inside, Some("vm".into()));
    assert_eq!(imported.spec.resources["app"].inside, Some("vm2".into()));
    assert_eq!(round_trip_spec(&imported), imported.spec);
}

fn round_trip_spec(imported: &CibImport) -> Spec {
    let files = manifests::to_manifests(&imported.spec, &imported.sets).into_iter();
    let files: Vec<SourceFile> =
        files.map(|(path, text)| SourceFile { path: path.into(), bytes: text.into_bytes() }).collect();
    let loaded = load_for_purpose(Purpose::Plan, &files, &AgentCatalogue::default());
    let spec = loaded.spec.unwrap_or_else(|| panic!("{:#?}", loaded.diagnostics));
    Spec { origins: BTreeMap::new(), ..spec }
}

fn started_resource_xml(id: &str, kind: &str) -> String {
    format!(
        r#"<lrm_resource id="{id}" class="ocf" provider="pacemaker" type="{kind}"><lrm_rsc_op id="{id}_0"
            operation="start" interval="0" rc-code="0" op-status="0" call-id="1" transition-key="1:1:0:x"/></lrm_resource>"#
    )
}

fn lrm_xml(children: String) -> String {
    format!("<lrm><lrm_resources>{children}</lrm_resources></lrm>")
}

#[test]
fn a_removed_guest_node_is_emptied_before_its_connection_stops() {
    let online_attrs = r#"in_ccm="true" crmd="online" join="member" expected="member""#;
    let text = format!(
        r#"<cib have-quorum="1"><configuration><crm_config><cluster_property_set id="o">{}</cluster_property_set></crm_config>
        {NODES}<resources/><constraints/></configuration><status>
        <node_state id="1" uname="a" {online_attrs}>{}</node_state><node_state id="2" uname="b" {online_attrs}/>
        <node_state id="guest" uname="guest" remote_node="true">{}</node_state></status></cib>"#,
        nvpair("stonith-enabled", "false"),
        lrm_xml(started_resource_xml("vm", "Dummy") + &started_resource_xml("guest", "remote")),
        lrm_xml(started_resource_xml("app", "Dummy")),
    );
    let imported = import(&text, None).unwrap();
    assert!(!imported.spec.nodes.contains_key("guest"));
    let transition = hafen_plan::transition(&imported.spec, &imported.state);
    let stops: Vec<(&str, &str)> =
        transition.actions.iter().map(|a| (a.resource.as_str(), a.from.as_ref().unwrap().as_str())).collect();
    assert_eq!(stops, [("app", "guest"), ("guest", "a"), ("vm", "a")]);
}

fn monitor_xml(id: &str, extra_attrs: &str) -> String {
    format!(r#"<op id="{id}" name="monitor" {extra_attrs}/>"#)
}

#[test]
fn a_second_monitor_and_a_stopped_role_monitor_are_reported() {
    let stopped_monitor = monitor_xml("s", r#"interval="30s" role="Stopped""#);
    let operations = stopped_monitor + &monitor_xml("a", r#"interval="10s""#) + &monitor_xml("b", r#"interval="20s""#);
    let imported = import_cib("", &dummy_primitive("x", &format!("<operations>{operations}</operations>")), "", "");
    expect![[r#"
        [harmless] line 3: primitive x: copies that are to be stopped are not watched: no monitor every 30s
        [harmless] line 3: primitive x: one monitor of each role is kept, the first: not that of every 20s
    "#]]
    .assert_eq(&format_omissions(&imported.omissions));
    let monitor = &imported.spec.resources["x"].operations[&hafen_model::OpName::Monitor];
    assert_eq!(monitor.interval, std::time::Duration::from_secs(10));
    assert!(!imported.has_plan_changing_omission());
}

fn monitor_with_depth_xml(id: &str, extra_attrs: &str, depth: &str) -> String {
    let depth = format!(r#"<nvpair id="{id}-l" name="OCF_CHECK_LEVEL" value="{depth}"/>"#);
    let depth = format!(r#"<instance_attributes id="{id}-p">{depth}</instance_attributes>"#);
    format!(r#"<op id="{id}" name="monitor" {extra_attrs}>{depth}</op>"#)
}

#[test]
fn a_cheap_monitor_and_a_deep_one_are_both_kept() {
    let plain_monitor = r#"<op id="u" name="monitor" interval="10s"/>"#;
    let operations = monitor_with_depth_xml("a", r#"interval="5m" timeout="60s""#, "20")
        + plain_monitor
        + &monitor_with_depth_xml("b", r#"interval="10m""#, "10");
    let imported = import_cib("", &dummy_primitive("x", &format!("<operations>{operations}</operations>")), "", "");
    let deep_monitor = DeepMonitor { interval: Duration::from_secs(300), timeout: Duration::from_secs(60), depth: 20 };
    assert_eq!(imported.spec.depths["x"], MonitorDepths { deep: Some(deep_monitor), ..MonitorDepths::default() });
    let monitor = &imported.spec.resources["x"].operations[&hafen_model::OpName::Monitor];
    assert_eq!(monitor.interval, Duration::from_secs(10));
    expect![[r#"
        [harmless] line 3: primitive x: one deep monitor is kept, the first: not that of every 10m
    "#]]
    .assert_eq(&format_omissions(&imported.omissions));
    assert_eq!(round_trip_spec(&imported), imported.spec);
}

#[test]
fn the_depth_among_the_parameters_of_a_resource_is_that_of_its_monitors() {
    let params = format!(r#"<instance_attributes id="p">{}</instance_attributes>"#, nvpair("OCF_CHECK_LEVEL", "10"));
    let operations = r#"<operations><op id="a" name="monitor" interval="10s"/></operations>"#;
    let imported = import_cib("", &dummy_primitive("x", &(params + operations)), "", "");
    assert_eq!(imported.spec.depths["x"], MonitorDepths { monitor: Some(10), ..MonitorDepths::default() });
    assert!(imported.spec.resources["x"].params.is_empty());
    assert_eq!(round_trip_spec(&imported), imported.spec);
}

#[test]
fn extreme_timestamps_do_not_overflow() {
    for (timestamp_secs, has_claim) in [(i64::MAX, true), (i64::MIN, false)] {
        let op = format!(
            r#"<lrm_rsc_op id="o" operation="monitor" interval="10000" call-id="3" rc-code="1" op-status="0" last-rc-change="{timestamp_secs}" transition-key="1:1:0:u"/>"#
        );
        let lrm = format!(
            r#"<lrm id="1"><lrm_resources><lrm_resource id="x" class="ocf" provider="pacemaker" type="Dummy" shutdown-lock="{timestamp_secs}">{op}</lrm_resource></lrm_resources></lrm>"#
        );
        let timeout = meta_attributes(&nvpair("failure-timeout", "PT99999999999999999H"));
        let options = nvpair("shutdown-lock", "true") + &nvpair("shutdown-lock-limit", "99999999999999h");
        let imported = import_cib(&options, &dummy_primitive("x", &timeout), "", &lrm);
        // A failure at the earliest possible time has expired, so it leaves no claim.
        assert_eq!(!imported.state.claims.is_empty(), has_claim);
    }
}

fn plan_changing_omissions(resources: &str, constraints: &str) -> Vec<String> {
    let import = import_cib("", resources, constraints, "");
    import.omissions.iter().filter(|omission| omission.changes_plan).map(ToString::to_string).collect()
}

fn large_set_members(first_number: usize) -> impl Iterator<Item = String> {
    (first_number..first_number + 750).map(|n| format!("r{n}"))
}

fn large_set_xml(first_number: usize) -> String {
    let members: String =
        large_set_members(first_number).map(|name| format!(r#"<resource_ref id="{name}"/>"#)).collect();
    format!(r#"<resource_set id="s{first_number}" sequential="false">{members}</resource_set>"#)
}

fn clone_xml(max: &str, unique: &str) -> String {
    let meta = meta_attributes(&(nvpair("clone-max", max) + &nvpair("globally-unique", unique)));
    format!(r#"<clone id="c">{meta}{}</clone>"#, dummy_primitive("r", ""))
}

#[test]
fn counts_above_the_limits_are_reported() {
    let primitives: String =
        large_set_members(0).chain(large_set_members(1000)).map(|name| dummy_primitive(&name, "")).collect();
    let order = format!(r#"<rsc_order id="wide">{}{}</rsc_order>"#, large_set_xml(0), large_set_xml(1000));
    let reported_omissions = plan_changing_omissions(&primitives, &order);
    expect!["line 3: rsc_order wide: its sets stand for 562500 pairs; the limit is 10000"]
        .assert_eq(&reported_omissions.join("\n"));

    let reported_omissions = plan_changing_omissions(&clone_xml("20000", "true"), "");
    expect!["line 3: clone c: of its copies 10000 are planned at most"].assert_eq(&reported_omissions.join("\n"));
    assert_eq!(
        plan_changing_omissions(&clone_xml("INFINITY", "false"), ""),
        Vec::<String>::new(),
        "there is one per node at most"
    );
    let reported_omissions =
        plan_changing_omissions(r#"<bundle id="b"><podman image="i" replicas="3200"/></bundle>"#, "");
    expect!["line 3: bundle b: of its replicas 1000 are planned at most"].assert_eq(&reported_omissions.join("\n"));
}

#[test]
fn an_id_with_an_empty_instance_number_gives_a_readable_state() {
    let import = import_cib("", "", "", &history_xml("db:", &["start/0/0/0"]));
    let text = hafen_state::StateDocument::from_state(&import.state).to_json();
    assert!(hafen_state::StateDocument::parse(&text).is_ok(), "{text}");
    assert!(text.contains("db:"), "{text}");
}

fn order_xml(id: &str, kind: &str) -> String {
    format!(r#"<rsc_order id="{id}" first="x" then="y" kind="{kind}"/>"#)
}

#[test]
fn of_two_orders_between_the_same_resources_the_first_counts() {
    let resources = [dummy_primitive("x", ""), dummy_primitive("y", "")].concat();
    let imported = import_cib("", &resources, &[order_xml("z", "Optional"), order_xml("a", "Mandatory")].concat(), "");
    let orders: Vec<(&str, OrderStrength)> =
        imported.spec.orders.iter().map(|(name, order)| (name.as_str(), order.strength)).collect();
    assert_eq!(orders, [("z", OrderStrength::Advisory)]);
}

fn promoted_location_xml(discovery: &str) -> String {
    format!(r#"<rsc_location id="l" rsc="c" node="a" score="5" role="Promoted" resource-discovery="{discovery}"/>"#)
}

#[test]
fn an_exclusive_location_of_the_promoted_role_leaves_no_node() {
    let clone = format!(
        r#"<clone id="c">{}{}</clone>"#,
        meta_attributes(&nvpair("promotable", "true")),
        dummy_primitive("x", "")
    );
    let count_placed_with = |discovery: &str| {
        let imported = import_cib(&nvpair("stonith-enabled", "false"), &clone, &promoted_location_xml(discovery), "");
        hafen_plan::transition(&imported.spec, &imported.state).placement.len()
    };
    assert_eq!([count_placed_with("always"), count_placed_with("exclusive")], [1, 0]);
}

#[test]
fn a_migration_to_a_node_that_was_cleaned_up_since_is_over() {
    let migration_attrs = r#"operation="migrate_to" migrate_source="a" migrate_target="b""#;
    let history =
        history_xml("x", &["start/0/0/0", "migrate_to/0/0/0"]).replace(r#"operation="migrate_to""#, migration_attrs);
    let imported =
        import_cib("", &dummy_primitive("x", &meta_attributes(&nvpair("allow-migrate", "true"))), "", &history);
    let claims: Vec<_> = imported.state.claims.iter().map(|(key, claim)| (key.node.as_str(), claim.phase)).collect();
    assert_eq!(claims, [("a", Phase::Running)]);
}
