//! Decides which daemon `hafen upgrade` restarts next, and whether it has come back healthy.

use crate::error::{CliError, CliErrorKind};
use hafen_api::types::compat::FENCING_SETUP_SUBJECT;
use hafen_api::types::{Health, InstalledProgram, MembershipView, NodeProgramView, NodeView, StatusView, UpgradeView};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, PartialEq, Eq)]
pub struct Restart {
    pub node: String,
    /// Whether the operator must restart the daemon.
    pub is_manual: bool,
}

/// The next daemon to restart. None if all run their installed program. Fails before the first restart if any node
/// would stop the upgrade later. `previous_versions` has the nodes that were restarted already.
pub fn next_restart(
    view: &UpgradeView,
    status: &StatusView,
    previous_versions: &BTreeMap<String, String>,
) -> Result<Option<Restart>, CliError> {
    if status.health == Health::NoQuorum {
        return Err(CliError::new(CliErrorKind::NoQuorum, status.summary.clone()));
    }
    // A restart takes a vote away for a moment, which a cluster with a missing node may not be able to spare.
    if let Some(node) = status.nodes.iter().find(|node| node.membership != MembershipView::Absent && !is_online(node)) {
        let removal =
            if node.role.is_some() { "remove it from git" } else { "push a Node document for it and remove that" };
        return Err(CliError::new(CliErrorKind::Unsafe, format!("{} is not online", node.name))
            .hint(format!("bring it back, or {removal}")));
    }
    let mut restarts = Vec::new();
    for NodeProgramView { name, version, installed } in &view.nodes {
        let is_manual = match installed {
            InstalledProgram::Running => continue,
            InstalledProgram::NotSupported if previous_versions.get(name) == Some(version) => {
                return Err(CliError::new(CliErrorKind::Failed, format!("{name} still runs hafen {version}"))
                    .hint(format!("install the new package on {name}, and run `hafen upgrade` again")));
            }
            InstalledProgram::NotSupported | InstalledProgram::Other if previous_versions.contains_key(name) => {
                continue;
            }
            InstalledProgram::Replaced { can_restart, .. } => !can_restart,
            InstalledProgram::NotSupported | InstalledProgram::Other => true,
            InstalledProgram::Broken { error } => {
                return Err(CliError::new(CliErrorKind::Unsafe, format!("on {name}, {error}"))
                    .hint(format!("install hafen on {name} again")));
            }
            InstalledProgram::Unknown { error } => {
                return Err(CliError::result_unknown(format!("{name} does not say what it has installed: {error}")));
            }
        };
        restarts.push(Restart { node: name.clone(), is_manual });
    }
    // The leader places the services, so the new version takes that over only when it runs everywhere else.
    Ok(restarts.into_iter().min_by_key(|restart| status.leader.as_ref() == Some(&restart.node)))
}

/// The nodes that already run the new version when the command begins. Fails if there are any and the cluster
/// has a problem, because nothing says whether their new program has caused it.
pub fn nodes_to_verify<'a>(view: &'a UpgradeView, status: &StatusView) -> Result<Vec<&'a str>, CliError> {
    let may_be_new = |running_version: &str| {
        view.nodes.iter().any(|node| match &node.installed {
            InstalledProgram::Replaced { version, .. } => version == running_version,
            installed => *installed == InstalledProgram::NotSupported,
        })
    };
    let upgraded_nodes =
        view.nodes.iter().filter(|node| node.installed == InstalledProgram::Running && may_be_new(&node.version));
    let names: Vec<&str> = upgraded_nodes.map(|node| node.name.as_str()).collect();
    if let (Some(name), Some(problem)) = (names.first(), problem_that_an_upgrade_may_cause(status)) {
        let message = format!("{name} runs the new version already, and the cluster has a problem: {problem}");
        return Err(CliError::new(CliErrorKind::Unsafe, message)
            .hint("if the new version is not the cause, run `hafen upgrade --force`"));
    }
    Ok(names)
}

fn problem_that_an_upgrade_may_cause(status: &StatusView) -> Option<&String> {
    let Some(subjects) = problem_subjects(status) else { return status.problems.first() };
    status.problems.get(subjects.iter().position(|subject| *subject != FENCING_SETUP_SUBJECT)?)
}

/// The status as if a node's daemon had not been restarted yet, so that a [`Recovery`] can watch that daemon.
pub fn before_restart_of(name: &str, status: &StatusView) -> StatusView {
    let mut before = status.clone();
    for node in before.nodes.iter_mut().filter(|node| node.name == name) {
        node.since_ms = None;
    }
    before
}

