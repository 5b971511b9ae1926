//! Attributes of the whole cluster, and the numbers of nodes.

use super::*;
use crate::storage::snapshot::{decode, encode};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

fn primary_is(node: &str) -> Command {
    let (boot, name) = (incarnation(node, 1, 1).boot, "primary".into());
    Command::SetClusterAttribute { node: node.into(), boot, name, value: Some(node.into()) }
}

#[test]
fn an_attribute_of_the_cluster_outlives_its_writer_which_cannot_change_it_any_more() {
    let mut case = Case::new();
    case.state.feature_level = SECTIONS_LEVEL - 1;
    assert!(matches!(case.ask(primary_is("n3")), Err(Refusal::NotAllowed { .. })));
    case.state.feature_level = SECTIONS_LEVEL;
    case.ok(primary_is("n3"));
    case.suspect("n3");
    let attempt = case.fence("n3", "n1");
    case.result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(case.state.cluster_attributes["primary"], "n3");
    case.ok(primary_is("n2"));
    let (node, boot) = ("n3".into(), Some(incarnation("n3", 1, 1).boot));
    assert!(case.ask(Command::SetAttribute { node, boot, name: "master-db".into(), value: Some("1".into()) }).is_err());
    assert!(matches!(case.ask(primary_is("n3")), Err(Refusal::BurntBoot { .. })));
    assert_eq!(decode(&encode(&case.state)).unwrap().cluster_attributes["primary"], "n2");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_node_keeps_its_number_whoever_comes_and_goes(names in prop::collection::vec("[abyz]", 1..10)) {
        let mut case = Case::new();
        case.state.feature_level = SECTIONS_LEVEL;
        let mut seen: BTreeMap<NodeId, u32> = ["n1", "n2", "n3"].map(NodeId::new).into_iter().zip(1..).collect();
        for name in names {
            let node = NodeId::new(name.as_str());
            if case.state.nodes.contains_key(&node) {
                case.ok(Command::Leave { node: node.clone(), incarnation: incarnation(&name, 1, 1) });
                case.ok(Command::Drop { node });
            } else {
                case.state.admitted.insert(node, Admitted { addresses: Vec::new(), port: 7443 });
                case.ok(Case::join_newer(&name, 1, 1));
            }
            case.state = decode(&encode(&case.state)).unwrap();
            for node in case.state.nodes.keys() {
                let number = case.state.node_number(node).unwrap();
                prop_assert_eq!(*seen.entry(node.clone()).or_insert(number), number);
            }
        }
        prop_assert_eq!(seen.values().collect::<BTreeSet<_>>().len(), seen.len());
    }
}
