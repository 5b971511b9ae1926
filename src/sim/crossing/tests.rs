//! Tests that the crossing is complete, and the cases of it that have failed before.

use super::*;
use crate::operator::{ManifestEdit, Request};
use hafen_operator::types::Operation;
use std::collections::BTreeSet;

#[track_caller]
fn assert_cases_pass(cases: &[&str]) {
    let mut runner = CaseRunner::default();
    for case in cases {
        runner.run(&case.parse().unwrap()).unwrap_or_else(|violation| panic!("{case}: {violation}"));
    }
}

#[test]
fn a_good_commit_is_not_blamed_for_a_lost_node_or_a_dependency() {
    assert_cases_pass(&[
        "five nodes; n2 dies with its devices; add a service",
        "five nodes; n2 cannot run agents; change the clone",
        "pair; n1 cannot run agents; change the database",
        "pair; n1 cannot run agents; rename web",
        "five nodes; n2 cannot run agents; change a template in a maintenance; rename web",
        "five nodes; what the clone uses is away; change the clone",
    ]);
}

#[test]
fn a_bad_commit_is_not_confirmed_while_its_service_waits() {
    assert_cases_pass(&["five nodes; n2 dies with its devices; mistype db"]);
}

#[test]
fn the_checkers_allow_for_a_forced_commit_and_for_a_start_after_the_plan() {
    assert_cases_pass(&[
        "three nodes; change the clone; n3 dies with its devices; mistype web outside a change window",
        "BMCs and watchdogs; all disks are slow; mistype web outside a change window; stop and start web",
    ]);
}

#[test]
fn a_change_window_prevents_no_rollback() {
    assert_cases_pass(&["five nodes; no fault; mistype web outside a change window"]);
}

#[test]
fn a_failure_whose_cause_is_gone_refuses_no_move() {
    assert_cases_pass(&["three nodes; web has failed everywhere for a while; move web"]);
}

#[test]
fn a_restarted_daemon_of_a_rebooted_node_costs_no_quorum() {
    assert_cases_pass(&["three nodes; reboot n2; n3 dies; restart the daemon of n2"]);
}

#[test]
fn routine_work_beside_a_dead_node_takes_nothing_down() {
    let cases = [
        "three nodes; n3 dies with its devices; cleanup",
        "three nodes; n3 dies with its devices; maintenance of n1 on and off",
        "three nodes; n3 dies with its devices; cleanup; drain n1",
        "three nodes; n2 dies with its devices; change web",
        "three nodes; n2 dies with its devices; rename web",
        "three nodes; n2 dies with its devices; give shop an address",
        "three nodes; n2 dies with its devices; stop and start the database",
        "three nodes; n2 dies with its devices; restart the database",
        "three nodes; n2 dies with its devices; restart the clone",
        "five nodes; n2 dies with its devices; change web",
        "five nodes; n2 dies with its devices; change the clone",
        "witness; maintenance of front on; n2 dies with its devices; maintenance of front off",
    ];
    assert_cases_pass(&cases);
}

#[test]
fn the_end_of_a_maintenance_announces_the_restart_for_a_template_that_has_changed() {
    let case = "three nodes; no fault; change a template in a maintenance".parse().unwrap();
    CaseRunner::default().run(&case).unwrap_or_else(|violation| panic!("{violation}"));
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

/// Asserts that each of the `crossed` variants is among the values. The `exempt` ones need not be. A variant that is in
/// neither list does not compile.
macro_rules! assert_crossed {
    ($values:expr, $type:ident, crossed: [$($crossed:ident),*], exempt: [$($exempt:ident),*]) => {
        let mut names = BTreeSet::new();
        for value in $values {
            match value {
                $($type::$crossed { .. } => _ = names.insert(stringify!($crossed)),)*
                $($type::$exempt { .. } => {})*
            }
        }
        assert_eq!(names, BTreeSet::from([$(stringify!($crossed)),*]), "add it to `crossing::steps`");
    };
}

#[test]
fn every_kind_of_commit_is_crossed() {
    let mut edits = Vec::new();
    for part in Shape::all().into_iter().flat_map(Shape::actions).flat_map(|step| step.parts) {
        if let Fault::Request(Request::Push(edit)) = part {
            edits.push(edit);
        }
    }
    assert_crossed!(edits, ManifestEdit,
        crossed: [
            ChangeParameter, MistypeParameter, AddChangeWindow, ChangeTemplate, AddService, RemoveService,
            ReplaceService, Rename, AddAddress, PreferNode, Revert
        ],
        exempt: []
    );
}

#[test]
fn every_lasting_fault_is_crossed() {
    let faults = Shape::all().into_iter().flat_map(Shape::lasting_faults).flat_map(|step| step.parts);
    assert_crossed!(faults, Fault,
        crossed: [
            NodeDies, PowerCutWithDevices, DaemonKilled, DaemonStalled, MachinePaused, DiskStalls, SlowDisks, Isolated,
            InboundBlocked, TcpBlocked, LinkCut, CablePulled, AgentsUnavailable, BrokenAgent, ReplicasLag,
            DependencyAway
        ],
        exempt: [
            // These happen in one moment.
            DaemonRestart, LeaderStepsDown, LostReplies, ClockJumps, ServiceDies, AgentMisbehaves, CrashWhileWriting,
            SharedDiskWiped,
            // An operator does these.
            Request, Commit, Revert, Rollback, AcceptLoss, TemplateChange, ParameterChangePushed,
            StatelessChangePushed, HigherCloneMaxPushed, CloneConversionPushed, PairChanged, WitnessAdded, Override,
            Move, Cleanup, RollingRestart, FenceRequested, LeaveRequested, OffConfirmed, Upgrade, StartedByHand,
            MovedByHand, Recover,
            // The manual states no recovery time for these.
            PacketLoss, DiskFull, BecomesLearner, RouterLost, SharedDiskMisbehaves, OldDisk, SnapshotRestored, Guest,
            // These are forms of a crossed fault, or part of every case.
            PowerCut, PrimaryPowerCut, AllPowerCut, Partition, DeviceMisbehaves, SlowLinks, SlowDevices
        ]
    );
}

#[test]
fn a_case_ends_alike_alone_and_after_its_neighbour() {
    let [first, second] = ["pair; n2 dies; cleanup", "pair; n2 dies; change web"].map(|text| text.parse().unwrap());
    let mut runner = CaseRunner::default();
    runner.run(&first).unwrap();
    assert_eq!(runner.run(&second), run_with_trace(&second).1);
    assert_eq!(second.to_string(), "pair; n2 dies; change web");
}
