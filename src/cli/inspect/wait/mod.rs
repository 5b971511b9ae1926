//! `hafen wait`: waits until the cluster is in the desired state.

mod commit;

use super::status::short_revision;
use crate::CliContext;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::input::git_remote::ensure_readable_repository;
use crate::operate::effect::{
    OPERATOR_NEEDED_CONFIRMATION, STATUS_HINT, STATUS_POLL_INTERVAL, SustainedConditionTimer, operator_needed_error,
    problem_error, timeout_error,
};
use crate::print::progress::ProgressLine;
use crate::print::term;
use commit::AwaitedCommit;
use hafen_api::client::ClientError;
use hafen_api::endpoints;
use hafen_api::types::{AttemptOutcome, Health, MembershipView, ProblemView, StatusView, TrialView, Verdict};
use hafen_state::REPLICA_CATCH_UP_MS;
use std::path::Path;
use std::time::{Duration, Instant};

/// `hafen wait` fails if the cluster has been idle but unhealthy for this long, because waiting longer does not help.
const IDLE_UNHEALTHY_TIMEOUT: Duration = Duration::from_secs(10);
/// `hafen wait` fails if a resource has been blocked for this long, even if the daemon is not certain that only an
/// operator can help. Daemons of earlier versions never say so.
const BLOCKED_RESOURCE_TIMEOUT: Duration = Duration::from_secs(5);
const SYNCED_HINT: &str =
    "all services are running, but this problem needs an operator; `hafen wait --for synced` ignores it";

/// Wait until the cluster has reached the state that the manifests describe
///
/// In a repository of the cluster, this waits for `HEAD` and its verification. Exits 1 as soon as that commit is
/// refused, halts an update or is rolled back.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  git push && hafen wait
  hafen wait --for synced --timeout 2m
  hafen wait --revision 3f2a91c --for confirmed")]
