//! Tests the import of the `configuration` section, and the manifests that are written from it.

use super::*;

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
        [harmless] line 1: configuration: this file has no status (a node's CIB file never does), so the plan assumes that all nodes are up and no resource is running; `cibadmin --query` includes the status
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
    // No member gets the clone's value of `fake`.
    assert!(matches!(imported.omissions.as_slice(), [only] if only.element == "nvpair fake" && !only.changes_plan));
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

fn monitor_xml(id: &str, extra_attrs: &str) -> String {
    format!(r#"<op id="{id}" name="monitor" {extra_attrs}/>"#)
}

#[test]
fn a_second_monitor_and_a_stopped_role_monitor_are_reported() {
    let stopped_monitor = monitor_xml("s", r#"interval="30s" role="Stopped""#);
    let operations = stopped_monitor + &monitor_xml("a", r#"interval="10s""#) + &monitor_xml("b", r#"interval="20s""#);
    let imported = import_cib("", &dummy_primitive("x", &format!("<operations>{operations}</operations>")), "", "");
    expect![[r#"
        [harmless] line 3: primitive x: the monitor with interval 20s is not imported: only the first one for each role is kept
        [harmless] line 3: primitive x: the monitor with interval 30s is not imported: hafen does not monitor stopped instances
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
    assert_eq!(
        imported.spec.depths["x"],
        MonitorDepths { deep_monitor: Some(deep_monitor), ..MonitorDepths::default() }
    );
    let monitor = &imported.spec.resources["x"].operations[&hafen_model::OpName::Monitor];
    assert_eq!(monitor.interval, Duration::from_secs(10));
    expect![[r#"
        [harmless] line 3: primitive x: the deep monitor with interval 10m is not imported: only the first deep monitor is kept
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
    expect!["line 3: rsc_order wide: its sets expand to 562500 pairs; the limit is 10000"]
        .assert_eq(&reported_omissions.join("\n"));

    let reported_omissions = plan_changing_omissions(&clone_xml("20000", "true"), "");
    expect!["line 3: clone c: only 10000 of its instances are planned, which is the limit"]
        .assert_eq(&reported_omissions.join("\n"));
    assert_eq!(
        plan_changing_omissions(&clone_xml("INFINITY", "false"), ""),
        Vec::<String>::new(),
        "there is one per node at most"
    );
    let reported_omissions =
        plan_changing_omissions(r#"<bundle id="b"><podman image="i" replicas="3200"/></bundle>"#, "");
    expect!["line 3: bundle b: only 1000 of its replicas are planned, which is the limit"]
        .assert_eq(&reported_omissions.join("\n"));
}

#[test]
fn a_constraint_above_the_limit_does_not_count_against_later_ones() {
    let primitives: String =
        large_set_members(0).chain(large_set_members(1000)).map(|name| dummy_primitive(&name, "")).collect();
    let wide_order = format!(r#"<rsc_order id="wide">{}{}</rsc_order>"#, large_set_xml(0), large_set_xml(1000));
    let small_order = format!(r#"<rsc_order id="small">{}</rsc_order>"#, resource_set_xml("s", ["r0", "r1"], ""));
    let imported = import_cib("", &primitives, &(wide_order + &small_order), "");
    assert_eq!(imported.spec.orders.keys().collect::<Vec<_>>(), ["small"]);
}

/// Imports a rule about the site `north`, in a cluster of that name whose node `a` is at the site `south`.
fn import_site_rule(attributes_of_b: &str) -> CibImport {
    let text = format!(
        r##"<cib><configuration><crm_config><cluster_property_set id="o">{}</cluster_property_set></crm_config>
        <nodes><node id="1" uname="a">{}</node><node id="2" uname="b">{attributes_of_b}</node></nodes>
        <resources>{}</resources><constraints><rsc_location id="l" rsc="x"><rule id="r" score="5">
        <expression id="e" attribute="#site-name" operation="eq" value="north"/></rule></rsc_location></constraints>
        </configuration></cib>"##,
        nvpair("cluster-name", "north"),
        instance_attributes(nvpair("site-name", "south")),
        dummy_primitive("x", "")
    );
    import(&text, None).unwrap()
}

#[test]
fn the_site_of_a_node_is_its_attribute_or_the_name_of_the_cluster() {
    assert_eq!(import_site_rule("").spec.locations["l"].nodes, NodeSelector::Names(vec!["b".into()]));
    // If every node has the attribute, the rule is kept and tests the label.
    let imported = import_site_rule(&instance_attributes(nvpair("site-name", "north")));
    assert!(matches!(imported.spec.locations["l"].nodes, NodeSelector::Rule(_)));
    assert!(!imported.has_plan_changing_omission());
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
