//! Writes one line for each cause of a problem with nodes or services.
//!
//! Input → output: the nodes and rows of a status → lines such as "start of db-fs on n1 failed: no such device; db waits
//! for it. Next: `hafen output db-fs`". Pure.
//!
//! Invariant: what only waits for a cause is named in the line of that cause, and has none of its own.

use super::Input;
use super::held_up::HeldUp;
use crate::report::sentences::{clause, list, resource_of};
use crate::types::{AttemptOutcome, FencingView, MembershipView, NodeView, ProblemView, ResourceView, Verdict};
use hafen_model::{InstanceId, NodeId, duration};
use hafen_state::{ClaimKey, OpRecord};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause<'a> {
    /// A lost node.
    Node(&'a str),
    /// An instance that nothing else holds up.
    Instance(&'a str),
}

struct Causes<'a> {
    input: &'a Input<'a>,
    /// The lost nodes.
    lost: BTreeMap<&'a str, &'a NodeView>,
    /// The rows that are held up, by instance and by resource.
    held_up: BTreeMap<&'a str, &'a ResourceView>,
    fencing: &'a [FencingView],
}

/// The causes, the worst first.
pub fn find<'a>(
    input: &'a Input<'a>,
    nodes: &'a [NodeView],
    resources: &'a [ResourceView],
    fencing: &'a [FencingView],
) -> Vec<ProblemView> {
    let lost: BTreeMap<&str, &NodeView> =
        nodes.iter().filter(|node| is_lost(node)).map(|node| (node.name.as_str(), node)).collect();
    let rows: Vec<&ResourceView> = resources.iter().filter(|row| is_held_up(row, &lost)).collect();
    let mut held_up: BTreeMap<&str, &ResourceView> = BTreeMap::new();
    for row in rows.iter().copied() {
        held_up.entry(row.instance.as_str()).or_insert(row);
        held_up.entry(resource(row)).or_insert(row);
    }
    let causes = Causes { input, lost, held_up, fencing };
    let mut found: Vec<Cause> = rows.iter().copied().map(|row| causes.of(row)).collect();
    let mut rows_of: BTreeMap<Cause, Vec<&ResourceView>> = BTreeMap::new();
    for (cause, row) in found.iter().zip(&rows) {
        rows_of.entry(*cause).or_default().push(*row);
    }
    found.extend(causes.lost.keys().copied().map(Cause::Node));
    let mut told = BTreeSet::new();
    found.retain(|cause| told.insert(*cause));
    let problem = |cause: Cause<'a>| causes.problem(cause, rows_of.get(&cause).map(Vec::as_slice).unwrap_or_default());
    found.into_iter().map(problem).collect()
}

pub fn line(ProblemView { what, affects, next, .. }: &ProblemView) -> String {
    let wait = clause(affects, "waits for it", "wait for it").map(|wait| format!("; {wait}"));
    format!("{what}{}. Next: {}", wait.unwrap_or_default(), next.as_deref().unwrap_or_default())
}

/// Whether a node that should be there is not, or is about to be fenced.
pub fn is_lost(node: &NodeView) -> bool {
    match node.membership {
        MembershipView::Suspect | MembershipView::Fenced => true,
        MembershipView::Online => is_silent(node),
        // A node that has not joined yet is not a failure.
        MembershipView::Absent | MembershipView::Joining | MembershipView::Left => false,
    }
}

/// Whether all links to a node are down. The answering node has no links to itself, and none to a node that was left
/// behind.
fn is_silent(node: &NodeView) -> bool {
    node.left_behind || !node.links.is_empty() && node.links.iter().all(|link| !link.up)
}

/// Why there may be no quorum. None if no lost node explains it.
pub fn no_quorum(nodes: &[NodeView]) -> Option<String> {
    let silent: Vec<&str> =
        nodes.iter().filter(|node| is_lost(node) && is_silent(node)).map(|node| node.name.as_str()).collect();
    let are = if silent.len() == 1 { "is" } else { "are" };
    (!silent.is_empty()).then(|| {
        let next = "switch on what is off, then `systemctl start hafen` there";
        format!("{} {are} not heard, nothing can be decided. Next: {next}", list(&silent))
    })
}