/// What the status of an older daemon says about the programs: a node is done if it runs `new_version`.
pub fn programs_by_version(status: &StatusView, new_version: &str) -> UpgradeView {
    let mut view = UpgradeView::default();
    for node in &status.nodes {
        let Some(version) = node.version.clone() else { continue };
        let installed = if version == new_version { InstalledProgram::Running } else { InstalledProgram::NotSupported };
        view.nodes.push(NodeProgramView { name: node.name.clone(), version, installed });
    }
    view
}

/// Watches a cluster after the restart of one daemon.
pub struct Recovery<'a> {
    node: &'a str,
    before: &'a StatusView,
    settling_time: Duration,
    /// Since when nothing has been worse than before, and when the daemon had joined at that time.
    healthy_since: Option<(Duration, Option<u64>)>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum RecoveryProgress {
    Waiting(String),
    Settling,
    Fenced,
    Done,
}

impl<'a> Recovery<'a> {
    pub fn new(node: &'a str, before: &'a StatusView, settling_time: Duration) -> Self {
        Self { node, before, settling_time, healthy_since: None }
    }

    /// Takes the status at the time `now`, or None if the local daemon does not answer.
    pub fn observe(&mut self, status: Option<&StatusView>, now: Duration) -> RecoveryProgress {
        let healthy_since = self.healthy_since.take();
        let Some(status) = status else { return RecoveryProgress::Waiting("the local daemon does not answer".into()) };
        if let (Some(before), Some(node)) = (find_node(self.before, self.node), find_node(status, self.node))
            && (node.membership == MembershipView::Fenced || node.boot != before.boot)
        {
            return RecoveryProgress::Fenced;
        }
        if let Some(obstacle) = why_not_back(self.node, self.before, status) {
            return RecoveryProgress::Waiting(obstacle);
        }
        let (since, join_ms) = healthy_since.unwrap_or((now, joined_ms(status, self.node)));
        if join_ms != joined_ms(status, self.node) {
            return RecoveryProgress::Waiting("its daemon has restarted again".into());
        }
        self.healthy_since = Some((since, join_ms));
        if now.saturating_sub(since) >= self.settling_time {
            RecoveryProgress::Done
        } else {
            RecoveryProgress::Settling
        }
    }
}

fn joined_ms(status: &StatusView, name: &str) -> Option<u64> {
    find_node(status, name)?.since_ms
}

fn find_node<'a>(status: &'a StatusView, name: &str) -> Option<&'a NodeView> {
    status.nodes.iter().find(|node| node.name == name)
}

/// Why the cluster is not as well as `before` the restart of a daemon. None if the upgrade may continue.
fn why_not_back(name: &str, before: &StatusView, now: &StatusView) -> Option<String> {
    if !find_node(now, name).is_some_and(is_online) {
        return Some("its daemon is not online".to_owned());
    }
    if joined_ms(now, name) == joined_ms(before, name) {
        return Some("its daemon was not restarted".to_owned());
    }
    if let Some(problem) = new_problem(before, now) {
        return Some(problem.clone());
    }
    for instance in before.resources.iter().filter(|instance| instance.is_settled()) {
        let rows: Vec<_> = now.resources.iter().filter(|row| row.instance == instance.instance).collect();
        if rows.iter().any(|row| !row.is_settled() || row.fail_count > instance.fail_count) {
            return Some(format!("{} has failed, or is not as desired", instance.instance));
        }
    }
    (now.health > before.health).then(|| now.summary.clone())
}

fn new_problem<'a>(before: &StatusView, now: &'a StatusView) -> Option<&'a String> {
    if let (Some(known_subjects), Some(subjects)) = (problem_subjects(before), problem_subjects(now)) {
        return now.problems.get(subjects.iter().position(|subject| !known_subjects.contains(subject))?);
    }
    // An older daemon sends only texts, which change while a problem lasts. So only their number can be trusted.
    let has_more_problems = now.problems.len() > before.problems.len();
    now.problems.iter().find(|problem| has_more_problems && !before.problems.contains(problem))
}

/// The subject of each problem. None if the daemon is too old to send them.
fn problem_subjects(status: &StatusView) -> Option<Vec<&str>> {
    (0..status.problems.len()).map(|index| status.problem_details.get(index)?.subject.as_deref()).collect()
}

