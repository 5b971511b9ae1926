//! Tests the output and the exit code of `hafen simulate`.

use super::*;
use crate::inspect::status::tests::expect_golden;
use expect_test::expect;
use hafen_manifest::{self as manifest, SourceFile};
use hafen_model::AgentCatalogue;

/// The spec of an example directory in `manifests/`.
pub fn example_spec(name: &str) -> Spec {
    let root = hafen_model::testing::repository_path("manifests").join(name);
    manifests::read_spec(&root).unwrap()
}

/// The nodes of the quickstart, with a group of an address and a web server.
fn web_group_spec() -> Spec {
    let paths = ["manifests/quickstart/cluster.yaml", "manifests/quickstart/nodes.yaml", "e2e/harness/web.yaml"];
    let mut files = Vec::new();
    for path in paths.map(hafen_model::testing::repository_path) {
        let bytes = std::fs::read(&path).unwrap();
        files.push(SourceFile { path: path.file_name().unwrap().to_str().unwrap().into(), bytes });
    }
    manifest::load(&files, &AgentCatalogue::default()).spec.unwrap()
}

/// The spec of a single manifest file with this text.
pub fn load_spec(text: &str) -> Spec {
    let file = SourceFile { path: "cluster.yaml".into(), bytes: text.into() };
    let loaded = manifest::load(&[file], &AgentCatalogue::default());
    loaded.spec.unwrap_or_else(|| panic!("{:#?}", loaded.diagnostics))
}

fn parse_faults(argv: &[&str]) -> faults::FaultArgs {
    #[derive(clap::Parser)]
    struct FaultCommandLine {
        #[command(flatten)]
        faults: faults::FaultArgs,
    }
    <FaultCommandLine as clap::Parser>::try_parse_from(std::iter::once(&"simulate").chain(argv)).unwrap().faults
}

fn simulate(spec: &Spec, argv: &[&str]) -> hafen_api::types::SimulationView {
    let state = whatif::healthy_state(spec);
    let placement_before = whatif::RunningResources::from_state(&state);
    let mut simulation = FaultSimulation::new(spec, state);
    let step_events = simulation.step(&parse_faults(argv).to_faults(spec).unwrap());
    view::simulation_view(spec, &[step_events], &placement_before, &simulation.result())
}

fn expect_simulation(name: &str, spec: &Spec, argv: &[&str]) {
    expect_golden(&format!("simulate-{name}.txt"), &text::format_simulation(&simulate(spec, argv)));
}

#[test]
fn a_lost_node_is_fenced_and_its_services_start_elsewhere() {
    expect_simulation("node-down", &web_group_spec(), &["--node-down", "n1"]);
}
#[test]
fn without_its_device_a_lost_node_keeps_what_it_ran() {
    expect_simulation("device-down", &web_group_spec(), &["--node-down", "n1", "--device-down", "pdu"]);
}
#[test]
fn two_of_three_are_no_majority() {
    expect_simulation("no-quorum", &web_group_spec(), &["--node-down", "n1,n2"]);
}
#[test]
fn one_link_of_two_changes_nothing() {
    expect_simulation("link-down", &web_group_spec(), &["--link-down", "0"]);
}
#[test]
fn a_monitor_that_fails_restarts_and_a_stop_that_fails_fences() {
    expect_simulation("monitor", &web_group_spec(), &["--fail", "web-server:monitor@n1"]);
    expect_simulation("stop", &web_group_spec(), &["--fail", "web-server:monitor@n1", "--fail", "web-server:stop@n1"]);
}
#[test]
fn a_lost_primary_has_a_successor() {
    expect_simulation("promoted", &example_spec("drbd-agent"), &["--node-down", "n1"]);
}