fn is_held_up(row: &ResourceView, lost: &BTreeMap<&str, &NodeView>) -> bool {
    match row.verdict.verdict {
        Verdict::Blocked => true,
        Verdict::Wait => match &row.verdict.held_up {
            // The first line of the status already says that there is no quorum.
            HeldUp::NoQuorum => false,
            HeldUp::Node { name, .. } => row.phase.is_none() || lost.contains_key(name.as_str()),
            HeldUp::ByItself | HeldUp::First(_) | HeldUp::NoNode | HeldUp::Failure(_) => row.phase.is_none(),
        },
        Verdict::Keep | Verdict::Act => false,
    }
}

fn resource(row: &ResourceView) -> &str {
    resource_of(&row.instance)
}

impl<'a> Causes<'a> {
    fn of(&self, row: &'a ResourceView) -> Cause<'a> {
        let mut last = row;
        let mut passed = BTreeSet::new();
        // Services may wait for each other in a circle.
        while let HeldUp::First(name) = &last.verdict.held_up
            && let Some(next) = self.held_up.get(name.as_str()).copied()
            && passed.insert(last.instance.as_str())
        {
            last = next;
        }
        let lost = match &last.verdict.held_up {
            HeldUp::Node { name, .. } => self.lost.get_key_value(name.as_str()),
            HeldUp::NoNode => self.lost.first_key_value(),
            HeldUp::ByItself | HeldUp::First(_) | HeldUp::Failure(_) | HeldUp::NoQuorum => None,
        };
        lost.map_or(Cause::Instance(&last.instance), |(name, _)| Cause::Node(name))
    }

    fn problem(&self, cause: Cause<'a>, rows: &[&'a ResourceView]) -> ProblemView {
        let waiting: BTreeSet<&str> =
            rows.iter().map(|row| row.instance.as_str()).filter(|name| cause != Cause::Instance(name)).collect();
        let (what, next) = match cause {
            Cause::Node(name) => self.node(name, rows),
            Cause::Instance(name) => self.instance(name),
        };
        let (what, affects) = (what.trim_end_matches('.').to_owned(), waiting.into_iter().map(str::to_owned).collect());
        let problem = ProblemView { what, affects, next: Some(next), ..ProblemView::default() };
        match cause {
            Cause::Node(name) => {
                let since_ms = self.lost.get(name).and_then(|node| node.last_known_ms.or(node.since_ms));
                ProblemView { node: Some(name.to_owned()), since_ms, ..problem }
            }
            Cause::Instance(name) => {
                let failed = self.held_up.get(name).map(|row| self.failures(row)).unwrap_or_default();
                let last = failed.iter().max_by_key(|(_, record)| record.last_failure_ms);
                let since_ms = failed.iter().map(|(_, record)| record.last_failure_ms).min();
                ProblemView {
                    instance: Some(name.to_owned()),
                    failed_on: last.map(|(key, _)| key.node.to_string()),
                    since_ms,
                    ..problem
                }
            }
        }
    }

    /// The problem of a lost node, and the next command.
    fn node(&self, name: &str, rows: &[&ResourceView]) -> (String, String) {
        let events = "`hafen events`".to_owned();
        let Some(node) = self.lost.get(name) else { return (format!("{name} is lost"), events) };
        if node.membership == MembershipView::Fenced {
            return (format!("{name} was fenced and is not back"), events);
        }
        let suspicion = self.input.state.nodes.get(name).and_then(|member| member.suspicion.as_ref());
        // A node can be suspect although it is heard, because its stop failed or it does not follow the log.
        if let Some(suspicion) = suspicion.filter(|_| node.is_heard(self.input.node.as_str())) {
            return (format!("{name} is suspect: {}", suspicion.reason), events);
        }
        if node.left_behind && node.membership == MembershipView::Online {
            let grace = self.input.state.spec().map(|spec| duration::format(spec.cluster.join_grace));
            let lost = grace.map_or_else(String::new, |grace| format!(", and counts as lost after {grace}"));
            return (format!("{name} was not heard since the recovery{lost}"), "`hafen status -w`".to_owned());
        }
        match self.not_proven_off(name, rows) {
            Some(why) => {
                let confirm = format!("`hafen fence confirm {name} --reason 'unplugged it'`, if it is off");
                (format!("{name} is not heard and {why}"), confirm)
            }
            None => (format!("{name} is not heard"), events),
        }
    }

