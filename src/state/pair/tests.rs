//! Tests the rules of a pair that follow from the log: who has a vote, who may break a tie, and what `Alone` proves.

use super::*;
use crate::deploy::target::spec_to_chunks;
use crate::testing::{TestCluster, incarnation};
use crate::{Command, Entry, Feature, Membership, OverrideKind, OverrideScope};
use hafen_model::{BootId, LogIndex, Spec};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A pair in which n2 runs `db`.
fn pair_cluster(disk: Option<&str>) -> TestCluster {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.spec.cluster.pair = Some(Pair { disk: disk.map(str::to_owned), ..Pair::default() });
    cluster.state.feature_level = Feature::Pairs.level();
    cluster.add_resources(&["db", "web", "cron"]).add_running(&["db@n2"]);
    cluster
}

/// The entry that makes `spec` the target.
fn push_entry(state: &State, spec: &Spec) -> Entry {
    let (digest, chunks) = spec_to_chunks(spec);
    let total = chunks.len() as u32;
    let mut commands = Vec::new();
    for (number, bytes) in (0..).zip(chunks) {
        commands.push(Command::SpecChunk { digest, number, total, bytes });
    }
    let parent = state.target.as_ref().map(|target| target.revision.clone());
    commands.push(Command::SetTarget {
        revision: digest.to_string().as_str().into(),
        parent,
        spec: digest,
        by: "ann".into(),
    });
    Entry { at_ms: state.now_ms, commands }
}

fn state_of(cluster: &TestCluster) -> State {
    let mut state = cluster.state.clone();
    state.apply(LogIndex(state.index.0 + 1), &push_entry(&state, &cluster.spec));
    assert_eq!(state.pair(), cluster.spec.cluster.pair.as_ref());
    state
}

fn names(nodes: &[&str]) -> BTreeSet<NodeId> {
    nodes.iter().map(|node| (*node).into()).collect()
}

fn tail_of(state: &State, entries: &[Entry], voter_sets: &[&[&str]]) -> LogTail {
    let indexed_entries: Vec<(LogIndex, &Entry)> = (state.index.0 + 1..).map(LogIndex).zip(entries).collect();
    LogTail::new(Arc::new(state.clone()), &indexed_entries, voter_sets.iter().map(|voters| names(voters)).collect())
}

fn apply_alone(state: &mut State, proof: AloneProof, disk_win: Option<u64>) {
    let alone = Alone { node: "n1".into(), incarnation: incarnation("n1"), peer: "n2".into(), proof, disk_win };
    state.apply(LogIndex(state.index.0 + 1), &Entry { at_ms: state.now_ms, commands: vec![Command::Alone(alone)] });
}

#[test]
fn the_node_that_serves_more_goes_first_unless_it_is_drained() {
    let turns = |cluster: &TestCluster| ["n1", "n2"].map(|node| state_of(cluster).tie_break_turn(&node.into()));
    let mut cluster = pair_cluster(None);
    assert_eq!(turns(&cluster), [1, 0]);
    cluster.add_running(&["web@n1"]);
    assert_eq!(turns(&cluster), [0, 1], "the first name wins a draw");
    cluster.drain("n1");
    assert_eq!(turns(&cluster), [2, 1]);
}

#[test]
fn a_node_in_maintenance_gives_up_its_vote_and_gets_it_back() {
    let mut cluster = pair_cluster(None);
    let next_voters =
        |cluster: &TestCluster, voters: &[NodeId]| state_of(cluster).next_voters_without(voters, &BTreeSet::new());
    let both_voters = ["n1".into(), "n2".into()];
    assert_eq!(next_voters(&cluster, &both_voters), None);
    assert_eq!(next_voters(&cluster, &["n1".into()]), Some(names(&["n1", "n2"])));
    cluster.add_override(OverrideScope::Node("n2".into()), OverrideKind::Maintenance);
    assert_eq!(next_voters(&cluster, &both_voters), Some(names(&["n1"])));
    cluster.add_override(OverrideScope::Node("n1".into()), OverrideKind::Maintenance);
    assert_eq!(next_voters(&cluster, &["n1".into()]), None, "the last voter keeps its vote");
}

#[test]
fn voters_are_removed_in_an_order_that_keeps_the_quorum() {
    let all_nodes = ["n1", "n2", "n3", "n4", "n5"];
    for (is_pair, voter_count, lost_nodes, expected) in [
        (true, 3, &["n2"][..], Some(&["n1", "n3"][..])),
        (false, 5, &["n3", "n5"], Some(&["n1", "n2", "n3", "n4"])),
        (false, 5, &["n2", "n3"], None),
    ] {
        let mut cluster = if is_pair { pair_cluster(None) } else { TestCluster::new(&all_nodes[..3]) };
        let mut state = state_of(&cluster);
        for name in &all_nodes[cluster.spec.nodes.len()..voter_count] {
            cluster.add_node(name, hafen_model::NodeRole::Voter);
            state.nodes.insert((*name).into(), cluster.state.nodes[*name].clone());
        }
        for name in lost_nodes {
            state.nodes.get_mut(*name).unwrap().membership = crate::Membership::Fenced;
        }
        let voters = Vec::from_iter(names(&all_nodes[..voter_count]));
        assert_eq!(state.next_voters_without(&voters, &BTreeSet::new()), expected.map(names), "{lost_nodes:?}");
    }
}

