//! What nodes report about their links, their addresses and external services.

use super::*;
use hafen_model::spec::address::HardwareAddress;

fn upgraded_fixture() -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture
}

impl StateFixture {
    fn report_link(&mut self, node: &str, kind: LinkFaultKind) {
        let fault = LinkFault { kind, resources: ["web".into()].into() };
        let link_faults = [(ClientLink::Interface("eth0".into()), fault)].into();
        let observations = NodeObservations { link_faults, ..NodeObservations::default() };
        self.apply_ok(Command::Observations { node: node.into(), incarnation: incarnation(node, 1, 1), observations });
    }

    fn confirm_links(&mut self, node: &str, seen_index: LogIndex) -> Result<(), Refusal> {
        self.try_apply(Command::ConfirmLinks { node: node.into(), incarnation: incarnation(node, 1, 1), seen_index })
    }

    fn unconfirmed_nodes(&self) -> Vec<&str> {
        self.state.awaited_link_confirmations.keys().map(NodeId::as_str).collect()
    }
}

#[test]
fn only_a_node_that_has_seen_the_loss_of_a_link_confirms_its_own() {
    let mut fixture = upgraded_fixture();
    fixture.report_link("n1", LinkFaultKind::Unstable);
    assert!(fixture.unconfirmed_nodes().is_empty());
    let before_loss = fixture.state.index;
    fixture.report_link("n1", LinkFaultKind::Down);
    assert_eq!(fixture.unconfirmed_nodes(), ["n2", "n3"]);
    assert_eq!(fixture.confirm_links("n2", before_loss), Err(Refusal::StaleObservation));
    assert_eq!(fixture.confirm_links("n2", fixture.state.index), Ok(()));
    assert_eq!(fixture.unconfirmed_nodes(), ["n3"]);
}

#[test]
fn nodes_of_an_earlier_release_are_not_asked_to_confirm() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = 5;
    fixture.report_link("n1", LinkFaultKind::Down);
    assert!(fixture.unconfirmed_nodes().is_empty());
}

#[test]
fn a_conflict_is_one_event_and_a_report_ends_with_its_boot() {
    let mut fixture = upgraded_fixture();
    let report = CheckReport {
        failures: Default::default(),
        databases: Default::default(),
        external: [("web".into(), ExternalCheckStatus::Passed)].into(),
        address_conflicts: [("192.0.2.80".parse().unwrap(), HardwareAddress::from_bytes(&[2, 0, 0, 0, 0, 9]))].into(),
    };
    let command = Command::ReportChecks { node: "n2".into(), incarnation: incarnation("n2", 1, 1), report };
    let texts = Vec::from_iter(fixture.apply_for_events(command.clone()).into_iter().map(|event| event.text));
    assert_eq!(texts, ["the machine 02:00:00:00:00:09 answers for 192.0.2.80, which is on n2"]);
    assert!(fixture.apply_for_events(command.clone()).is_empty());
    assert_eq!(fixture.state.nodes_passing_external_check(&"web".into()), [&NodeId::from("n2")]);
    let boot = incarnation("n2", 1, 1).boot;
    fixture.apply_ok(Command::Rebooted { leader: fixture.leader(), node: "n2".into(), boot });
    fixture.apply_ok(StateFixture::latest_join_command("n2", 2, 1));
    assert!(fixture.try_apply(command).is_err());
    assert!(fixture.state.check_reports.is_empty());
}
