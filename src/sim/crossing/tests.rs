//! Tests that the crossing is complete, and that each known violation still occurs.

use super::*;
use crate::KnownViolation;
use crate::operator::Request;
use hafen_operator::types::Operation;
use std::collections::BTreeSet;

#[test]
fn every_known_violation_still_occurs() {
    let mut runner = CaseRunner::default();
    for (known, example) in KnownViolation::EXAMPLES {
        let stats = runner.run(&example.parse().unwrap()).unwrap_or_else(|violation| panic!("{example}: {violation}"));
        assert!(stats.known_violations.contains(known), "{known:?} is fixed, so delete it: {example}");
    }
}

#[test]
fn every_command_is_crossed() {
    let mut crossed_names = BTreeSet::new();
    for part in Shape::all().into_iter().flat_map(Shape::actions).flat_map(|step| step.parts) {
        if let Fault::Request(Request::Command(operation)) = part {
            crossed_names.insert(serde_json::to_value(operation).unwrap()["operation"].to_string());
        }
    }
    let schema = schemars::schema_for!(Operation).to_value();
    let variants = schema["oneOf"].as_array().unwrap().iter();
    let names = BTreeSet::from_iter(variants.map(|variant| variant["properties"]["operation"]["const"].to_string()));
    assert_eq!(crossed_names, names, "add the command to `crossing::steps`");
}

#[test]
fn a_case_ends_alike_alone_and_after_its_neighbour() {
    let [first, second] = ["pair; n2 dies; cleanup", "pair; n2 dies; change web"].map(|text| text.parse().unwrap());
    let mut runner = CaseRunner::default();
    runner.run(&first).unwrap();
    assert_eq!(runner.run(&second), run_with_trace(&second).1);
    assert_eq!(second.to_string(), "pair; n2 dies; change web");
}
