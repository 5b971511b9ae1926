//! Short episodes of the chaos test (see `chaos`), and tests of its checks. `make chaos` plays long random ones.

use hafen_harness::chaos::{self, Check, Episode, Finding, Service, Setup};

#[test]
fn a_storm_of_faults_and_requests_runs_nothing_twice_and_loses_no_acknowledged_write() {
    let report = chaos::run(&"devices and watchdogs with a Balancer, PostgreSQL; storm 4".parse().unwrap()).unwrap();
    assert!(report.violations.is_empty(), "{report}");
    assert!(report.row_count > 0, "nothing was acknowledged");
}

#[test]
fn routine_work_goes_on_beside_a_node_that_cannot_be_fenced_and_a_fetched_commit_waits_for_it() {
    // The replica of `dir` that starts first becomes the primary. The drain makes sure that n3 dies with a replica.
    let case = "three nodes with a source; drain n3; undrain n3; n3 dies with its devices; clean web up; change web; \
                restart dir; change the address of web; repair";
    assert_never_finds(case, |finding| {
        matches!(finding, Finding::AwaitsOperator(_) | Finding::StaysRefused | Finding::Refused { .. })
    });
}

/// Other findings are left out, because they depend on the speed of the machine.
#[track_caller]
fn assert_never_finds(case: &str, is_forbidden: fn(&Finding) -> bool) {
    let report = chaos::run(&case.parse().unwrap()).unwrap();
    assert!(!report.violations.iter().any(|violation| is_forbidden(&violation.finding)), "{report}");
}

#[test]
fn a_fencing_attempt_ends_when_its_node_is_confirmed_off() {
    let case = "three nodes with power-off; n3 dies, and its devices hang; confirm n3; repair";
    assert_never_finds(case, |finding| matches!(finding, Finding::SwitchedOff { .. }));
}

#[test]
fn every_node_shows_a_cut_between_two_of_them() {
    let case = "three nodes; n2 loses its links to n3";
    assert_never_finds(case, |finding| matches!(finding, Finding::HealthyBesideFault { .. }));
}

#[track_caller]
fn assert_fires(episode: &mut Episode<'_>, event: &str, expected: &[Check]) {
    let violations = episode.play(event.parse().unwrap());
    for check in expected {
        let has_fired = violations.iter().any(|it| it.finding.check() == *check);
        assert!(has_fired, "{check:?} has not fired at `{event}`: {violations:#?}");
    }
}

#[test]
fn each_check_fires_in_a_sabotaged_cluster() {
    let setup: Setup = "three nodes with PostgreSQL".parse().unwrap();
    let cluster = chaos::install(&setup);
    let lab = &cluster.lab;
    let mut episode = Episode::begin(&cluster, &setup);
    let node_of = |episode: &Episode<'_>, service| lab.nodes()[episode.locations()[&service]];

    node_of(&episode, Service::Mail).sh("systemctl restart chaos-mail").ok();
    assert_fires(&mut episode, "n3 pauses", &[Check::NeedlessInterruption]);

    node_of(&episode, Service::Mail).sh("systemctl restart chaos-mail").ok();
    assert_fires(&mut episode, "change front", &[Check::WrongPlan]);

    cluster.hafen("n1", "suspend --until 1h --reason sabotage").ok();
    assert_fires(&mut episode, "add wiki", &[Check::NeedlessWork]);
    cluster.hafen("n1", "resume").ok();

    let node = node_of(&episode, Service::Dir);
    node.sh("nft 'table ip wall { chain input { type filter hook input priority 0; tcp dport 8005 drop; }; }'").ok();
    assert_fires(&mut episode, "n3 pauses", &[Check::LateRecovery, Check::WrongStatus]);
    node.sh("nft delete table ip wall").ok();

    let standby = cluster.other_running_node(node_of(&episode, Service::Mail).name());
    lab.node(&standby).sh("systemctl start chaos-mail").ok();
    assert_fires(&mut episode, "n3 pauses", &[Check::RunsTwice]);
    lab.node(&standby).sh("systemctl stop chaos-mail").ok();

    let delete = "DELETE FROM orders WHERE id = (SELECT min(id) FROM orders)";
    node_of(&episode, Service::Orders).sh(&format!("cd /; runuser -u postgres -- psql shop -c '{delete}'")).ok();
    assert_fires(&mut episode, "repair", &[Check::LostWrite]);
}
