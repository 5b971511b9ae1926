//! The checks of a new target ask the plan, so it does not matter which field causes a stop.

use super::*;
use crate::{Allowed, Proposal, TargetRefusal, check_target};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Three services that run on n1, in a cluster whose commits may stop two.
fn running() -> World {
    let mut w = three();
    w.spec.cluster.max_removals = 2;
    w.resources(&NAMES).runs(&["a@n1", "b@n1", "c@n1"]);
    for name in NAMES {
        w.resource(name).stickiness = 1;
    }
    let digest = Digest::of(b"the present target");
    w.state.specs.insert(digest, w.spec.clone().into());
    let (revision, accepted_at) = (Revision::from("1"), LogIndex(1));
    w.state.target =
        Some(hafen_state::Target { revision, spec: digest, by: "ann".into(), accepted_at, accepted_ms: 0 });
    w
}

fn check(w: &World, allowed: Allowed) -> Result<(), TargetRefusal> {
    check_target(Proposal { spec: &w.spec, allowed, via: None, now_ms: 0 }, &w.state)
}

#[test]
fn any_change_that_stops_too_much_is_refused() {
    let changes: [fn(&mut World); 3] = [
        |w| w.spec.resources.clear(),
        |w| w.spec.cluster.symmetric = false,
        |w| w.spec.resources.values_mut().for_each(|it| _ = it.utilization.insert("memory".into(), 1)),
    ];
    for change in changes {
        let mut w = running();
        change(&mut w);
        assert_eq!(check(&w, Allowed::default()), Err(TargetRefusal::StopsTooMany(NAMES.map(Into::into).into())));
        assert_eq!(check(&w, Allowed::ALL), Ok(()));
    }
}

#[test]
fn a_maintenance_only_delays_the_stops() {
    let mut w = running();
    w.over(Scope::Cluster, OverrideKind::Maintenance);
    w.spec.cluster.symmetric = false;
    assert!(matches!(check(&w, Allowed::default()), Err(TargetRefusal::StopsTooMany(_))));
}

#[test]
fn moves_and_explicit_stops_pass() {
    let mut w = running();
    for name in NAMES {
        w.locate(name, "n2", Strength::Required, 0);
    }
    assert_eq!(check(&w, Allowed::default()), Ok(()));
    w.spec.resources.values_mut().for_each(|it| it.target_role = TargetRole::Stopped);
    assert_eq!(check(&w, Allowed::default()), Ok(()));
}

#[test]
fn a_service_that_ran_before_the_commit_is_not_stopped_by_a_return() {
    let mut w = running();
    w.state.rollout.taken_over.insert("a".into());
    w.spec.resources.remove("a");
    assert_eq!(check(&w, Allowed::default()), Err(TargetRefusal::StopsTakenOver(vec!["a".into()])));
}
