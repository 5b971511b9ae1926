//! Tests the import of the `status` section: node states, operation histories, and the plans that follow from them.

use super::*;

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
        [harmless] line 1: cib: this file has no status (a node's CIB file never does), so the plan assumes that all nodes are up and no resource is running; `cibadmin --query` includes the status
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

#[test]
fn an_id_with_an_empty_instance_number_gives_a_readable_state() {
    let import = import_cib("", "", "", &history_xml("db:", &["start/0/0/0"]));
    let text = hafen_state::StateDocument::from_state(&import.state).to_json();
    assert!(hafen_state::StateDocument::parse(&text).is_ok(), "{text}");
    assert!(text.contains("db:"), "{text}");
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
