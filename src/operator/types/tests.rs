//! Tests the documents and their schemas.

use super::*;
use expect_test::expect_file;

#[test]
fn the_schemas_of_the_outputs_are_current() {
    let dir = hafen_model::testing::repository_path("schemas");
    for (name, schema) in schemas() {
        let path = dir.join(format!("output-{name}.json"));
        let text = serde_json::to_string_pretty(&schema).unwrap() + "\n";
        expect_file![path].assert_eq(&text);
    }
}

#[test]
fn a_document_of_another_kind_is_refused() {
    let plan_json = serde_json::to_string(&PlanView::default()).unwrap();
    assert!(plan_json.starts_with(r#"{"apiVersion":"hafen/v1alpha1","kind":"Plan""#), "{plan_json}");
    assert!(serde_json::from_str::<PlanView>(&plan_json).is_ok());
    assert!(serde_json::from_str::<PlanView>(&plan_json.replace("\"Plan\"", "\"Why\"")).is_err());
}

#[test]
fn fail_on_finds_what_it_names_and_nothing_else() {
    let action_with_impact = |impact| PlannedAction {
        impact,
        object: "db".into(),
        node: None,
        from: None,
        role: None,
        reason: String::new(),
        at: None,
        takes: None,
        after: vec![],
    };
    let plan = PlanView { actions: vec![action_with_impact(Impact::Migrate)], ..PlanView::default() };
    assert!(plan.does(FailOn::Move) && plan.does(FailOn::Any));
    assert!(!plan.does(FailOn::Restart) && !plan.does(FailOn::Outage) && !plan.does(FailOn::Fence));
    assert!(!PlanView::default().does(FailOn::Any));
}
