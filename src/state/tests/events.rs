//! The sentences of the events of everyday situations.

use super::*;
use crate::event::text_with_details;

/// Applies a command, and returns its events with their details, one on each line.
fn event_lines(fixture: &mut StateFixture, command: impl FnOnce(&StateFixture) -> Command) -> String {
    let mut lines = String::new();
    for event in fixture.apply_for_events(command(fixture)) {
        let mark = if event.bookkeeping { " (bookkeeping)" } else { "" };
        lines += &format!("{}{mark}\n", text_with_details(&event.text, event.details.as_deref()));
    }
    lines
}

fn assign_command(fixture: &StateFixture, key_text: &str, role: Role, reason: Reason) -> Command {
    let ClaimKey { instance, node } = claim_key(key_text);
    let to = Some(AssignedPlacement { node, role, reason, after: Vec::new(), after_promote: Vec::new() });
    Command::Assign { leader: fixture.leader(), changes: vec![AssignmentChange { instance, to }] }
}

#[test]
fn a_live_migration_reads_as_one_move() {
    let mut fixture = StateFixture::new();
    fixture.manifests.resource_mut("db").migratable = true;
    fixture.push("2");
    fixture.probe_all();
    fixture.run("db@n1");
    let reason = Reason::Draining { node: "n1".into() };
    let lines = event_lines(&mut fixture, |fixture| assign_command(fixture, "db@n2", Role::Started, reason.clone()));
    assert_eq!(lines, format!("decided to move db from n1 to n2: {reason}\n"));
    let mut lines = event_lines(&mut fixture, |fixture| {
        let (key, claim) = (claim_key("db@n1"), fixture.claim_at("db@n1"));
        let assignment = fixture.state.assignment[&key.instance].index;
        Command::Migrate {
            key,
            epoch: claim.epoch,
            incarnation: claim.incarnation.clone(),
            to: "n2".into(),
            assignment,
        }
    });
    fixture.report("db@n1", ActionKind::MigrateTo, 0).unwrap();
    lines += &event_lines(&mut fixture, |fixture| fixture.report_command("db@n2", ActionKind::MigrateFrom, 0, None));
    lines += &event_lines(&mut fixture, |fixture| fixture.release_command("db@n1"));
    fixture.advance("db@n2", Phase::Stopping).unwrap();
    lines += &event_lines(&mut fixture, |fixture| fixture.release_command("db@n2"));
    expect![[r#"
        db may now move live from n1 to n2 [claim granted, epoch 2]
        db moved live from n1 to n2 [migrate_from took 5 ms]
        n1 cleaned up after the live migration of db (bookkeeping)
        db stopped on n2
    "#]]
    .assert_eq(&lines);
}

#[test]
fn a_promotion_names_the_lost_primary() {
    let mut fixture = StateFixture::new();
    fixture.run("drbd:0@n3");
    fixture.run("drbd:1@n2");
    let promote =
        |key_text| move |fixture: &StateFixture| assign_command(fixture, key_text, Role::Promoted, Reason::InPlace);
    let mut lines = event_lines(&mut fixture, promote("drbd:0@n3"));
    fixture.advance("drbd:0@n3", Phase::Promoting).unwrap();
    lines += &event_lines(&mut fixture, |fixture| fixture.report_command("drbd:0@n3", ActionKind::Promote, 0, None));
    fixture.suspect("n3");
    lines += &event_lines(&mut fixture, promote("drbd:1@n2"));
    let attempt = fixture.fence("n3", "n1");
    let executor = incarnation("n1", 1, 1);
    lines += &event_lines(&mut fixture, |_| Command::FenceResult { attempt, executor, outcome: FenceOutcome::Off });
    expect![[r#"
        decided to promote drbd:0 on n3: drbd has no primary
        drbd:0 was promoted on n3 in 0.1 s [5 ms]
        decided to promote drbd:1 on n2: the primary on n3 is lost
        fencing of n3 succeeded in 0.1 s
        n3 is confirmed off by fencing; its services can now be recovered [boot n3-b1 ended, 1 claim released]
    "#]]
    .assert_eq(&lines);
}
