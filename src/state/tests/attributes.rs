//! Attributes of the whole cluster, and the numbers of nodes.

use super::*;
use crate::storage::snapshot::{decode, encode};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

fn set_primary_command(node: &str) -> Command {
    let boot = incarnation(node, 1, 1).boot;
    let name = "primary".into();
    Command::SetClusterAttribute { node: node.into(), boot, name, value: Some(node.into()) }
}

#[test]
fn an_attribute_of_the_cluster_outlives_its_writer_which_cannot_change_it_any_more() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = Feature::AgentAttributes.level() - 1;
    assert!(matches!(fixture.try_apply(set_primary_command("n3")), Err(Refusal::NotAllowed { .. })));
    fixture.state.feature_level = Feature::AgentAttributes.level();
    fixture.apply_ok(set_primary_command("n3"));
    fixture.suspect("n3");
    let attempt = fixture.fence("n3", "n1");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(fixture.state.cluster_attributes["primary"], "n3");
    fixture.apply_ok(set_primary_command("n2"));
    let node = "n3".into();
    let boot = Some(incarnation("n3", 1, 1).boot);
    assert!(
        fixture
            .try_apply(Command::SetAttribute { node, boot, name: "master-db".into(), value: Some("1".into()) })
            .is_err()
    );
    assert!(matches!(fixture.try_apply(set_primary_command("n3")), Err(Refusal::FencedBoot { .. })));
    assert_eq!(decode(&encode(&fixture.state)).unwrap().cluster_attributes["primary"], "n2");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_node_keeps_its_number_whoever_comes_and_goes(names in prop::collection::vec("[abyz]", 1..10)) {
        let mut fixture = StateFixture::new();
        fixture.state.feature_level = Feature::AgentAttributes.level();
        let mut numbers: BTreeMap<NodeId, u32> = ["n1", "n2", "n3"].map(NodeId::new).into_iter().zip(1..).collect();
        for name in names {
            let node = NodeId::new(name.as_str());
            if fixture.state.nodes.contains_key(&node) {
                fixture.apply_ok(Command::Leave { node: node.clone(), incarnation: incarnation(&name, 1, 1) });
                fixture.apply_ok(Command::RemoveNode { node });
            } else {
                fixture.state.admitted.insert(node, AdmittedNode { addresses: Vec::new(), port: 7443 });
                fixture.apply_ok(StateFixture::latest_join_command(&name, 1, 1));
            }
            fixture.state = decode(&encode(&fixture.state)).unwrap();
            for node in fixture.state.nodes.keys() {
                let number = fixture.state.node_number(node).unwrap();
                prop_assert_eq!(*numbers.entry(node.clone()).or_insert(number), number);
            }
        }
        prop_assert_eq!(numbers.values().collect::<BTreeSet<_>>().len(), numbers.len());
    }
}
