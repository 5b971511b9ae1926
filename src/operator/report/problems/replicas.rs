//! Detects the problems of replicated services: a missing primary, and replicas that could not take over.

use crate::types::ProblemKind;
use hafen_model::{NodeId, ResourceId, Spec};
use hafen_plan::{self as plan, ObstacleFinder, ObstacleHint, UnpromotedResource};
use hafen_state::{FirstPrimary, PrimaryRecord, State};

/// The problems of all resources with `promoteIf`, except those of replicas that may still be catching up.
pub(super) fn settled_replica_problems(spec: &Spec, state: &State, now_ms: u64) -> Vec<ProblemKind> {
    let mut problems = Vec::new();
    for resource in state.first_positions.keys() {
        if let Some(FirstPrimary::AwaitsNodes { candidate, silent }) = state.first_primary(resource) {
            problems.push(ProblemKind::NoCurrentReplica {
                resource: resource.clone(),
                newest_data_on: None,
                candidate: Some(candidate),
                silent_nodes: silent.into_iter().collect(),
            });
        }
    }
    for resource in state.primaries.keys() {
        let is_catching_up = state.are_replicas_catching_up(resource, now_ms);
        problems.extend(write_problems(spec, state, resource, is_catching_up));
        for problem in replica_problems(spec, state, resource) {
            if !(is_catching_up && matches!(problem, ProblemKind::NoReplica { .. } | ProblemKind::ReplicaBehind { .. }))
            {
                problems.push(problem);
            }
        }
    }
    problems
}

fn write_problems(spec: &Spec, state: &State, resource: &ResourceId, is_catching_up: bool) -> Vec<ProblemKind> {
    let mut problems = Vec::new();
    let Some(file_set) = spec.files.of_resource(resource) else { return problems };
    if !is_catching_up && state.are_writes_blocked(spec, resource) {
        problems.push(ProblemKind::WritesBlocked { resource: resource.clone() });
    }
    if let Some((key, _)) = state.healthy_primary(resource)
        && state.is_sync_failing(resource, &key.node)
    {
        problems.push(ProblemKind::SyncFailing { resource: resource.clone(), node: key.node.clone() });
    }
    if let (Some((key, _)), Some(reason)) = (state.healthy_primary(resource), state.write_fault(resource)) {
        let (resource, node) = (resource.clone(), key.node.clone());
        problems.push(ProblemKind::PrimaryCannotWrite { resource, node, reason: reason.to_owned() });
    }
    for node in file_set.eligible_nodes.keys() {
        if let Some(fault) = state.database_report(resource, node).and_then(|report| report.repair_fault.clone()) {
            problems.push(ProblemKind::ReplicaNotRepaired { resource: resource.clone(), node: node.clone(), fault });
        }
    }
    for (node, observations) in &state.observations {
        if let Some(database) = &file_set.database
            && observations.full_disks.contains(resource)
            && state.is_online(node)
        {
            problems.push(ProblemKind::DatabaseDiskFull {
                resource: resource.clone(),
                node: node.clone(),
                directory: database.data_dir.clone(),
            });
        }
    }
    problems
}

/// The problems of one resource. Empty unless it has a `promoteIf`.
pub(super) fn replica_problems(spec: &Spec, state: &State, resource: &ResourceId) -> Vec<ProblemKind> {
    let mut problems = Vec::new();
    if !spec.files.tracks_replicas(resource) {
        return problems;
    }
    let Some(primary) = state.primaries.get(resource) else { return problems };
    let file_set = spec.files.of_resource(resource);
    for node in &primary.diverged {
        if file_set.is_some_and(|file_set| file_set.eligible_nodes.contains_key(node)) {
            problems.push(ProblemKind::ReplicaDiverged { resource: resource.clone(), node: node.clone() });
        }
    }
    match state.healthy_primary(resource) {
        Some((key, _)) => problems.extend(standby_replica_problems(spec, state, resource, &key.node)),
        None => problems.extend(missing_primary_problem(spec, state, resource, primary)),
    }
    problems
}

