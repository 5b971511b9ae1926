//! Tests the text of a plan, and the exit code of `hafen plan`.

use super::*;
use crate::inspect::status::tests::expect_golden;
use expect_test::expect;
use hafen_api::types::{
    Change, ChangeKind, EstimateBasis, EstimateView, FieldChange, Impact, OutageView, PlannedAction, Unplaced,
    Untouched,
};
use hafen_model::Role;

fn action(impact: Impact, object: &str, from: Option<&str>, node: Option<&str>, after: &[u32]) -> PlannedAction {
    PlannedAction {
        impact,
        object: object.into(),
        node: node.map(Into::into),
        from: from.map(Into::into),
        role: None,
        reason: "its parameters were changed".into(),
        at: None,
        takes: None,
        after: after.to_vec(),
    }
}

fn outage(object: &str, role: Option<Role>, estimate: Option<(u64, EstimateBasis)>, returns: bool) -> OutageView {
    let estimate = estimate.map(|(ms, basis)| EstimateView { ms, basis });
    OutageView {
        reason: None,
        object: object.into(),
        node: Some("n1".into()),
        role,
        lasts: estimate,
        returns,
        at: Some("db.yaml:3:9".into()),
    }
}

fn example_plan() -> PlanView {
    let change = |change, object: &str, fields: Vec<FieldChange>| Change {
        change,
        object: object.into(),
        at: (change != ChangeKind::Removed).then(|| "db.yaml:3:9".into()),
        was_at: (change != ChangeKind::Added).then(|| "db.yaml:2:9".into()),
        fields,
    };
    let field_change = |path: &str, from: &str, to: &str| FieldChange {
        change: ChangeKind::Changed,
        path: path.into(),
        from: Some(from.into()),
        to: Some(to.into()),
        at: Some("db.yaml:7:11".into()),
        was_at: Some("db.yaml:6:11".into()),
    };
    let fields = vec![
        field_change("params.ip", "192.0.2.1", "192.0.2.2"),
        field_change("params.password", "(hidden)", "(hidden)"),
    ];
    PlanView {
        from: Some("b".repeat(40)),
        changes: vec![
            change(ChangeKind::Added, "Resource/web", vec![]),
            change(ChangeKind::Changed, "Resource/db-ip", fields),
            change(ChangeKind::Removed, "Order/old", vec![]),
        ],
        actions: vec![
            action(Impact::Restart, "db-ip", None, Some("n1"), &[]),
            action(Impact::Move, "db", Some("n1"), Some("n2"), &[0]),
            action(Impact::Stop, "gone", Some("n1"), None, &[0, 1]),
        ],
        outages: vec![
            outage("db", Some(Role::Promoted), Some((61_500, EstimateBasis::TimeOut)), true),
            outage("db-ip", None, Some((340, EstimateBasis::Measured)), true),
            outage("web-old", None, None, true),
            outage("gone", None, None, false),
        ],
        untouched: vec![Untouched {
            resource: "cache".into(),
            reason: "the change does not concern its agent".into(),
            at: Some("cache.yaml:3:19".into()),
        }],
        unchanged: 12,
        id: Some("00010203-ff000001-09090909".into()),
        warnings: vec!["two voters without a witness | are fragile".into()],
        ..PlanView::default()
    }
}

#[test]
fn a_plan_shows_changes_actions_and_what_they_cost() {
    expect_golden("plan.txt", &format_text(&example_plan(), Detail::Concise));
    expect_golden("plan.md", &format_markdown(&example_plan()));
}

#[test]
fn a_large_plan_is_truncated_to_fit_a_comment() {
    let mut plan = example_plan();
    let first_action = plan.actions[0].clone();
    plan.actions.extend(std::iter::repeat_n(first_action, 500));
    let text = format_markdown(&plan);
    assert!(text.len() < 65_536, "forges take no longer comments: {}", text.len());
    let omission_notes: Vec<&str> = text.lines().filter(|line| line.contains("403")).collect();
    expect!["… and 403 more"].assert_eq(&omission_notes.join("\n"));
}

#[test]
fn no_difference_is_one_line() {
    expect![[r#"
        nothing to do: no changes from an empty cluster
    "#]]
    .assert_eq(&format_text(&PlanView::default(), Detail::Concise));
}

#[test]
fn unsafe_and_unplaceable_come_before_fail_on() {
    let exit_code_with = |modify: &dyn Fn(&mut CheckView, &mut PlanView), fail_on: &[FailOn]| {
        let (mut check, mut plan) = (CheckView::default(), example_plan());
        modify(&mut check, &mut plan);
        match exit_code_for_daemon_plan(&check, &plan, fail_on) {
            Ok(exit) => exit as u8,
            Err(error) => error.exit() as u8,
        }
    };
    assert_eq!(exit_code_with(&|_, _| (), &[]), 0);
    assert_eq!(exit_code_with(&|_, _| (), &[FailOn::Fence, FailOn::Outage]), 1);
    let may_restart = |_: &mut CheckView, plan: &mut PlanView| {
        *plan = PlanView { unknown_effects: vec!["db may restart".into()], ..PlanView::default() };
    };
    let exit_codes = [&[][..], &[FailOn::Fence], &[FailOn::Restart], &[FailOn::Outage]]
        .map(|fail_on| exit_code_with(&may_restart, fail_on));
    assert_eq!(exit_codes, [0, 0, 2, 2]);
    let unplaced = Unplaced { instance: "db".into(), reason: "no node".into(), at: None, role: None };
    assert_eq!(exit_code_with(&|_, plan| plan.unplaced.push(unplaced.clone()), &[FailOn::Any]), 113);
    assert_eq!(exit_code_with(&|_, plan| plan.dangers.push("no quorum left".into()), &[FailOn::Any]), 107);
    assert_eq!(exit_code_with(&|check, _| check.refusal = Some("8 removals".into()), &[]), 107);
}

#[test]
fn an_unplaced_resource_is_shown_in_an_otherwise_empty_plan() {
    let unplaced = Unplaced { instance: "db".into(), reason: "no node".into(), at: None, role: None };
    let plan = PlanView { unplaced: vec![unplaced], ..PlanView::default() };
    expect![[r#"
        plan (first deployment)

        problem: db cannot run: no node
    "#]]
    .assert_eq(&anstream::adapter::strip_str(&format_text(&plan, Detail::Concise)).to_string());
    expect![[r#"
        **hafen plan** (first deployment): 0 actions

        - **cannot run**: db cannot run: no node
    "#]]
    .assert_eq(&format_markdown(&plan));
    assert_eq!(exit_code_for_plan(&plan, &[]).unwrap_err().exit() as u8, 113, "also without a daemon");
}

#[test]
fn manifests_are_read_in_order_without_hidden_ones() {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in [("b.yaml", "b"), ("a/c.yml", "c"), (".git/d.yaml", "d"), ("README.md", "e")] {
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    let read_manifests = |path: &Path| WorkingTree::read(path)?.to_request().map(|request| request.files);
    let paths: Vec<String> = read_manifests(dir.path()).unwrap().into_iter().map(|file| file.path).collect();
    let full_path = |name: &str| format!("{}/{name}", dir.path().display());
    assert_eq!(paths, [full_path("a/c.yml"), full_path("b.yaml")], "as they are called where the command runs");
    std::fs::write(dir.path().join("x.yaml"), [0xff]).unwrap();
    let error = read_manifests(dir.path()).unwrap_err();
    expect!["`DIR/x.yaml` is not a text file"].assert_eq(&error.message.replace(dir.path().to_str().unwrap(), "DIR"));
}