fn is_online(node: &NodeView) -> bool {
    node.membership == MembershipView::Online && node.last_known_ms.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::status::tests::healthy_status;
    use hafen_api::types::ProblemView;

    fn programs(installed: [InstalledProgram; 3]) -> UpgradeView {
        let node = |(name, installed): (&str, _)| NodeProgramView { name: name.into(), version: "1".into(), installed };
        UpgradeView { nodes: ["n1", "n2", "n3"].into_iter().zip(installed).map(node).collect(), ..Default::default() }
    }

    fn status_with(subject: &str, text: &str) -> StatusView {
        StatusView {
            problems: vec![text.into()],
            problem_details: vec![ProblemView { subject: Some(subject.into()), ..Default::default() }],
            ..healthy_status()
        }
    }

    fn replaced() -> InstalledProgram {
        InstalledProgram::Replaced { version: "2".into(), can_restart: true }
    }

    #[test]
    fn the_leader_is_restarted_last_and_an_old_daemon_by_hand() {
        let status = StatusView { leader: Some("n1".into()), ..healthy_status() };
        let mut view = programs([replaced(), InstalledProgram::NotSupported, replaced()]);
        let mut order = Vec::new();
        while let Some(restart) = next_restart(&view, &status, &BTreeMap::new()).unwrap() {
            view.nodes.iter_mut().find(|node| node.name == restart.node).unwrap().installed = InstalledProgram::Running;
            order.push(format!("{} {}", restart.node, restart.is_manual));
        }
        assert_eq!(order, ["n2 true", "n3 false", "n1 false"]);
    }

    #[test]
    fn nothing_is_restarted_while_any_node_is_away_or_has_a_broken_program() {
        let mut status = healthy_status();
        let broken = InstalledProgram::Broken { error: "no libc".into() };
        let error = next_restart(&programs([replaced(), replaced(), broken]), &status, &BTreeMap::new()).unwrap_err();
        assert_eq!(error.kind, CliErrorKind::Unsafe);
        status.nodes[1].membership = MembershipView::Left;
        let error =
            next_restart(&programs([replaced(), replaced(), replaced()]), &status, &BTreeMap::new()).unwrap_err();
        assert_eq!(error.kind, CliErrorKind::Unsafe);
    }

    #[test]
    fn a_repeated_upgrade_does_not_take_the_damage_of_the_first_for_granted() {
        let degraded = StatusView { problems: vec!["n2 cannot use pdu".into()], ..healthy_status() };
        let untouched = programs([replaced(), replaced(), replaced()]);
        assert_eq!(nodes_to_verify(&untouched, &degraded).unwrap(), [""; 0]);
        let mut halted = programs([replaced(), InstalledProgram::Running, replaced()]);
        assert_eq!(nodes_to_verify(&halted, &degraded).unwrap(), [""; 0], "n2 has not got the package yet");
        halted.nodes[1].version = "2".into();
        assert_eq!(nodes_to_verify(&halted, &degraded).unwrap_err().kind, CliErrorKind::Unsafe);
        let mut status = status_with(FENCING_SETUP_SUBJECT, "fencing was never tested");
        status.nodes[1].since_ms = Some(1);
        assert_eq!(nodes_to_verify(&halted, &status).unwrap(), ["n2"]);
        assert_eq!(why_not_back("n2", &before_restart_of("n2", &status), &status), None);
    }

    #[test]
    fn a_daemon_that_keeps_crashing_never_counts_as_back() {
        let before = healthy_status();
        for (seconds_between_crashes, is_done) in [(6, false), (600, true)] {
            let mut recovery = Recovery::new("n2", &before, Duration::from_secs(30));
            let mut observe_at = |second: u64| {
                let mut status = before.clone();
                status.nodes[1].since_ms = Some(second / seconds_between_crashes);
                recovery.observe(Some(&status), Duration::from_secs(second))
            };
            assert_eq!((0..100).any(|second| observe_at(second) == RecoveryProgress::Done), is_done);
        }
    }

    #[test]
    fn a_problem_that_replaces_another_is_new_but_a_changed_text_is_not() {
        let before = status_with("lag n3", "n3 is 4 entries behind");
        assert_eq!(new_problem(&before, &status_with("lag n3", "n3 is 9 entries behind")), None);
        assert!(new_problem(&before, &status_with("device pdu", "n2 cannot use pdu")).is_some());
    }

    #[test]
    fn a_node_is_back_when_it_has_joined_again_and_nothing_is_worse() {
        let before = healthy_status();
        assert!(why_not_back("n2", &before, &before).is_some());
        let mut after = before.clone();
        after.nodes[1].since_ms = Some(u64::MAX);
        assert_eq!(why_not_back("n2", &before, &after), None);
        let with_problem = StatusView { problems: vec!["a link is down".into()], ..after.clone() };
        assert_eq!(why_not_back("n2", &before, &with_problem).as_deref(), Some("a link is down"));
        after.resources[0].fail_count += 1;
        assert!(why_not_back("n2", &before, &after).is_some());
    }
}