/// The problem that the replicas of a resource run, and none of them is to be promoted.
pub(super) fn unpromoted_problem(spec: &Spec, state: &State, unpromoted: &UnpromotedResource) -> ProblemKind {
    let UnpromotedResource { resource, reason, .. } = unpromoted.clone();
    let last_primary = state.primaries.get(&resource).and_then(|primary| primary.node.as_ref());
    let Some(last_primary) = last_primary else {
        if spec.files.hafen_chooses_primary(&resource) && !spec.has_location_for_primary(&resource) {
            return ProblemKind::NoFirstPrimary { resource };
        }
        return ProblemKind::NotPromoted { resource, reason, suggestion: None };
    };
    match plan::obstacles_on_node(spec, state, &resource, last_primary).first() {
        Some(obstacle) => ProblemKind::NotPromoted {
            resource,
            reason: format!("the newest data is on {last_primary}, but {}", obstacle.reason),
            suggestion: Some(obstacle.hint.to_string()),
        },
        None => ProblemKind::NotPromoted { resource, reason, suggestion: None },
    }
}

/// The first step that would let a node other than the primary's run a replica, such as ending a drain. Nodes that the
/// manifests exclude are skipped.
fn step_that_frees_a_node(spec: &Spec, state: &State, resource: &ResourceId, primary: &NodeId) -> Option<String> {
    for (node, obstacles) in ObstacleFinder::new(spec, state).by_node(resource) {
        let is_excluded = obstacles.iter().any(|obstacle| matches!(obstacle.hint, ObstacleHint::ChangeManifests(_)));
        if node != *primary && !is_excluded {
            return obstacles.first().map(|obstacle| obstacle.hint.to_string());
        }
    }
    None
}

/// Returns one problem for each running replica that could not take over from the primary. If the clone should have
/// several replicas but only the primary runs, returns one problem that says so.
fn standby_replica_problems(spec: &Spec, state: &State, resource: &ResourceId, primary: &NodeId) -> Vec<ProblemKind> {
    let standby_claims = state.claims_of(resource).filter(|(key, claim)| key.node != *primary && claim.is_running());
    let mut standby_nodes: Vec<&NodeId> = standby_claims.map(|(key, _)| &key.node).collect();
    standby_nodes.retain(|node| !spec.files.is_async_node(resource, node));
    let async_nodes =
        spec.files.of_resource(resource).into_iter().flat_map(|file_set| &file_set.replication.async_nodes);
    let async_count = async_nodes.filter(|node| *node != primary).count();
    let should_have_standby = state.limits(resource).is_some_and(|limits| limits.total as usize > 1 + async_count);
    if standby_nodes.is_empty() && should_have_standby {
        let suggestion = step_that_frees_a_node(spec, state, resource, primary);
        return vec![ProblemKind::NoReplica { resource: resource.clone(), primary: primary.clone(), suggestion }];
    }
    let mut problems = Vec::new();
    for node in standby_nodes {
        if let Some(reason) = state.replica_behind_reason(spec, resource, node) {
            problems.push(ProblemKind::ReplicaBehind { resource: resource.clone(), node: node.clone(), reason });
        }
    }
    problems
}

