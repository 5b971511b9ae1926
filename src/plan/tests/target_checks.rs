//! The checks of a new target ask the plan, so it does not matter which field causes a stop.

use super::*;
use crate::{TargetProposal, TargetRefusal, WaivedChecks, check_target};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Three services that run on n1, in a cluster whose commits may stop two.
fn running_cluster() -> TestCluster {
    let mut w = three_nodes();
    w.spec.cluster.max_removals = 2;
    w.add_resources(&NAMES).add_running(&["a@n1", "b@n1", "c@n1"]);
    for name in NAMES {
        w.resource_mut(name).stickiness = 1;
    }
    let digest = Digest::of(b"the present target");
    w.state.specs.insert(digest, w.spec.clone().into());
    let (revision, accepted_at) = (Revision::from("1"), LogIndex(1));
    w.state.target =
        Some(hafen_state::Target { revision, spec: digest, by: "ann".into(), accepted_at, accepted_ms: 0 });
    w
}

fn check(w: &TestCluster, waived: WaivedChecks) -> Result<(), TargetRefusal> {
    check_target(TargetProposal { spec: &w.spec, waived, proposer: None, now_ms: 0 }, &w.state)
}

#[test]
fn any_change_that_stops_too_much_is_refused() {
    let changes: [fn(&mut TestCluster); 3] = [
        |w| w.spec.resources.clear(),
        |w| w.spec.cluster.symmetric = false,
        |w| w.spec.resources.values_mut().for_each(|resource| _ = resource.utilization.insert("memory".into(), 1)),
    ];
    for change in changes {
        let mut w = running_cluster();
        change(&mut w);
        assert_eq!(
            check(&w, WaivedChecks::default()),
            Err(TargetRefusal::StopsTooManyResources(NAMES.map(Into::into).into()))
        );
        assert_eq!(check(&w, WaivedChecks::ALL), Ok(()));
    }
}

#[test]
fn a_maintenance_only_delays_the_stops() {
    let mut w = running_cluster();
    w.add_override(OverrideScope::Cluster, OverrideKind::Maintenance);
    w.spec.cluster.symmetric = false;
    assert!(matches!(check(&w, WaivedChecks::default()), Err(TargetRefusal::StopsTooManyResources(_))));
}

#[test]
fn moves_and_explicit_stops_pass() {
    let mut w = running_cluster();
    for name in NAMES {
        w.add_location(name, "n2", Strength::Required, 0);
    }
    assert_eq!(check(&w, WaivedChecks::default()), Ok(()));
    w.spec.resources.values_mut().for_each(|resource| resource.target_role = TargetRole::Stopped);
    assert_eq!(check(&w, WaivedChecks::default()), Ok(()));
}

#[test]
fn a_rollback_does_not_stop_a_service_that_was_taken_over() {
    let mut w = running_cluster();
    w.state.rollout.taken_over.insert("a".into());
    w.spec.resources.remove("a");
    assert_eq!(check(&w, WaivedChecks::default()), Err(TargetRefusal::StopsPreexistingServices(vec!["a".into()])));
}