#[test]
fn a_guest_leaves_a_healthy_host_by_live_migration() {
    let cluster = OVERPROMISING_MANIFESTS.split("\n---\n").take(5).collect::<Vec<_>>().join("\n---\n");
    let guest = "
---
apiVersion: hafen/v1alpha1
kind: VirtualMachine
metadata: { name: wiki }
spec: { memory: 1GiB, disks: { root: { size: 1GiB, folder: /srv/images } } }
---
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: needs-uplink }
spec: { resource: wiki, strength: Forbidden, nodes: { rule: { key: uplink, operator: Equal, value: lost } } }
";
    expect_simulation("live-migration", &load_spec(&(cluster + guest)), &["--attribute", "uplink=lost@n1"]);
}

/// Manifests that promise more than the cluster can keep: `survive: 1`, and short outages.
const OVERPROMISING_MANIFESTS: &str = "\
apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: lab }
spec: { survive: 1 }
---
{ apiVersion: hafen/v1alpha1, kind: FencingDevice, metadata: { name: pdu }, spec: { agent: fence_dummy } }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n1, labels: { rack: a } }
spec: { addresses: [192.0.2.1], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n2, labels: { rack: a } }
spec: { addresses: [192.0.2.2], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n3, labels: { rack: b } }
spec: { addresses: [192.0.2.3], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: tape }
spec: { agent: ocf:pacemaker:Dummy, params: { state: /run/tape }, maxOutage: 2m }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: backup }
spec: { agent: ocf:pacemaker:Dummy, params: { state: /run/backup }, maxOutage: 10m }
---
apiVersion: hafen/v1alpha1
kind: Location
metadata: { name: tape-is-in-n1 }
spec: { resource: tape, nodes: [n1], strength: Required }
---
apiVersion: hafen/v1alpha1
kind: Order
metadata: { name: tape-before-backup }
spec: { first: { resource: tape }, then: { resource: backup } }
---
apiVersion: hafen/v1alpha1
kind: Scenario
metadata: { name: hopeful }
spec:
  steps: [{ nodeDown: [n1] }]
  expect: { placed: { tape: [n2] }, homeless: [], fenced: [n1], quorum: false }
---
apiVersion: hafen/v1alpha1
kind: Scenario
metadata: { name: sober }
spec:
  steps: [{ fail: [{ resource: tape, operation: Monitor, node: n1 }, { resource: tape, operation: Start, node: n2 }] }]
  expect: { placed: { tape: [n1], backup: [n2] }, promoted: {}, homeless: [] }
";

fn survey_losses(spec: &Spec, max_losses: usize) -> hafen_api::types::SurvivalView {
    survive::survey(spec, &whatif::healthy_state(spec), &whatif::SurveyOptions::all_kinds(max_losses)).unwrap()
}

#[test]
fn losses_are_reported_with_the_lines_that_block_placement() {
    expect_golden(
        "simulate-survive.txt",
        &survive::format_text(&survey_losses(&load_spec(OVERPROMISING_MANIFESTS), 1)),
    );
    expect_golden("simulate-survive-quickstart.txt", &survive::format_text(&survey_losses(&web_group_spec(), 2)));
    let single_loss_survey = survey_losses(&web_group_spec(), 1);
    assert!(
        single_loss_survey.survives && survive::format_text(&single_loss_survey).starts_with("\u{1b}"),
        "{single_loss_survey:#?}"
    );
}

#[test]
fn promises_that_do_not_hold_are_findings() {
    let diagnostics =
        whatif::find_availability_violations(&load_spec(OVERPROMISING_MANIFESTS), &whatif::run_sequentially);
    let file = SourceFile { path: "cluster.yaml".into(), bytes: OVERPROMISING_MANIFESTS.into() };
    expect_golden(
        "simulate-findings.txt",
        &crate::print::diagnostics::render(Default::default(), &diagnostics, &[], &[file], false),
    );
    let realistic_manifests =
        OVERPROMISING_MANIFESTS.replace("survive: 1", "survive: 0").replace("maxOutage: 2m", "maxOutage: 1h");
    assert_eq!(whatif::find_availability_violations(&load_spec(&realistic_manifests), &whatif::run_sequentially), []);
}