    /// Why nothing proves that a silent node is off, if no fencing will do so by itself.
    fn not_proven_off(&self, name: &str, rows: &[&ResourceView]) -> Option<String> {
        let told = rows.iter().filter(|row| row.verdict.verdict == Verdict::Blocked);
        let mut told = told.filter_map(|row| match &row.verdict.held_up {
            HeldUp::Node { name: of, unproven } if of == name => unproven.clone(),
            _ => None,
        });
        let last = self.fencing.iter().find(|attempt| attempt.node == name);
        let failed = last.filter(|last| matches!(last.outcome, AttemptOutcome::Failed | AttemptOutcome::Unknown));
        let error = |last: &FencingView| last.error.clone().unwrap_or_else(|| "unknown".to_owned());
        told.next().or_else(|| failed.map(|last| format!("could not be powered off ({})", error(last))))
    }

    /// The problem of an instance, and the next command.
    fn instance(&self, name: &str) -> (String, String) {
        let Some(row) = self.held_up.get(name) else { return (name.to_owned(), format!("`hafen why {name}`")) };
        let failure = self.failure(row);
        let next = match (&row.verdict.next, &failure) {
            (Some(next), _) => next.clone(),
            (None, Some(_)) => format!("`hafen output {name}`"),
            (None, None) => format!("`hafen why {}`", resource(row)),
        };
        let word = if row.verdict.verdict == Verdict::Blocked { "is blocked" } else { "does not run" };
        let reason = match &row.verdict.held_up {
            HeldUp::Failure(what) => what,
            _ => &row.verdict.reason,
        };
        (failure.unwrap_or_else(|| format!("{name} {word}: {reason}")), next)
    }

    /// The failures that hold this instance up.
    fn failures(&self, row: &ResourceView) -> Vec<(ClaimKey, &OpRecord)> {
        let (HeldUp::Failure(_), Ok(instance)) = (&row.verdict.held_up, row.instance.parse::<InstanceId>()) else {
            return Vec::new();
        };
        let record = |node: &NodeId| -> Option<(ClaimKey, &OpRecord)> {
            let key = ClaimKey { instance: instance.clone(), node: node.clone() };
            let record = self.input.state.history.get(&key)?;
            (record.fail_count > 0 && !record.last_failure.is_empty()).then_some((key, record))
        };
        self.input.state.nodes.keys().filter_map(record).collect()
    }

    /// What the agent said when this instance last failed, and on which nodes it failed so, if that holds it up.
    fn failure(&self, row: &ResourceView) -> Option<String> {
        let (instance, failed) = (&row.instance, self.failures(row));
        let (key, last) = failed.iter().max_by_key(|(_, record)| record.last_failure_ms)?;
        let Some((action, words)) = split_failure(&last.last_failure, key) else {
            return Some(format!("{instance} failed on {}: {}", key.node, last.last_failure));
        };
        let is_alike = |(key, record): &&(ClaimKey, &OpRecord)| {
            split_failure(&record.last_failure, key).is_some_and(|(same, _)| same == action)
        };
        let nodes: Vec<&str> = failed.iter().filter(is_alike).map(|(key, _)| key.node.as_str()).collect();
        Some(format!("{action} of {instance} on {} {words}", list(&nodes)))
    }
}

/// Splits the text of a failure, such as "start of db@n1 failed: no such device", into "start" and "failed: no such
/// device". `State::apply` writes these texts when it takes a report, and stores them.
pub(super) fn split_failure<'a>(text: &'a str, key: &ClaimKey) -> Option<(&'a str, &'a str)> {
    let (action, words) = text.split_once(&format!(" of {key} "))?;
    Some((action, words.trim_end_matches([' ', ':'])))
}