/// The problem that no replica can be promoted, because none is known to have all writes. None if an online node has
/// all writes, or if no eligible node is online.
fn missing_primary_problem(
    spec: &Spec,
    state: &State,
    resource: &ResourceId,
    primary: &PrimaryRecord,
) -> Option<ProblemKind> {
    let online_nodes = spec.files.of_resource(resource)?.eligible_nodes.keys().filter(|node| state.is_online(node));
    if online_nodes.clone().any(|node| state.replica_behind_reason(spec, resource, node).is_none()) {
        return None;
    }
    let online_nodes = Vec::from_iter(online_nodes);
    if online_nodes.is_empty() {
        return None;
    }
    Some(ProblemKind::NoCurrentReplica {
        resource: resource.clone(),
        newest_data_on: primary.node.as_ref().or(primary.in_sync.first()).cloned(),
        candidate: primary.most_current_of(&online_nodes).cloned(),
        silent_nodes: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::verdicts::why_view;
    use crate::testing::{give_files, prepare_operation, refusal_text};
    use crate::types::{Operation, WhyView};
    use expect_test::expect;
    use hafen_model::{FileSet, Promotable, Strength};
    use hafen_state::testing::TestCluster;

    /// Three nodes, and a clone of db with a `promoteIf` and two replicas.
    fn replicated_cluster() -> TestCluster {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        let clone = cluster.add_resources(&["db"]).add_clone("dbs", "db");
        clone.promotable = Some(Promotable { max: 1, per_node: 1 });
        clone.max = Some(2);
        let file_set = FileSet { promotable: true, promote_if: Some(vec!["true".into()]), ..FileSet::default() };
        give_files(&mut cluster, "db", file_set);
        cluster
    }

    fn record_primary(cluster: &mut TestCluster, node: &str) {
        let record = PrimaryRecord { node: Some(node.into()), ..PrimaryRecord::default() };
        cluster.state.primaries.insert("db".into(), record);
    }

    fn why_db(cluster: &TestCluster) -> WhyView {
        let graph = plan::order(&cluster.spec, &cluster.state);
        why_view(&cluster.spec, &cluster.state, &graph, &"dbs".into(), None, &|| true).expect("the clone exists")
    }

    fn move_refusal(cluster: &TestCluster, node: &str) -> String {
        refusal_text(prepare_operation(cluster, Operation::Move { resource: "dbs".into(), to: node.into() }))
    }

    #[test]
    fn a_clone_that_never_had_a_primary_asks_for_a_location() {
        let mut cluster = replicated_cluster();
        cluster.add_running(&["db:0@n1", "db:1@n2"]);
        let view = why_db(&cluster);
        assert!(!view.as_desired());
        expect!["db is running, but has no primary: no Location selects its first primary. Next: add a Location for db with `role: Promoted`, `strength: Preferred` and `weight: 10` on the node that has the data, then commit and push"].assert_eq(&view.problems[0].with_next_step());
        expect![[r#"
            Unsafe: no replica of db can be promoted: n1: no promotion score; n2: no promotion score
            hint: `hafen status` shows the next step"#]]
        .assert_eq(&move_refusal(&cluster, "n1"));
    }

    #[test]
    fn the_drain_of_the_only_node_with_all_writes_is_why_there_is_no_primary() {
        let mut cluster = replicated_cluster();
        cluster.add_running(&["db:0@n2", "db:1@n3"]).drain("n1");
        record_primary(&mut cluster, "n1");
        expect![[r#"db is running, but has no primary: the newest data is on n1, but n1 is drained by root, reason "a test". Next: `hafen undrain n1` lets n1 run resources again"#]].assert_eq(&why_db(&cluster).problems[0].with_next_step());
    }

    #[test]
    fn a_replica_that_is_behind_is_a_problem_of_a_clone_that_runs_as_desired() {
        let mut cluster = replicated_cluster();
        cluster.add_promoted("db:0@n1").add_running(&["db:1@n2"]);
        record_primary(&mut cluster, "n1");
        let view = why_db(&cluster);
        assert!(view.as_desired());
        expect!["replica db on n2 is not ready for failover: it is not in sync yet (its `promoteIf` check has not passed). Next: check the replication on n2, where `journalctl -u hafen -g promoteIf` shows why the check fails; `hafen why db` shows the state of each replica"].assert_eq(&view.problems[0].with_next_step());
        expect![[r#"
            Unsafe: db cannot be promoted on n3: no replica is running there
            hint: `hafen why db` shows where its replicas run"#]]
        .assert_eq(&move_refusal(&cluster, "n3"));
    }

    #[test]
    fn a_missing_replica_names_the_drain_of_a_node_that_may_run_it() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["db"]).add_clone("dbs", "db");
        cluster.add_location("dbs", "n2", Strength::Forbidden, 1);
        cluster.drain("n2");
        let step =
            |cluster: &TestCluster| step_that_frees_a_node(&cluster.spec, &cluster.state, &"db".into(), &"n1".into());
        assert_eq!(step(&cluster), None);
        cluster.drain("n3");
        expect!["`hafen undrain n3` lets n3 run resources again"].assert_eq(&step(&cluster).unwrap());
    }
}