pub struct WaitArgs {
    /// What to wait for [default: synced,healthy; for a commit, from a workstation: synced,confirmed]
    #[arg(long = "for", value_enum, value_delimiter = ',', value_name = "WHAT")]
    conditions: Vec<WaitCondition>,
    /// Also wait until this commit is the deployed revision
    #[arg(long, value_name = "REV")]
    revision: Option<String>,
    /// How long to wait before giving up with exit code 124
    #[arg(long, default_value = "5m", value_parser = term::parse_duration, value_name = "TIME")]
    timeout: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum WaitCondition {
    /// All services are running on their assigned nodes
    Synced,
    /// All services are running on their assigned nodes, and the status shows no problem
    Healthy,
    /// The deployed revision is confirmed, if the Cluster document requires confirmation
    Confirmed,
}

pub async fn run(args: &WaitArgs, context: &CliContext) -> Result<Exit, CliError> {
    let revision = args.revision.as_deref();
    if let Some(revision) = revision
        && !is_commit_id(revision)
    {
        let error = CliError::usage(format!("`{revision}` is not a commit id"));
        return Err(error.hint(format!("`git rev-parse {revision}` prints the id")));
    }
    let client = context.client()?;
    let deadline = Instant::now() + args.timeout;
    let mut progress_line = ProgressLine::new().with_log();
    let mut operator_timer = SustainedConditionTimer::new(OPERATOR_NEEDED_CONFIRMATION);
    let mut blocked_timer = SustainedConditionTimer::new(BLOCKED_RESOURCE_TIMEOUT);
    let mut idle_timer = SustainedConditionTimer::new(IDLE_UNHEALTHY_TIMEOUT);
    if revision.is_none() && client.is_remote() {
        ensure_readable_repository(Path::new("."))
            .map_err(|error| error.hint("without git, name the commit with `--revision`"))?;
    }
    let mut commit = revision.map(AwaitedCommit::named);
    let mut has_answered = false;
    loop {
        let response = match client.call(endpoints::STATUS).await {
            // Repeating a login that fails could get this machine blocked.
            Err(error @ ClientError::NotConnected { .. }) if !has_answered => return Err(error.into()),
            response => response.map_err(CliError::from),
        };
        let mut conditions = args.conditions.clone();
        if let Ok(status) = &response {
            if !std::mem::replace(&mut has_answered, true) && commit.is_none() {
                commit = AwaitedCommit::head(&client, status);
            }
            if let Some(commit) = &mut commit {
                commit.follow(&client, status).await?;
            }
            if conditions.is_empty() {
                conditions = default_conditions(status, commit.is_some(), client.is_remote());
            }
        }
        let revision = commit.as_ref().map(|commit| commit.revision.as_str());
        let pending_reason = match &response {
            Ok(status) => {
                let Some(pending_reason) = describe_unmet_condition(status, &conditions, revision) else {
                    drop(progress_line);
                    if args.conditions.is_empty() && status.health == Health::Degraded {
                        term::print_warning(&status.summary);
                    }
                    term::print_stderr(&describe_success(status, &conditions));
                    return Ok(Exit::Ok);
                };
                pending_reason
            }
            // The daemon may still be starting, so keep waiting after an error.
            Err(error) => error.message.clone(),
        };
        progress_line.show(&pending_reason);
        // A commit that is still to come may fix what is wrong now.
        let current_status = response.as_ref().ok().filter(|status| is_awaited_target(status, revision));
        let hopeless_error = current_status.and_then(|status| error_if_operator_needed(status, &conditions));
        if operator_timer.has_expired(hopeless_error.is_some())
            && let Some(error) = hopeless_error
        {
            return Err(error);
        }
        if blocked_timer.has_expired(current_status.is_some_and(stays_blocked)) {
            return Err(CliError::new(CliErrorKind::Failed, pending_reason).hint(STATUS_HINT));
        }
        let is_idle = response
            .as_ref()
            .is_ok_and(|status| is_cluster_idle(status, revision) && status.health == Health::Degraded);
        if idle_timer.has_expired(is_idle && conditions.contains(&WaitCondition::Healthy)) {
            return Err(CliError::new(CliErrorKind::Failed, pending_reason).hint(SYNCED_HINT));
        }
        if Instant::now() >= deadline {
            return Err(match response {
                Err(error) => error,
                Ok(status) if status.health == Health::NoQuorum => {
                    CliError::new(CliErrorKind::NoQuorum, pending_reason)
                }
                Ok(status) => {
                    let mut error = timeout_error(args.timeout, &pending_reason);
                    let mut causes = status.causes().filter(|cause| !pending_reason.contains(&cause.what));
                    error.hints.extend(causes.next().map(ProblemView::with_next_step));
                    error
                }
            });
        }
        tokio::time::sleep(STATUS_POLL_INTERVAL).await;
    }
}

fn describe_success(status: &StatusView, conditions: &[WaitCondition]) -> String {
    let mut facts = vec!["deployed"];
    if conditions.contains(&WaitCondition::Confirmed) && status.rollout.trial == TrialView::Passed {
        facts.push("confirmed");
    }
    if conditions.contains(&WaitCondition::Healthy) {
        facts.push("healthy");
    }
    let revision = status.target.as_ref().map_or("", |target| short_revision(&target.revision));
    format!("done: revision {revision} is {}", hafen_api::report::text::join_names(&facts))
}

/// Such a replica is no problem yet, but the next drain of a script would be refused.
fn describe_replica_catching_up(status: &StatusView) -> Option<String> {
    for view in status.replication.iter().filter(|view| view.primary.is_some()) {
        let rows = Vec::from_iter(status.resources.iter().filter(|row| row.resource() == view.resource));
        let changed_ms = rows.iter().filter_map(|row| row.since_ms).max().unwrap_or(0);
        for replica in view.replicas.iter().filter(|replica| !replica.in_sync) {
            if status.now_ms < changed_ms + REPLICA_CATCH_UP_MS
                && rows.iter().any(|row| row.is_active_on(&replica.node))
            {
                return Some(format!("replica {} on {} is not in sync yet", view.resource, replica.node));
            }
        }
    }
    None
}

/// A pipeline asks whether its commit is good, which it can be while a node is off.
fn default_conditions(status: &StatusView, awaits_commit: bool, is_remote: bool) -> Vec<WaitCondition> {
    let mut conditions = vec![WaitCondition::Synced];
    if !(awaits_commit && is_remote) {
        conditions.push(WaitCondition::Healthy);
    }
    // The script itself may be about to run `hafen confirm`.
    if awaits_commit && !status.rollout.awaits_operator() {
        conditions.push(WaitCondition::Confirmed);
    }
    conditions
}

fn is_commit_id(revision: &str) -> bool {
    !revision.is_empty() && revision.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether the awaited commit is the target. Always true if no commit is awaited.
fn is_awaited_target(status: &StatusView, revision: Option<&str>) -> bool {
    revision.is_none_or(|prefix| status.target.as_ref().is_some_and(|target| target.revision.starts_with(prefix)))
}

/// The error with which the wait ends, if one of the conditions cannot be met without an operator.
fn error_if_operator_needed(status: &StatusView, conditions: &[WaitCondition]) -> Option<CliError> {
    let blocking_task = status.needs_operator.iter().find(|task| task.blocks_services);
    if let Some(problem) = blocking_task.map(|task| &task.problem).or(status.blocked_files.first()) {
        return Some(operator_needed_error(status, problem));
    }
    if conditions.contains(&WaitCondition::Confirmed) && status.rollout.trial == TrialView::Failed {
        return Some(
            CliError::new(CliErrorKind::Failed, WaitCondition::Confirmed.why_unmet(status)?).hint(STATUS_HINT),
        );
    }
    // Scripts expect that the services run when the wait ends, so a problem that only degrades does not cut it short.
    if conditions.contains(&WaitCondition::Healthy)
        && status.health == Health::Degraded
        && WaitCondition::Synced.why_unmet(status).is_none()
    {
        let task = status.needs_operator.first()?;
        return Some(problem_error(CliErrorKind::Failed, status, &task.problem).hint(SYNCED_HINT));
    }
    None
}

/// Whether the cluster will not change without an operator. That is so if everything runs where it should for this
/// commit, no node is lost or joining, all links are up, and no fencing attempt is in progress.
fn is_cluster_idle(status: &StatusView, revision: Option<&str>) -> bool {
    describe_unmet_condition(status, &[WaitCondition::Synced], revision).is_none()
        && status.fencing.iter().all(|attempt| attempt.outcome != AttemptOutcome::Open)
        && status.nodes.iter().all(|node| match node.membership {
            MembershipView::Online | MembershipView::Left | MembershipView::Absent => true,
            MembershipView::Joining | MembershipView::Suspect | MembershipView::Fenced | MembershipView::Other => false,
        })
        && status.nodes.iter().flat_map(|node| &node.links).all(|link| link.up)
}

/// An agent allows a promotion only after the start, and until then the services of its primary are blocked.
fn stays_blocked(status: &StatusView) -> bool {
    let mut replicas = status.resources.iter().filter(|row| row.role == Some(hafen_model::Role::Unpromoted));
    is_blocked(status) && !replicas.any(|row| row.verdict.verdict == Verdict::Act)
}

/// Whether a resource or a file set cannot reach its desired state without an operator.
fn is_blocked(status: &StatusView) -> bool {
    !status.blocked_files.is_empty() || status.resources.iter().any(|row| row.verdict.verdict == Verdict::Blocked)
}

/// Why the cluster rolled back from this commit. `None` if there was no rollback, or if the commit has become the
/// target again.
fn rollback_reason(status: &StatusView, revision: Option<&str>) -> Option<String> {
    let revision_prefix = revision?;
    let rolled_back_commit = status
        .rollout
        .held
        .iter()
        .find(|rolled_back_commit| rolled_back_commit.revision.starts_with(revision_prefix))?;
    if status.target.as_ref().is_some_and(|target| target.revision == rolled_back_commit.revision) {
        return None;
    }
    Some(format!(
        "revision {} was rolled back: {}",
        short_revision(&rolled_back_commit.revision),
        rolled_back_commit.why
    ))
}

/// Describes the first condition that is not met yet. `None` if all conditions hold.
fn describe_unmet_condition(
    status: &StatusView,
    wait_conditions: &[WaitCondition],
    revision: Option<&str>,
) -> Option<String> {
    if status.health == Health::NoQuorum || is_blocked(status) {
        return Some(status.summary.clone());
    }
    let Some(target) = &status.target else { return Some("no manifests have been pushed yet".to_owned()) };
    if !is_awaited_target(status, revision) {
        return Some(format!("another revision is deployed: {}", short_revision(&target.revision)));
    }
    wait_conditions.iter().find_map(|condition| condition.why_unmet(status))
}

impl WaitCondition {
    /// Describes why this condition is not met yet. `None` if it holds.
    fn why_unmet(self, status: &StatusView) -> Option<String> {
        match self {
            Self::Synced => describe_node_without_heartbeats(status).or_else(|| describe_pending_changes(status)),
            Self::Healthy if status.health == Health::Healthy => describe_replica_catching_up(status),
            Self::Healthy => Some(status.summary.clone()),
            Self::Confirmed => match status.rollout.trial {
                TrialView::Off | TrialView::Passed => None,
                TrialView::On | TrialView::Returned | TrialView::Other => {
                    Some("the deployed revision is not confirmed yet".to_owned())
                }
                TrialView::Failed => Some("the deployed revision was not confirmed in time".to_owned()),
            },
        }
    }
}

/// Describes a node that should be online, but whose heartbeats reach neither the node that reports the status nor its
/// peers. The silent node may be dead, and its services with it.
fn describe_node_without_heartbeats(status: &StatusView) -> Option<String> {
    let node = status.nodes.iter().find(|node| {
        let is_silent = !node.is_heard(&status.node) && node.last_known_ms.is_some();
        is_silent && matches!(node.membership, MembershipView::Joining | MembershipView::Online)
    })?;
    let instances: Vec<&str> =
        status.resources.iter().filter(|row| row.is_active_on(&node.name)).map(|row| row.instance.as_str()).collect();
    let mut message = format!("{} does not respond to {}", node.name, status.node);
    if !instances.is_empty() {
        message += &format!(" and may still be running {}", instances.join(", "));
    }
    Some(message)
}

/// Lists the instances that are not as desired yet, and the first configuration file that is not up to date yet.
fn describe_pending_changes(status: &StatusView) -> Option<String> {
    let mut pending_changes = Vec::new();
    for row in status.resources.iter().filter(|row| !row.is_settled()) {
        pending_changes.push(format!("{} ({})", row.instance, row.verdict.reason));
    }
    pending_changes.extend(status.pending_files.first().cloned());
    // No instance waits during the last turn of an update, or during one that only tries a check.
    if pending_changes.is_empty() {
        let updates = status.updates.iter().filter(|update| !update.in_progress.is_empty());
        pending_changes.extend(updates.map(|update| format!("{} ({})", update.clone, update.summary())));
    }
    if pending_changes.is_empty() { None } else { Some(pending_changes.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::status::tests::{degraded_status, healthy_status};
    use expect_test::expect;
    use hafen_api::types::{HeldView, OperatorTask};

    #[test]
    fn a_wait_ends_only_on_what_keeps_its_conditions_from_being_met() {
        let conditions = [WaitCondition::Synced, WaitCondition::Healthy, WaitCondition::Confirmed];
        let ends =
            |status: &StatusView| conditions.map(|condition| error_if_operator_needed(status, &[condition]).is_some());
        let mut status = StatusView { health: Health::Degraded, ..healthy_status() };
        assert_eq!(ends(&status), [false, false, false]);
        status.needs_operator.push(OperatorTask {
            problem: "fencing never tested".into(),
            blocks_services: false,
            ..Default::default()
        });
        assert_eq!(ends(&status), [false, true, false]);
        status.resources[0].verdict.verdict = Verdict::Act;
        assert_eq!(ends(&status), [false, false, false], "the services start first");
        status.rollout.trial = TrialView::Failed;
        assert_eq!(ends(&status), [false, false, true]);
        status.needs_operator.push(OperatorTask {
            problem: "db is blocked".into(),
            blocks_services: true,
            ..Default::default()
        });
        assert_eq!(ends(&status), [true, true, true]);
        assert_eq!(error_if_operator_needed(&status, &conditions).unwrap().message, status.needs_operator[1].problem);
        assert!(!is_awaited_target(&status, Some("bbbb")), "the next commit may fix it");
    }

    #[test]
    fn files_that_need_an_operator_block_and_pending_files_do_not() {
        let mut status = StatusView { pending_files: vec!["app on n1".into()], ..healthy_status() };
        assert!(!is_blocked(&status));
        status.blocked_files.clone_from(&status.pending_files);
        assert!(is_blocked(&status));
    }

    #[test]
    fn synced_waits_for_resources_with_pending_actions() {
        assert_eq!(
            describe_unmet_condition(&healthy_status(), &[WaitCondition::Synced, WaitCondition::Healthy], None),
            None
        );
        let mut status = healthy_status();
        status.resources[0].verdict.verdict = Verdict::Act;
        status.resources[0].verdict.reason = "to be started".into();
        expect!["db (to be started)"]
            .assert_eq(&describe_unmet_condition(&status, &[WaitCondition::Synced], None).unwrap());
    }

    #[test]
    fn nothing_is_synced_while_a_node_that_should_be_there_is_not_heard() {
        let mut status = healthy_status();
        status.nodes[1].last_known_ms = Some(1);
        for link in &mut status.nodes[1].links {
            // Just after the daemon that reports the status has started, a link counts as up although no heartbeat has
            // arrived on it.
            link.up = true;
            link.last_heard_ms = None;
        }
        expect!["n2 does not respond to n1"]
            .assert_eq(&describe_unmet_condition(&status, &[WaitCondition::Synced], None).unwrap());
        status.resources[0].node = Some("n2".into());
        status.nodes[1].membership = MembershipView::Joining;
        expect!["n2 does not respond to n1 and may still be running db"]
            .assert_eq(&describe_unmet_condition(&status, &[WaitCondition::Synced], None).unwrap());
        status.nodes[1].membership = MembershipView::Left;
        assert_eq!(describe_unmet_condition(&status, &[WaitCondition::Synced], None), None);
    }

    #[test]
    fn a_blocked_resource_is_reported_first_for_any_condition() {
        let status = degraded_status();
        assert!(is_blocked(&status));
        assert_eq!(describe_unmet_condition(&status, &[WaitCondition::Synced], None).unwrap(), status.summary);
    }

    #[test]
    fn a_replica_that_starts_may_end_a_block() {
        let mut status = degraded_status();
        let mut row = healthy_status().resources.remove(0);
        row.verdict.verdict = Verdict::Act;
        status.resources.push(row.clone());
        assert!(stays_blocked(&status));
        row.role = Some(hafen_model::Role::Unpromoted);
        status.resources.push(row);
        assert!(!stays_blocked(&status));
    }

    #[test]
    fn an_idle_unhealthy_cluster_ends_the_wait() {
        let mut status = healthy_status();
        status.health = Health::Degraded;
        status.summary = "degraded: fencing never tested".into();
        assert!(describe_unmet_condition(&status, &[WaitCondition::Healthy], None).is_some());
        assert!(is_cluster_idle(&status, None));
        assert!(!is_cluster_idle(&status, Some("bbbb")), "a push is still to come");
        status.nodes[0].membership = MembershipView::Suspect;
        assert!(!is_cluster_idle(&status, None));
    }

    #[test]
    fn a_rolled_back_commit_ends_the_wait() {
        let mut status = healthy_status();
        status.rollout.trial = TrialView::On;
        expect!["the deployed revision is not confirmed yet"]
            .assert_eq(&describe_unmet_condition(&status, &[WaitCondition::Confirmed], None).unwrap());
        let rolled_back_commit = HeldView { revision: "bbbb1234".into(), at_ms: 1, why: "db is down".into() };
        status.rollout.held.push(rolled_back_commit);
        expect!["revision bbbb1234 was rolled back: db is down"]
            .assert_eq(&rollback_reason(&status, Some("bbbb")).unwrap());
        assert_eq!(rollback_reason(&status, Some("aaaa")), None);
        assert_eq!(rollback_reason(&status, None), None);
    }

    #[test]
    fn another_revision_than_the_target_is_waited_for() {
        let status = healthy_status();
        assert_eq!(describe_unmet_condition(&status, &[WaitCondition::Synced], Some("aaaa")), None);
        expect!["another revision is deployed: aaaaaaaaaa"]
            .assert_eq(&describe_unmet_condition(&status, &[], Some("bbbb")).unwrap());
    }
}