#[test]
fn scenarios_that_end_unexpectedly_are_reported() {
    let root = hafen_model::testing::repository_path("manifests/mariadb");
    let (mariadb_spec, scenarios) = suite::read_spec_and_scenarios(&root, &root.join("scenarios.yaml")).unwrap();
    let view = suite::run_scenarios(&mariadb_spec, &whatif::healthy_state(&mariadb_spec), &scenarios);
    assert_eq!((view.passed, view.failed), (5, 0), "{}", suite::format_text(&view));

    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("cluster.yaml"), OVERPROMISING_MANIFESTS).unwrap();
    let (spec, scenarios) = suite::read_spec_and_scenarios(dir.path(), dir.path()).unwrap();
    let view = suite::run_scenarios(&spec, &whatif::healthy_state(&spec), &scenarios);
    assert_eq!((view.passed, view.failed), (1, 1), "{}", suite::format_text(&view));
    expect_golden("simulate-suite.txt", &suite::format_text(&view));
    expect_golden("simulate-suite.xml", &suite::format_junit(&scenarios, &view));
    let report = suite::format_junit(&scenarios, &view);
    let report = roxmltree::Document::parse(&report).unwrap();
    assert_eq!(report.descendants().filter(|node| node.has_tag_name("failure")).count(), 1);

    let suite_dir = tempfile::tempdir().unwrap();
    std::fs::write(suite_dir.path().join("s.yaml"), OVERPROMISING_MANIFESTS.split("---\n").last().unwrap()).unwrap();
    std::fs::write(dir.path().join("cluster.yaml"), OVERPROMISING_MANIFESTS.rsplitn(3, "---\n").last().unwrap())
        .unwrap();
    let (_, scenarios) = suite::read_spec_and_scenarios(dir.path(), suite_dir.path()).unwrap();
    assert_eq!(scenarios.iter().map(|scenario| scenario.name.as_str()).collect::<Vec<_>>(), ["sober"]);
    let error = suite::read_spec_and_scenarios(dir.path(), dir.path()).unwrap_err();
    expect!["no Scenario document found in `DIR`"]
        .assert_eq(&error.message.replace(dir.path().to_str().unwrap(), "DIR"));
}

#[test]
fn a_junit_report_is_valid_xml_whatever_characters_a_file_name_has() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("a\u{ffff}<&.yaml"), OVERPROMISING_MANIFESTS).unwrap();
    let (spec, scenarios) = suite::read_spec_and_scenarios(dir.path(), dir.path()).unwrap();
    let mut view = suite::run_scenarios(&spec, &whatif::healthy_state(&spec), &scenarios);
    view.scenarios[0].differences = vec!["a\u{8}".into(), "b".into()];

    let report = suite::format_junit(&scenarios, &view);
    let report = roxmltree::Document::parse(&report).unwrap();
    let first_attribute = |name: &str| report.descendants().find_map(|node| node.attribute(name));
    assert_eq!(first_attribute("file"), Some("a\u{fffd}<&.yaml"));
    assert_eq!(first_attribute("message"), Some("a\u{fffd}\nb"));
}

#[test]
fn the_worst_outage_is_shown_as_a_sum() {
    expect_golden(
        "simulate-outages.txt",
        &outages::format_text(&outages::outages_view(&load_spec(OVERPROMISING_MANIFESTS))),
    );
}

