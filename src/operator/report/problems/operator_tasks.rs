//! Decides which problems last until an operator acts, so that `hafen wait` can give up at once.
//!
//! Invariant: a problem that may end by itself is not listed. In doubt, a wait goes on.

use super::{ProblemDetector, text};
use crate::types::{
    AttemptOutcome, MembershipView, NoLeaderCause, NodeLoss, OperatorTask, Problem, ProblemKind, ResourceView, Verdict,
};
use hafen_model::FencingAction;
use hafen_state::UpdateHaltCause;

/// For this long after a start or a join, an instance without a node may still get one, because agents publish the
/// node attributes that rules read with a delay.
const SETTLING_TIME_MS: u64 = 5_000;

/// What a problem prevents until an operator acts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Prevents {
    Services,
    Health,
}

impl ProblemDetector<'_> {
    /// Those of `problems` that only an operator can solve.
    pub fn operator_tasks(&self, problems: &[Problem]) -> Vec<OperatorTask> {
        let has_leader = self.input.leadership.leader.is_some();
        let mut tasks = Vec::new();
        for problem in problems {
            // Without a leader the state may be outdated.
            if (has_leader || problem.kind.explains_lost_quorum())
                && let Some(prevents) = self.prevented_until_operator_acts(problem)
            {
                let mut instances = problem.waiting.clone();
                if prevents == Prevents::Services {
                    instances.extend(problem.kind.instance().map(ToString::to_string));
                }
                tasks.push(OperatorTask {
                    problem: text::line(problem),
                    blocks_services: prevents == Prevents::Services,
                    lost_node: problem.kind.lost_node().map(ToString::to_string),
                    instances,
                });
            }
        }
        tasks
    }

    fn prevented_until_operator_acts(&self, problem: &Problem) -> Option<Prevents> {
        match &problem.kind {
            ProblemKind::NodeLost { node, loss } => {
                let prevents = if problem.waiting.is_empty() { Prevents::Health } else { Prevents::Services };
                self.does_lost_node_need_operator(node, loss).then_some(prevents)
            }
            ProblemKind::NoLeader { cause, .. } => {
                matches!(cause, NoLeaderCause::Excluded | NoLeaderCause::BothAlone).then_some(Prevents::Services)
            }
            ProblemKind::InstanceFailed { instance, .. } => {
                let is_blocked =
                    |row: &ResourceView| row.instance == *instance && row.verdict.verdict == Verdict::Blocked;
                self.resources.iter().any(is_blocked).then_some(Prevents::Services)
            }
            ProblemKind::UpdateHalted { halt, .. } => {
                (halt.cause != UpdateHaltCause::BothVersionsFail).then_some(Prevents::Services)
            }
            ProblemKind::InstanceBlocked { .. } => self.has_settled().then_some(Prevents::Services),
            ProblemKind::ReplicaDiverged { .. }
            | ProblemKind::FencingFailed { .. }
            | ProblemKind::FencingDisabled
            | ProblemKind::FencingUntested { .. }
            | ProblemKind::RolledBack { .. }
            | ProblemKind::Alarm { needs_ack: true, .. } => Some(Prevents::Health),
            ProblemKind::NodeLagging(_)
            | ProblemKind::NodeRebooted { .. }
            | ProblemKind::PairAlone { .. }
            | ProblemKind::LinksDown { .. }
            | ProblemKind::ClientLinkDown { .. }
            | ProblemKind::CheckFailsEverywhere { .. }
            | ProblemKind::AddressConflict { .. }
            | ProblemKind::ExternalCheckFails { .. }
            | ProblemKind::SeveralExternalPrimaries { .. }
            | ProblemKind::InstanceWaiting { .. }
            | ProblemKind::NotPromoted { .. }
            | ProblemKind::NoFirstPrimary { .. }
            | ProblemKind::ConfigFiles { .. }
            | ProblemKind::AgentMissing { .. }
            | ProblemKind::UpdateStalled { .. }
            | ProblemKind::BackendDown { .. }
            | ProblemKind::AllBackendsDown { .. }
            | ProblemKind::ExternalServerDown { .. }
            | ProblemKind::RouteDown { .. }
            | ProblemKind::CertificateExpired { .. }
            | ProblemKind::ReplicaBehind { .. }
            | ProblemKind::WritesBlocked { .. }
            | ProblemKind::SyncFailing { .. }
            | ProblemKind::PrimaryCannotWrite { .. }
            | ProblemKind::ReplicaNotRepaired { .. }
            | ProblemKind::DatabaseDiskFull { .. }
            | ProblemKind::NoReplica { .. }
            | ProblemKind::NoCurrentReplica { .. }
            | ProblemKind::DeviceUnusable { .. }
            | ProblemKind::BackupFailed { .. }
            | ProblemKind::MediaChangeFailed { .. }
            | ProblemKind::CannotDecrypt { .. }
            | ProblemKind::TargetUnconfirmed { .. }
            | ProblemKind::NoGoodTarget { .. }
            | ProblemKind::ForgeUnreachable { .. }
            | ProblemKind::ReceiverFailing { .. }
            | ProblemKind::DiskFaulty { .. }
            | ProblemKind::Condition { .. }
            | ProblemKind::Warning(_)
            | ProblemKind::Alarm { needs_ack: false, .. } => None,
        }
    }

    fn does_lost_node_need_operator(&self, node: &str, loss: &NodeLoss) -> bool {
        match loss {
            // An armed watchdog proves the node off when its lease has expired.
            NodeLoss::NotProvenOff { .. } | NodeLoss::FencingFailed { .. } => {
                self.input.state.watchdog_lease_expiry_wait(&node.into()).is_err()
            }
            NodeLoss::Fenced | NodeLoss::Rebooting | NodeLoss::ConfirmedOff | NodeLoss::NotAdmitted => {
                self.was_left_off(node)
            }
            NodeLoss::PowerOnFailed { .. } => true,
            NodeLoss::Suspect { .. } | NodeLoss::LeftBehind { .. } | NodeLoss::NotHeard => false,
        }
    }

    /// Whether fencing has switched a node off without switching it on again, and nobody else has done so since.
    fn was_left_off(&self, node: &str) -> bool {
        let is_heard = self.nodes.iter().any(|view| view.name == node && view.is_heard(self.input.node.as_str()));
        let last_attempt = self.fencing_attempts.iter().find(|attempt| attempt.node == node);
        !is_heard
            && last_attempt
                .is_some_and(|attempt| attempt.outcome == AttemptOutcome::Off && attempt.action == FencingAction::Off)
    }

    /// Whether no instance and no node is changing, or has changed a moment ago.
    fn has_settled(&self) -> bool {
        let is_recent = |since_ms: Option<u64>| since_ms.is_some_and(|ms| self.input.now_ms() < ms + SETTLING_TIME_MS);
        let is_instance_changing = self
            .resources
            .iter()
            .any(|row| row.verdict.verdict == Verdict::Act || (row.phase.is_some() && is_recent(row.since_ms)));
        let is_node_changing = self.nodes.iter().any(|node| {
            node.membership == MembershipView::Joining
                || is_recent(node.since_ms)
                || self.input.has_rebooted(&node.name)
        });
        !is_instance_changing && !is_node_changing
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::status::tests::{DEFAULT_CONTEXT, StatusContext, planned_status};
    use hafen_model::Strength;
    use hafen_state::testing::{TestCluster, claim_key};
    use hafen_state::{FenceOutcome, Membership};

    /// Three nodes that have been online for a while, and db, which runs nowhere yet.
    fn cluster() -> TestCluster {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["db"]).probe_all();
        cluster.state.now_ms += SETTLING_TIME_MS;
        cluster
    }

    fn are_services_blocked(cluster: &TestCluster) -> bool {
        planned_status(cluster, DEFAULT_CONTEXT).needs_operator.iter().any(|task| task.blocks_services)
    }

    #[test]
    fn untested_fencing_only_degrades() {
        let conditions = vec![ProblemKind::FencingUntested { levels: vec![("n1".into(), 1)], offline_node: None }];
        let context = || StatusContext { conditions: conditions.clone(), ..DEFAULT_CONTEXT };
        let tasks = planned_status(&cluster(), context()).needs_operator;
        assert!(matches!(tasks.as_slice(), [OperatorTask { blocks_services: false, .. }]), "{tasks:?}");
        assert_eq!(planned_status(&cluster(), StatusContext { leader: None, ..context() }).needs_operator, []);
    }

    #[test]
    fn a_failed_fencing_needs_an_operator_also_while_it_is_retried() {
        let mut cluster = cluster();
        cluster.add_running(&["db@n2"]).suspect("n2");
        assert!(!are_services_blocked(&cluster));
        cluster.add_fence_attempt("n2", 0, "n1").outcome = Some(FenceOutcome::Failed("no route".into()));
        assert!(are_services_blocked(&cluster));
        cluster.add_fence_attempt("n2", 0, "n1");
        assert!(are_services_blocked(&cluster));
        let task = planned_status(&cluster, DEFAULT_CONTEXT).needs_operator.remove(0);
        assert_eq!((task.lost_node, task.instances), (Some("n2".into()), vec!["db".into()]));
    }

    #[test]
    fn the_only_eligible_node_needs_an_operator_if_it_was_left_off() {
        let mut cluster = cluster();
        cluster.add_location("db", "n2", Strength::Required, 1);
        cluster.state.nodes.get_mut("n2").unwrap().membership = Membership::Fenced;
        for (action, is_blocked) in [(FencingAction::Reboot, false), (FencingAction::Off, true)] {
            let attempt = cluster.add_fence_attempt("n2", 0, "n1");
            attempt.outcome = Some(FenceOutcome::Off);
            attempt.action = action;
            assert_eq!(are_services_blocked(&cluster), is_blocked, "{action:?}");
        }
    }

    #[test]
    fn a_service_without_an_eligible_node_needs_an_operator_once_the_others_have_settled() {
        let mut cluster = cluster();
        cluster.add_location("db", "n1", Strength::Required, 1);
        cluster.drain("n1").add_resources(&["ping"]).add_running(&["ping@n2"]).probe_all();
        cluster.state.claims.get_mut(&claim_key("ping@n2")).unwrap().since_ms = cluster.state.now_ms;
        assert!(!are_services_blocked(&cluster));
        cluster.state.now_ms += SETTLING_TIME_MS;
        assert!(are_services_blocked(&cluster));
    }

    #[test]
    fn a_failed_start_needs_an_operator_only_when_no_retry_is_left() {
        let mut cluster = cluster();
        cluster.add_location("db", "n1", Strength::Required, 1);
        let now_ms = cluster.state.now_ms;
        for (fail_count, retry_ms, is_blocked) in [(1, now_ms + 1_000, false), (1, now_ms, false), (3, now_ms, true)] {
            let history = cluster.add_history("db@n1", fail_count);
            history.start_failed = true;
            history.retry_ms = retry_ms;
            assert_eq!(are_services_blocked(&cluster), is_blocked, "{fail_count} failures");
        }
    }
}
