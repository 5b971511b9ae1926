//! Compares each supposed event with the commands that report it to the log.

use crate::query::definition_of;
use crate::testing::claim_key;
use crate::tests::StateFixture;
use crate::{Command, FEATURE_LEVEL, FenceOutcome, OverrideKind, OverrideScope, State};

/// What the planner reads, without log indexes and times.
fn facts(state: &State) -> Vec<String> {
    let mut facts = Vec::new();
    for (key, claim) in &state.claims {
        let is_leased = state.is_claim_leased(key, claim);
        facts.push(format!("{key} {:?} {:?} {:?} leased {is_leased}", claim.phase, claim.role, claim.definition));
    }
    for (name, node) in &state.nodes {
        facts.push(format!("{name} {:?} {:?}", node.membership, node.attributes));
        for resource in state.current_definitions.keys().filter(|resource| state.awaits_probe(resource, name)) {
            facts.push(format!("{resource} awaits {name}"));
        }
    }
    facts.extend(state.overrides.values().map(|override_| format!("{} {:?}", override_.scope, override_.kind)));
    facts
}

fn set_override(fixture: &mut StateFixture, scope: OverrideScope, kind: OverrideKind) {
    fixture.apply_ok(Command::SetOverride { scope, kind, by: "ann".into(), reason: String::new(), expires_ms: None });
}

#[test]
fn a_stop_and_a_start_finish_a_restart_and_renew_the_lease() {
    let mut fixture = StateFixture::with_stateless_web();
    fixture.state.feature_level = FEATURE_LEVEL;
    set_override(&mut fixture, OverrideScope::Resource("web".into()), OverrideKind::Stop);
    fixture.apply_ok(Command::Restart { resource: "web".into() });
    let (spec, key) = (fixture.manifests.spec.clone(), claim_key("web@n3"));
    let mut state = fixture.state.clone();

    fixture.stop("web@n3");
    state.suppose().stop(&spec, &key);
    state.suppose().end_entry();
    assert_eq!(facts(&state), facts(&fixture.state));

    fixture.run("web@n3");
    state.suppose().start(&spec, &key, definition_of(&spec, &"web".into()).unwrap());
    state.suppose().end_entry();
    assert_eq!(facts(&state), facts(&fixture.state));
}

#[test]
fn fencing_ends_all_that_belongs_to_a_boot() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n3");
    fixture.state.nodes.get_mut("n3").unwrap().attributes.insert("pingd".into(), "1".into());
    set_override(&mut fixture, OverrideScope::Node("n3".into()), OverrideKind::Fence);
    let mut state = fixture.state.clone();

    fixture.suspect("n3");
    let attempt = fixture.fence("n3", "n1");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    state.suppose().prove_off(&"n3".into());
    assert_eq!(facts(&state), facts(&fixture.state));

    fixture.apply_ok(StateFixture::join_command("n3", 2, 1));
    state.suppose().bring_online(&"n3".into());
    assert_eq!(facts(&state), facts(&fixture.state));
}

#[test]
fn a_node_that_returns_must_stop_what_has_expired() {
    let mut fixture = StateFixture::with_stateless_web();
    let (spec, node) = (fixture.manifests.spec.clone(), "n3".into());
    let mut state = fixture.state.clone();

    fixture.suspect("n3");
    fixture.apply_ok(fixture.expire_command(60_000));
    assert!(state.suppose().lose(&node, "silent") && state.suppose().expire_lease(&spec, &node));
    assert_eq!(facts(&state), facts(&fixture.state));

    let (boot, number) = (fixture.state.nodes["n3"].incarnation.boot.clone(), fixture.state.nodes["n3"].last_suspicion);
    fixture.apply_ok(Command::ClearSuspicion { leader: fixture.leader(), node: node.clone(), boot, number });
    state.suppose().bring_online(&node);
    assert_eq!(facts(&state), facts(&fixture.state));
}

#[test]
fn a_push_asks_for_probes_of_what_it_manages_again() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.run("db@n1");
    fixture.manifests.resource_mut("web").managed = false;
    fixture.push("2");
    fixture.manifests.resource_mut("web").managed = true;
    fixture.manifests.resource_mut("db").stickiness += 1;
    let mut state = fixture.state.before_target(&fixture.manifests.spec);

    state.suppose().deploy(&fixture.manifests.spec);
    fixture.push("3");
    assert!(state.awaits_probe(&"web".into(), &"n2".into()));
    assert_eq!(facts(&state), facts(&fixture.state));
}
