//! What only one node knows, and the problems and warnings that follow from it.

use super::balancers::{balancer_problems, template_backend_warnings};
use super::jobs::job_warnings;
use super::keys::key_warnings;
use super::libraries::{DeletedLibraryReports, deleted_library_warnings};
use super::protections::missing_protections;
use super::redaction::{redact_message, redact_output};
use super::status_input::UnreplicatedLocalState;
use super::upgrade::unfinished_upgrade_warning;
use super::verdicts::degrading_problems;
use crate::types::{LinkView, ProblemKind, RefusedCommitView, Warning};
use hafen_model::text::output::Message;
use hafen_model::{DeviceId, NodeId, ProxyReports};
use hafen_state::State;
use hafen_state::node_local::DeviceCheckResult;
use hafen_state::pair::TieObstacle;
use std::collections::{BTreeMap, BTreeSet};

const CRASH_ADVICE: &str =
    "run `systemctl restart hafen` there, which stops no service, and report the error in `journalctl -u hafen`";

#[derive(Debug, Clone, Default, PartialEq)]
pub struct LocalFacts {
    pub node: NodeId,
    /// The last time in the log, plus the time that has passed here since then.
    pub log_clock_ms: u64,
    /// Every link to every other node, as this node measures it.
    pub links: Vec<LinkView>,
    /// The results of this node's last checks of fencing devices.
    pub device_checks: BTreeMap<DeviceId, DeviceCheckResult>,
    pub unreplicated_state: UnreplicatedLocalState,
    pub crashed_tasks: BTreeSet<&'static str>,
    /// Where in its source the daemon has panicked. That may have ended a thread, or only one request.
    pub panic_locations: BTreeSet<String>,
    /// One message for each topic, such as a git server that cannot be read.
    pub daemon_problems: BTreeMap<&'static str, Message>,
    pub reconciler_problems: Vec<Message>,
    pub clock_warnings: Vec<String>,
    /// What monitors and health checks have noticed about services that run.
    pub service_warnings: Vec<String>,
    pub secret_file_warnings: Vec<String>,
    /// The errors that this version finds in the deployed revision.
    pub target_warnings: Vec<String>,
    /// What the nodes have just said about the HAProxy of each Balancer.
    pub proxy_reports: ProxyReports,
    pub deleted_libraries: DeletedLibraryReports,
    pub refused_source_commit: Option<RefusedCommitView>,
}

impl LocalFacts {
    /// The problems of all severities that need no plan.
    pub fn conditions(&self, state: &State) -> Vec<ProblemKind> {
        let to_condition = |message: &String| ProblemKind::Condition { message: message.clone() };
        let mut conditions: Vec<ProblemKind> = self.crashed_tasks.iter().map(|task| self.crash_problem(task)).collect();
        for message in self.daemon_problems.values().chain(&self.reconciler_problems) {
            conditions.push(ProblemKind::Condition { message: message.expose() });
        }
        conditions.extend(self.clock_warnings.iter().map(to_condition));
        conditions.extend(balancer_problems(state, &self.proxy_reports, self.log_clock_ms));
        conditions.extend(degrading_problems(state, self.log_clock_ms));
        conditions.extend(self.service_warnings.iter().map(to_condition));
        conditions.extend(self.warnings(state).into_iter().map(ProblemKind::Warning));
        conditions
    }

    fn crash_problem(&self, task: &str) -> ProblemKind {
        let message = format!("the task `{task}` of hafen on {} has crashed; {CRASH_ADVICE}", self.node);
        ProblemKind::Condition { message }
    }

    fn warnings(&self, state: &State) -> Vec<Warning> {
        let mut warnings = Warning::all_about("secret files", self.secret_file_warnings.clone());
        if self.crashed_tasks.is_empty()
            && let Some(location) = self.panic_locations.first()
        {
            let message = format!("a part of hafen on {} has crashed at {location}; {CRASH_ADVICE}", self.node);
            warnings.push(Warning { subject: format!("crash {}", self.node), message });
        }
        warnings.extend(job_warnings(state, self.log_clock_ms));
        warnings.extend(Warning::all_about("manifests", self.target_warnings.clone()));
        warnings.extend(Warning::all_about("template servers", template_backend_warnings(state, &self.proxy_reports)));
        warnings.extend(Warning::all_about("libraries", deleted_library_warnings(state, &self.deleted_libraries)));
        warnings.extend(Warning::all_about("agents", refused_call_warnings(state)));
        warnings.extend(Warning::all_about("keys", key_warnings(state)));
        warnings.extend(Warning::all_about("upgrade", unfinished_upgrade_warning(state)));
        warnings.extend(Warning::all_about("upgrade", missing_protections(state)));
        warnings
    }