#[test]
fn a_never_placed_resource_is_reported_in_every_mode() {
    let text = OVERPROMISING_MANIFESTS.replace("nodes: [n1],", "nodes: { matchLabels: { rack: none } },");
    let spec = load_spec(&text);
    let view = simulate(&spec, &["--node-down", "n2"]);
    let never_placed: Vec<&str> = view.homeless_before.iter().map(|unplaced| unplaced.resource.as_str()).collect();
    assert_eq!((never_placed, view.homeless.len()), (vec!["backup", "tape"], 0), "the backup starts after the tape");
    expect_golden("simulate-never-placed.txt", &text::format_simulation(&view));
    let outages = outages::outages_view(&spec).outages;
    assert!(outages.iter().all(|outage| !outage.allowed && outage.fails.total_ms.is_none()), "{outages:#?}");
    let diagnostics = whatif::find_availability_violations(&spec, &whatif::run_sequentially);
    let messages: Vec<&str> = diagnostics.iter().map(|diagnostic| diagnostic.message.as_str()).collect();
    expect![[r#"
        backup may be down for longer than its `maxOutage` of 10m: until an operator acts: it cannot run: waiting for tape (cluster.yaml:40:19)
        tape may be down for longer than its `maxOutage` of 2m: until an operator acts: it cannot run: Location tape-is-in-n1 does not allow tape on n1 (cluster.yaml:35:19); Location tape-is-in-n1 does not allow tape on n2 (cluster.yaml:35:19); Location tape-is-in-n1 does not allow tape on n3 (cluster.yaml:35:19)
        `survive: 1` is not met: there is no quorum without rack a, or link 0
        `survive: 1` is not met: backup cannot run, even when nothing has failed: waiting for tape (cluster.yaml:40:19)
        `survive: 1` is not met: tape cannot run, even when nothing has failed: Location tape-is-in-n1 does not allow tape on n1 (cluster.yaml:35:19); Location tape-is-in-n1 does not allow tape on n2 (cluster.yaml:35:19); Location tape-is-in-n1 does not allow tape on n3 (cluster.yaml:35:19)"#]].assert_eq(&messages.join("\n"));

    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("cluster.yaml"), text).unwrap();
    let (spec, scenarios) = suite::read_spec_and_scenarios(dir.path(), dir.path()).unwrap();
    let suite = suite::run_scenarios(&spec, &whatif::healthy_state(&spec), &scenarios);
    let differences: Vec<String> = suite
        .scenarios
        .iter()
        .map(|scenario| format!("{}: {}", scenario.name, scenario.differences.join("; ")))
        .collect();
    expect![[r#"
        hopeful: tape runs on no node, expected on n2; backup cannot run, but is not listed in `homeless`; tape cannot run, but is not listed in `homeless`; n1 was not fenced, expected fencing; quorum is kept, expected no quorum
        sober: backup runs on no node, expected on n2; tape runs on no node, expected on n1; backup cannot run, but is not listed in `homeless`; tape cannot run, but is not listed in `homeless`"#]].assert_eq(&differences.join("\n"));
}

#[test]
fn an_attribute_is_set_on_the_command_line_and_in_a_scenario() {
    let text = OVERPROMISING_MANIFESTS
        .replace("nodes: [n1], strength", "nodes: { rule: { key: site, operator: Equal, value: a } }, strength");
    let text = text.replace("nodeDown: [n1] }]", "attributes: { n2: { site: a } } }]");
    let spec = load_spec(&text);
    let view = simulate(&spec, &["--node-down", "n3"]);
    expect_golden("simulate-unknown-attribute.txt", &text::format_simulation(&view));
    let view = simulate(&spec, &["--attribute", "site=a@n2"]);
    assert!(view.notes.is_empty());
    let node = view.homes.iter().find(|node| node.resource == "tape").map(|node| node.node.as_str());
    assert_eq!(node, Some("n2"));
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("cluster.yaml"), text).unwrap();
    let (spec, scenarios) = suite::read_spec_and_scenarios(dir.path(), dir.path()).unwrap();
    let view = suite::run_scenarios(&spec, &whatif::healthy_state(&spec), &scenarios);
    let hopeful_scenario = view.scenarios.iter().find(|scenario| scenario.name == "hopeful").unwrap();
    assert!(
        !hopeful_scenario.differences.iter().any(|difference| difference.contains("tape")),
        "{hopeful_scenario:#?}"
    );
    assert_eq!("pingd@n1".parse::<faults::AttributeArg>(), Err(faults::ParseFaultError::MalformedAttribute));
}

#[test]
fn faults_with_unknown_names_are_refused() {
    let spec = web_group_spec();
    let error_for = |argv: &[&str]| parse_faults(argv).to_faults(&spec).unwrap_err();
    let error = error_for(&["--node-down", "m1"]);
    assert_eq!(error.exit() as u8, 105);
    expect![[r#"
        error: the manifests have no node `m1`

        hint: did you mean `n1`?
    "#]]
    .assert_eq(&error.plain_text());
    assert!(error_for(&["--device-down", "pda"]).hints[0].contains("pdu"));
    expect!["there is no link 2: the links are 0 to 1"].assert_eq(&error_for(&["--link-down", "2"]).message);
    expect![[r#"
        error: the manifests have no resource `web`

        hint: known names: web-ip, web-server
        hint: web is a group or clone; use one of its members: web-ip, web-server
    "#]]
    .assert_eq(&error_for(&["--fail", "web:stop@n1"]).plain_text());
    let parse_error = |text: &str| text.parse::<faults::FailingOperationArg>().unwrap_err();
    assert_eq!(parse_error("db@n1"), faults::ParseFaultError::MalformedOperation);
    assert_eq!(parse_error("db:reload@n1"), faults::ParseFaultError::UnknownOperation("reload".into()));
}

#[test]
fn malformed_faults_are_explained() {
    let errors = [
        faults::ParseFaultError::MalformedAttribute,
        faults::ParseFaultError::MalformedOperation,
        faults::ParseFaultError::UnknownOperation("reload".into()),
    ];
    expect![[r#"
        expected `NAME=VALUE@NODE`, such as `pingd=0@n1`
        expected `RESOURCE:OPERATION@NODE`, such as `db:monitor@n1`
        cannot simulate a failure of `reload`; expected one of: monitor, start, stop, promote, demote"#]]
    .assert_eq(&errors.map(|error| error.to_string()).join("\n"));
}

#[test]
fn documents_fit_their_published_schemas() {
    let spec = load_spec(OVERPROMISING_MANIFESTS);
    let published_schema = |name: &str| {
        let (_, published_schema) = hafen_api::types::schemas().into_iter().find(|(key, _)| *key == name).unwrap();
        serde_json::to_value(published_schema).unwrap()
    };
    let assert_valid =
        |name: &str, view: serde_json::Value| assert!(jsonschema::is_valid(&published_schema(name), &view), "{name}");
    assert_valid("simulation", serde_json::to_value(simulate(&spec, &["--node-down", "n1"])).unwrap());
    assert_valid("survival", serde_json::to_value(survey_losses(&spec, 1)).unwrap());
    assert_valid("outages", serde_json::to_value(outages::outages_view(&spec)).unwrap());
    assert_valid(
        "suite",
        serde_json::to_value(suite::run_scenarios(&spec, &whatif::healthy_state(&spec), &[])).unwrap(),
    );
}

#[test]
fn a_power_cut_takes_the_bmc_along_and_a_crash_does_not() {
    let mut spec = web_group_spec();
    spec.devices.insert("bmc".into(), hafen_model::FencingDevice::new("fence_ipmilan"));
    spec.nodes.get_mut("n1").unwrap().fencing = vec![vec!["bmc".into()]];
    let crash = parse_faults(&["--node-down", "n1"]).to_faults(&spec).unwrap();
    assert!(text::can_everything_run(&simulate(&spec, &["--node-down", "n1"])));
    assert_eq!(warnings::of_crashes(&spec, &crash).len(), 1);
    assert_eq!(simulate(&spec, &["--power-cut", "n1"]).homeless.len(), 2);

    spec.nodes.get_mut("n1").unwrap().fencing.push(vec!["pdu".into()]);
    assert!(warnings::of_crashes(&spec, &crash).is_empty());
    assert!(text::can_everything_run(&simulate(&spec, &["--power-cut", "n1"])));
}

#[test]
fn an_address_leaves_a_pulled_cable_and_is_unreachable_without_its_link() {
    let spec = web_group_spec();
    let view = simulate(&spec, &["--cable-pulled", "n1"]);
    assert!(text::can_everything_run(&view) && view.fenced.is_empty());
    assert!(view.homes.iter().all(|home| !home.stayed));
    assert_eq!(simulate(&spec, &["--link-down", "0"]).unreachable, ["web-ip"]);
    assert!(text::can_everything_run(&simulate(&spec, &["--link-down", "1"])));
}
