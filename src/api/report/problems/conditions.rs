//! Detects the problems that follow from the state alone, and that degrade the cluster although all services run.
//!
//! The daemon adds its own warnings, which do not follow from the state. It then passes both kinds to the status as
//! messages.

use super::text;
use crate::types::ProblemKind;
use hafen_model::{NodeId, ResourceId, Spec};
use hafen_plan::{ObstacleFinder, ObstacleHint};
use hafen_state::{FencingLevelVerificationKey, Membership, PrimaryRecord, State};

/// After a start or a change of roles, a replica has this long to catch up before the status is degraded.
const REPLICA_CATCH_UP_GRACE_MS: u64 = 15_000;

/// Messages about everything that degrades the cluster although its services run: configuration files, replicas,
/// fencing, and reports to the git server. `now_ms` is the current time by the clock in the Raft log.
pub fn degraded_health_messages(state: &State, now_ms: u64) -> Vec<String> {
    degrading_problems(state, now_ms).into_iter().map(|kind| text::line(&kind.into())).collect()
}

pub(super) fn degrading_problems(state: &State, now_ms: u64) -> Vec<ProblemKind> {
    let mut problems = Vec::new();
    for file_set in state.out_of_date_file_sets().iter().filter(|file_set| !file_set.is_under_way()) {
        problems.push(ProblemKind::Condition { message: file_set.to_string() });
    }
    if let Some(spec) = state.spec() {
        problems.extend(replica_problems(spec, state, now_ms));
        problems.extend(disabled_or_untested_fencing(spec, state));
    }
    problems.extend(unreachable_git_server_problem(state));
    problems
}

fn replica_problems(spec: &Spec, state: &State, now_ms: u64) -> Vec<ProblemKind> {
    let mut problems = Vec::new();
    for (resource, primary) in state.primaries.iter().filter(|(resource, _)| spec.files.has_promote_if(resource)) {
        let file_set = spec.files.of_resource(resource);
        for node in &primary.diverged {
            if file_set.is_some_and(|file_set| file_set.eligible_nodes.contains_key(node)) {
                problems.push(ProblemKind::ReplicaDiverged { resource: resource.clone(), node: node.clone() });
            }
        }
        let is_catching_up =
            state.claims_of(resource).any(|(_, claim)| now_ms < claim.since_ms + REPLICA_CATCH_UP_GRACE_MS);
        match state.healthy_primary(resource) {
            Some(_) if is_catching_up => {}
            Some((key, _)) => problems.extend(standby_replica_problems(spec, state, resource, &key.node)),
            None => problems.extend(missing_primary_problem(spec, state, resource, primary)),
        }
    }
    problems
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
    let standby_nodes: Vec<&NodeId> = standby_claims.map(|(key, _)| &key.node).collect();
    let should_have_standby = state.limits(resource).is_some_and(|limits| limits.total > 1);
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
    let most_current_node = online_nodes.max_by_key(|node| primary.current_until_ms.get(*node))?;
    Some(ProblemKind::NoCurrentReplica {
        resource: resource.clone(),
        newest_data_on: primary.node.as_ref().or(primary.in_sync.first()).cloned(),
        candidate: most_current_node.clone(),
    })
}

/// The problem that fencing is disabled although several nodes run services, or that some fencing levels were never
/// tested.
pub(crate) fn disabled_or_untested_fencing(spec: &Spec, state: &State) -> Option<ProblemKind> {
    if !spec.cluster.fencing.enabled {
        return (spec.resource_nodes().count() > 1).then_some(ProblemKind::FencingDisabled);
    }
    let mut untested_levels = Vec::new();
    for (name, node) in state.nodes.iter().filter(|(_, node)| node.membership != Membership::Left) {
        let level_count = node.document.as_ref().map_or(0, |document| document.node.fencing.len()) as u32;
        for level in 0..level_count {
            let Some(digest) = State::fencing_level_digest(node, level) else { continue };
            if !state.verified_fencing_levels.contains_key(&FencingLevelVerificationKey {
                node: name.clone(),
                level,
                digest,
            }) {
                untested_levels.push((name.clone(), level + 1));
            }
        }
    }
    if untested_levels.is_empty() { None } else { Some(ProblemKind::FencingUntested { levels: untested_levels }) }
}

fn unreachable_git_server_problem(state: &State) -> Option<ProblemKind> {
    let failure = state.outbox.failing.as_ref()?;
    let provider = state.git_hosting_config()?.provider;
    Some(ProblemKind::ForgeUnreachable { provider, since_ms: failure.since_ms, reason: failure.reason.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use hafen_model::Strength;
    use hafen_state::testing::TestCluster;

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