    /// The facts as a viewer may read them.
    pub fn redacted(mut self) -> Self {
        let Self {
            device_checks,
            unreplicated_state,
            daemon_problems,
            reconciler_problems,
            refused_source_commit,
            // The other fields hold no output of an agent.
            node: _,
            log_clock_ms: _,
            links: _,
            crashed_tasks: _,
            panic_locations: _,
            clock_warnings: _,
            service_warnings: _,
            secret_file_warnings: _,
            target_warnings: _,
            proxy_reports: _,
            deleted_libraries: _,
        } = &mut self;
        device_checks.values_mut().filter_map(|check| check.error.as_mut()).for_each(redact_output);
        if let Some(TieObstacle::FencingFailed(error)) = &mut unreplicated_state.tie_obstacle {
            redact_output(error);
        }
        for message in daemon_problems.values_mut().chain(reconciler_problems) {
            message.hide_details();
        }
        if let Some(commit) = refused_source_commit {
            redact_message(&mut commit.message);
        }
        self
    }

    /// Clears what differs at each reading, so that a comparison finds only real changes.
    pub fn without_clock_readings(mut self) -> Self {
        self.log_clock_ms = 0;
        self.unreplicated_state.log_stalled_since_ms = None;
        for link in &mut self.links {
            link.last_heard_ms = None;
        }
        self
    }
}

/// Agents often hide the errors of Pacemaker's tools, and then fail for a reason that misleads.
fn refused_call_warnings(state: &State) -> Vec<String> {
    let mut warnings = BTreeMap::new();
    for (node, observations) in &state.observations {
        for (resource, reason) in &observations.refused_calls {
            let warning = format!(
                "the agent of {resource} may not work, because {node} has refused its call of a Pacemaker tool ({reason})"
            );
            warnings.entry(resource).or_insert(warning);
        }
    }
    warnings.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_outside_the_named_tasks_is_a_warning() {
        let panic_locations = ["watch.rs:1:2".to_owned()].into();
        let facts = LocalFacts { node: "n2".into(), panic_locations, ..LocalFacts::default() };
        assert!(
            facts.warnings(&State::default())[0]
                .message
                .starts_with("a part of hafen on n2 has crashed at watch.rs:1:2")
        );
    }

    #[test]
    fn viewers_learn_that_a_commit_was_refused_but_not_what_its_check_printed() {
        let text = "commit 1234567 from git.example.org was refused: unknown setting: pa55word";
        let facts = LocalFacts {
            daemon_problems: [("source", Message::with_details_after_colon(text))].into(),
            refused_source_commit: Some(RefusedCommitView {
                revision: "1234567".into(),
                ancestors: Vec::new(),
                message: text.into(),
            }),
            ..LocalFacts::default()
        };
        assert_eq!(facts.conditions(&State::default()), [ProblemKind::Condition { message: text.into() }]);
        let redacted = facts.redacted();
        let message = "commit 1234567 from git.example.org was refused: details hidden from viewers".to_owned();
        assert_eq!(redacted.refused_source_commit.as_ref().unwrap().message, message);
        assert_eq!(redacted.conditions(&State::default()), [ProblemKind::Condition { message }]);
    }

    #[test]
    fn a_crashed_task_is_a_problem_that_viewers_see_too() {
        let facts = LocalFacts { node: "n2".into(), crashed_tasks: ["keys"].into(), ..LocalFacts::default() };
        let conditions = facts.redacted().conditions(&State::default());
        let [ProblemKind::Condition { message }] = conditions.as_slice() else { panic!("{conditions:?}") };
        assert!(message.starts_with("the task `keys` of hafen on n2 has crashed; run `systemctl restart hafen`"));
    }
}
