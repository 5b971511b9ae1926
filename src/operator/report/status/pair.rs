//! The state of a pair in the status: which node goes first, which is alone, or why this node waits.

use super::StatusInput;
use crate::format::format_timestamp;
use crate::types::PairView;
use hafen_model::NodeId;
use hafen_state::{Membership, OverrideKind, OverrideScope, State};

pub(super) fn pair_view(input: &StatusInput<'_>) -> Option<PairView> {
    let state = input.state;
    let this_node = input.node;
    let peer = state.pair_peer(this_node)?;
    let first = if state.tie_break_turn(this_node) < state.tie_break_turn(peer) { this_node } else { peer };
    let mut view = PairView { first: first.to_string(), alone: None, alone_since_ms: None, summary: String::new() };
    if let Some(obstacle) = &input.unreplicated_state.tie_obstacle {
        let reason = if obstacle.may_peer_have_continued() { "may have continued alone" } else { "is not proven off" };
        view.summary = format!("{this_node} waits for {peer}, which {reason}");
    } else if let [sole_voter] = input.leadership.voters.as_slice() {
        view.alone = Some(sole_voter.to_string());
        view.alone_since_ms = state.pair_peer(sole_voter).and_then(|absent_node| absent_since_ms(state, absent_node));
        view.summary = match view.alone_since_ms {
            Some(since_ms) => format!("{sole_voter} is alone since {}", format_timestamp(since_ms)),
            None => format!("{sole_voter} is alone"),
        };
    } else {
        view.summary = format!("{first} goes first; tie-breaker {}", state.pair_disk().unwrap_or("fencing"));
    }
    Some(view)
}

/// Since when a node is lost, has left or is in maintenance.
fn absent_since_ms(state: &State, name: &NodeId) -> Option<u64> {
    let node = state.nodes.get(name)?;
    if node.membership != Membership::Online {
        return Some(node.since_ms);
    }
    let scope = OverrideScope::Node(name.clone());
    let (_, maintenance) = state.overrides_of(&scope).find(|(_, entry)| entry.kind == OverrideKind::Maintenance)?;
    Some(maintenance.since_ms)
}

#[cfg(test)]
mod tests {
    use crate::report::status::tests::{DEFAULT_CONTEXT, StatusContext, planned_status};
    use expect_test::expect;
    use hafen_model::Pair;
    use hafen_state::pair::TieObstacle;
    use hafen_state::testing::TestCluster;
    use hafen_state::{OverrideKind, OverrideScope};

    fn pair_that_serves_on_n2() -> TestCluster {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.spec.cluster.pair = Some(Pair::default());
        cluster.add_resources(&["db"]).add_running(&["db@n2"]);
        cluster
    }

    /// The line about the pair, and the summary.
    fn describe(cluster: &TestCluster, context: StatusContext) -> String {
        let status = planned_status(cluster, context);
        format!("{}\n{}", status.pair.unwrap().summary, status.summary)
    }

    #[test]
    fn a_pair_is_degraded_while_one_node_votes() {
        let mut cluster = pair_that_serves_on_n2();
        expect![[r#"
            n2 goes first; tie-breaker fencing
            healthy: 2 nodes online, 1 resource running"#]]
        .assert_eq(&describe(&cluster, StatusContext { voters: &["n1", "n2"], ..DEFAULT_CONTEXT }));
        cluster.add_override(OverrideScope::Node("n2".into()), OverrideKind::Maintenance);
        expect![[r#"
            n1 is alone since 1970-01-01T00:00:00Z
            degraded: n1 is alone: n2 has no vote and cannot take over. Next: when the work is done, run `hafen maintenance off --node n2` (also: manual maintenance of node n2)"#]].assert_eq(&describe(&cluster, StatusContext { voters: &["n1"], ..DEFAULT_CONTEXT }));
    }

    #[test]
    fn a_peer_that_is_no_member_must_join_again() {
        let mut cluster = pair_that_serves_on_n2();
        cluster.state.claims.clear();
        cluster.state.assignment.clear();
        cluster.state.generation = 1;
        cluster.state.admitted.remove("n2");
        cluster.state.nodes.get_mut("n2").unwrap().membership = hafen_state::Membership::Fenced;
        expect![[r#"
            n1 is alone since 1970-01-01T00:00:00Z
            degraded: n2 is no longer a member. Next: run `hafen token` here, and `hafen join` with an empty data directory on n2"#]].assert_eq(&describe(&cluster, StatusContext { voters: &["n1"], ..DEFAULT_CONTEXT }));
        cluster.state.nodes.remove("n2");
        expect![[r#"
            n1 is alone
            degraded: n1 is alone: n2 has no vote and cannot take over. Next: run `hafen token` here, and `hafen join` with an empty data directory on n2"#]].assert_eq(&describe(&cluster, StatusContext { voters: &["n1"], ..DEFAULT_CONTEXT }));
    }

    #[test]
    fn a_node_that_waits_says_why_and_what_ends_the_wait() {
        let describe_wait = |obstacle: TieObstacle| {
            let mut context = StatusContext { leader: None, voters: &["n1", "n2"], ..DEFAULT_CONTEXT };
            context.unreplicated_state.tie_obstacle = Some(obstacle);
            describe(&pair_that_serves_on_n2(), context)
        };
        expect![[r#"
            n1 waits for n2, which may have continued alone
            no quorum: n1 waits for n2, which may have continued alone. Next: power on n2 and run `systemctl start hafen` there, and check the network; if n2 is lost for good, see `hafen recover --help`"#]]
            .assert_eq(&describe_wait(TieObstacle::NewBoot));
        expect![[r#"
            n1 waits for n2, which is not proven off
            no quorum: n1 has lost n2 and cannot fence it: its fencing devices do not respond (`hafen fence check` shows why). Next: make sure that n2 is powered off, then run `hafen fence confirm n2 --reason 'unplugged it'`"#]]
            .assert_eq(&describe_wait(TieObstacle::NoDeviceAnswers));
    }
}