#[test]
fn two_nodes_that_are_to_be_fenced_give_up_their_votes_one_after_the_other() {
    let state = state_of(&pair_cluster(None));
    let both_nodes = names(&["n1", "n2"]);
    assert_eq!(state.next_voters_without(&["n1".into(), "n2".into()], &both_nodes), Some(names(&["n1"])));
    assert_eq!(state.next_voters_without(&["n2".into()], &both_nodes), None);
    assert_eq!(state.next_voters_without(&["n1".into()], &names(&["n1"])), Some(both_nodes));
    assert_eq!(state.next_voters_without(&["n1".into(), "n2".into()], &names(&["n1"])), Some(names(&["n2"])));
}

#[test]
fn a_node_may_continue_without_a_peer_that_has_never_joined() {
    let mut state = state_of(&pair_cluster(Some("/dev/shared")));
    state.nodes.remove("n1");
    let alone = Alone {
        node: "n2".into(),
        incarnation: incarnation("n2"),
        peer: "n1".into(),
        proof: AloneProof::WonDisk,
        disk_win: Some(1),
    };
    let entry = Entry { at_ms: state.now_ms, commands: vec![Command::Alone(alone)] };
    let (results, _) = state.apply(LogIndex(state.index.0 + 1), &entry);
    assert_eq!((results, state.last_disk_win), (vec![Ok(())], 1));
}

#[test]
fn a_node_needs_its_vote_in_every_set_and_a_boot_that_has_joined_or_a_disk() {
    let state = state_of(&pair_cluster(None));
    let check = |voter_sets: &[&[&str]]| {
        tail_of(&state, &[], voter_sets).check_may_break_tie(&"n1".into(), &incarnation("n1").boot)
    };
    assert_eq!(check(&[&["n1", "n2"]]), Ok(()));
    assert_eq!(check(&[&["n1", "n2"], &["n1"]]), Ok(()));
    assert_eq!(check(&[&["n1", "n2"], &["n2"]]), Err(TieObstacle::NoVote));
    assert_eq!(check(&[&["n1", "n2", "n3"]]), Err(TieObstacle::NoVote));

    let check_new_boot =
        |state: &State| tail_of(state, &[], &[&["n1", "n2"]]).check_may_break_tie(&"n1".into(), &BootId::new("later"));
    assert_eq!(check_new_boot(&state), Err(TieObstacle::NewBoot));
    assert_eq!(check_new_boot(&state_of(&pair_cluster(Some("/dev/a")))), Ok(()));
}

#[test]
fn an_unapplied_change_of_the_tie_breaker_forbids_its_use() {
    let cluster = pair_cluster(None);
    let state = state_of(&cluster);
    let check = |pair: Option<Pair>| {
        let mut spec = cluster.spec.clone();
        spec.cluster.pair = pair;
        tail_of(&state, &[push_entry(&state, &spec)], &[&["n1", "n2"]]).check_has_vote(&"n1".into())
    };
    assert_eq!(check(Some(Pair { delay: Pair::DEFAULT_DELAY * 2, ..Pair::default() })), Ok(()));
    assert_eq!(check(Some(Pair { disk: Some("/dev/a".into()), ..Pair::default() })), Err(TieObstacle::PairChanging));
    assert_eq!(check(None), Err(TieObstacle::PairChanging));
}

#[test]
fn fencing_or_an_operator_ends_the_claims_of_the_peer() {
    let cluster = pair_cluster(None);
    let devices = cluster.spec.nodes["n2"].fencing[0].clone();
    let fenced = AloneProof::Fenced { level: 0, devices, duration_ms: 1 };
    for proof in [fenced, AloneProof::Confirmed { by: "ann".into(), reason: "no power".into() }] {
        let mut state = state_of(&cluster);
        apply_alone(&mut state, proof, None);
        assert_eq!(state.nodes["n2"].membership, Membership::Fenced);
        assert!(state.claims.is_empty());
    }
}

#[test]
fn the_events_of_a_long_tie_have_the_time_of_its_end() {
    let mut state = state_of(&pair_cluster(None));
    state.now_ms = 1_000_000;
    let proof = AloneProof::Confirmed { by: "ann".into(), reason: "no power".into() };
    let alone = Alone { node: "n1".into(), incarnation: incarnation("n1"), peer: "n2".into(), proof, disk_win: None };
    let entry = Entry { at_ms: 4_600_000, commands: vec![Command::Alone(alone)] };
    let (_, events) = state.apply(LogIndex(state.index.0 + 1), &entry);
    assert_eq!((events[0].at_ms, state.now_ms), (entry.at_ms, entry.at_ms));
}

#[test]
fn a_win_of_the_disk_ends_no_claim_and_its_number_is_stored() {
    let mut state = state_of(&pair_cluster(Some("/dev/a")));
    apply_alone(&mut state, AloneProof::WonDisk, Some(3));
    assert_eq!(state.nodes["n2"].membership, Membership::Suspect);
    assert_eq!(state.claims.len(), 1);
    let stored = crate::storage::snapshot::decode(&crate::storage::snapshot::encode(&state)).unwrap();
    assert_eq!((stored.last_disk_win, stored.pair_disk()), (3, Some("/dev/a")));
}

hafen_model::found_by!(
    planted_pair_absent_node_keeps_vote,
    PairAbsentNodeKeepsVote,
    a_node_in_maintenance_gives_up_its_vote_and_gets_it_back
);
hafen_model::found_by!(
    planted_pair_change_in_tail_ignored,
    PairChangeInTailIgnored,
    an_unapplied_change_of_the_tie_breaker_forbids_its_use
);
hafen_model::found_by!(
    planted_pair_alone_is_no_evidence,
    PairAloneIsNoEvidence,
    fencing_or_an_operator_ends_the_claims_of_the_peer
);
