//! Formats the answers of `hafen why` as text.

use crate::inspect::history::format_utc_date;
use crate::inspect::status::{describe_verdict, short_revision};
use crate::print::{balancers, problems, term};
use hafen_api::report::events::EventLine;
use hafen_api::report::remedies::why_command_hint;
use hafen_api::types::{
    ChainLink, Contribution, EventWhyView, FileWhyView, LineCommit, Otherwise, ProblemView, Verdict, WhyInstance,
    WhyView,
};
use hafen_model::compat::split_quoted_output;
use hafen_model::{Role, Score};
use hafen_state::EventKind;
use std::collections::{BTreeMap, BTreeSet};

/// The problems of the resource, and one paragraph per instance: where it runs, why, and the scores of the nodes.
pub fn format_text(view: &WhyView) -> String {
    let mut references = ManifestReferences::new(&view.commits);
    let mut paragraphs = Vec::new();
    for (position, instance) in view.instances.iter().enumerate() {
        // The replicas of a clone and the members of a group have their placement scores in common.
        paragraphs.push(format_instance(instance, position == 0, &mut references));
    }
    // Why an instance is down matters more than a problem of a standby.
    let is_any_instance_down = view.instances.iter().any(|instance| instance.runs_on.is_empty());
    let position = if is_any_instance_down { paragraphs.len() } else { 0 };
    paragraphs.splice(position..position, view.problems.iter().map(|problem| format_problem(problem, &view.resource)));
    paragraphs.splice(0..0, view.balancers.iter().map(balancers::format_balancer));
    let mut text = paragraphs.join("\n");
    for alternative in &view.otherwise {
        text += &format!("\n{} {}", view.resource, format_alternative_placement(alternative, &references));
    }
    if view.otherwise_cut_short {
        text += "  time limit reached: other changes might also move the resource to that node\n";
    }
    text
}

fn format_problem(problem: &ProblemView, resource: &str) -> String {
    // The advice to run this very command would lead in a circle.
    let next = problem.next.clone().filter(|step| !step.contains(&why_command_hint(resource)));
    let details = problems::format_details(&ProblemView { next, ..problem.clone() }, "  ");
    format!("{} {}\n{details}", term::style_warning("problem:"), problems::first_line(problem))
}

/// The events that led to an event.
pub fn format_event_causes(view: &EventWhyView) -> String {
    let mut references = ManifestReferences::new(&view.commits);
    let chains: Vec<String> = view.stories.iter().map(|chain| format_cause_chain(chain, &mut references)).collect();
    let mut text = chains.join("\n");
    if view.manifests_changed_since {
        text += "  the manifests have changed since this event; line numbers refer to the current manifests\n";
    }
    text
}

/// One paragraph for each file set that contains the file: its origin, and its status on each node.
pub fn format_file_sets(view: &FileWhyView) -> String {
    let commit = short_revision(&view.revision);
    let mut text = String::new();
    for owner in &view.owners {
        let location = owner.at.as_deref().unwrap_or_default();
        text +=
            &format!("{} ({location}), rendered from {} in commit {commit}\n", term::bold(&owner.of), owner.template);
        text += &format!("  {}\n", owner.nodes.join("\n  "));
    }
    text
}

/// Formats positions in the manifests, each with the commit that last changed its line.
struct ManifestReferences<'a> {
    /// The key is a position such as `db.yaml:4:9`, or an abbreviated revision.
    commits: BTreeMap<&'a str, &'a LineCommit>,
    shown_positions: BTreeSet<String>,
}

impl<'a> ManifestReferences<'a> {
    fn new(commits: &'a [LineCommit]) -> Self {
        let commits = commits.iter().map(|commit| (commit.at.as_str(), commit)).collect();
        Self { commits, shown_positions: BTreeSet::new() }
    }

    fn format(&self, position: &str) -> String {
        match self.commits.get(position) {
            Some(commit) => format!("{position} (this line is from {})", format_commit(commit)),
            None => position.to_owned(),
        }
    }

    /// Like [`Self::format`], but None if this method has returned the position before.
    fn format_once(&mut self, position: &str) -> Option<String> {
        self.shown_positions.insert(position.to_owned()).then(|| self.format(position))
    }
}

fn format_commit(commit: &LineCommit) -> String {
    format!("commit {} by {} on {}", short_revision(&commit.revision), commit.author, format_utc_date(commit.time))
}

/// Formats an event after its causes. Below each event stands the manifest line or the commit behind it, if one is
/// known. A claim is left out as a cause, because it only repeats the assignment.
fn format_cause_chain(cause_chain: &[ChainLink], references: &mut ManifestReferences<'_>) -> String {
    let mut text = match cause_chain {
        [] => return String::new(),
        [_] => "last event:\n".to_owned(),
        links if links.iter().any(|link| link.likely) => "events that probably led to this, oldest first:\n".to_owned(),
        _ => "events that led to this, oldest first:\n".to_owned(),
    };
    for (position, link) in cause_chain.iter().enumerate().rev() {
        let event = &link.event;
        if position > 0 && event.kind == EventKind::Claimed {
            continue;
        }
        let time = term::dim(&term::format_time_with_millis(event.at_ms));
        let sentence = hafen_api::single_line(&EventLine::from(event).plain_text());
        let (sentence, output) = split_quoted_output(&sentence);
        text += &format!("  {time}  {sentence} {}\n", term::dim(&format!("(event {})", event.index)));
        if let Some(output) = output {
            text += &event_detail_line(&format!("Output: {output}"));
        }
        if let Some(rule) = &link.rule
            && let Some(reference) = references.format_once(&rule.at)
        {
            text += &event_detail_line(&format!("{} is defined at {reference}", rule.what));
        }
        if let Some(revision) = &link.revision
            && let Some(commit) = references.commits.get(revision.as_str())
        {
            text += &event_detail_line(&format!("{}, with the message \"{}\"", format_commit(commit), commit.subject));
        }
    }
    text
}

/// An indented and dimmed line below an event.
fn event_detail_line(text: &str) -> String {
    format!("      {}\n", term::dim(text))
}

/// Formats one set of changes that would move the resource to the node of `--not`.
fn format_alternative_placement(alternative: &Otherwise, references: &ManifestReferences<'_>) -> String {
    let mut changes = Vec::new();
    for change in &alternative.changes {
        let mut text = change.what.clone();
        if let Some(location) = &change.at {
            text += &term::dim(&format!(", see {}", references.format(location)));
        }
        changes.push(text);
    }
    format!("would run on {} {}\n", alternative.node, changes.join(" and "))
}

/// Where an instance is running, and where it should run if that differs.
fn describe_placement(instance: &WhyInstance) -> String {
    // The claim of a failed start lasts until its cleanup, and that of the next try begins before its result.
    if instance.verdict.retrying && !instance.state_unknown {
        return "not running".to_owned();
    }
    let is_held_up = matches!(instance.verdict.verdict, Verdict::Wait | Verdict::Blocked);
    let current = match instance.runs_on.as_slice() {
        [] => "stopped".to_owned(),
        nodes if instance.state_unknown => format!("last seen running on {}", nodes.join(", ")),
        [node] if is_held_up && instance.last_failures.contains_key(node) => {
            format!("failed on {node}")
        }
        nodes => format!("running on {}", nodes.join(", ")),
    };
    let Some(node) = &instance.assigned_to else { return current };
    let role = match instance.role {
        Some(role @ (Role::Promoted | Role::Unpromoted)) => format!(" as {role}"),
        Some(Role::Started) | None => String::new(),
    };
    if (instance.verdict.verdict == Verdict::Keep || instance.state_unknown) && instance.runs_on == [node.as_str()] {
        format!("{current}{role}")
    } else if instance.runs_on == [node.as_str()] && is_held_up && instance.last_failures.contains_key(node) {
        current
    } else if instance.runs_on == [node.as_str()] {
        format!("assigned to {node}{role}")
    } else {
        format!("{current}; should run on {node}{role}")
    }
}

fn format_instance(instance: &WhyInstance, shows_placement: bool, references: &mut ManifestReferences<'_>) -> String {
    let verdict = &instance.verdict;
    let mut details = describe_verdict(verdict) + "\n";
    if instance.last_failures.is_empty()
        && let (_, Some(output)) = split_quoted_output(&verdict.reason)
    {
        details += &format!("  Output: {output}\n");
    }
    details += &format_last_failures(&instance.last_failures);
    if let Some(next_step) = &verdict.next {
        details += &format!("Next: {next_step}\n");
    }
    if let Some(reference) = verdict.at.as_ref().and_then(|position| references.format_once(position)) {
        details += &format!("{}\n", term::dim(&format!("{} is defined at {reference}", instance.instance)));
    }
    if shows_placement && !instance.contributions.is_empty() {
        details += &format!("placement scores:\n{}", format_scores(&instance.contributions, references));
    }
    if !instance.promotion.is_empty() {
        details += &format!("promotion scores:\n{}", format_scores(&instance.promotion, references));
    }
    details += &format_cause_chain(&instance.story, references);

    let mut text = format!("{}: {}\n", term::bold(&instance.instance), describe_placement(instance));
    for line in details.lines() {
        text += &format!("  {line}\n");
    }
    text
}

/// The last failure on each node. Nodes with the same failure share its lines.
fn format_last_failures(failures_by_node: &BTreeMap<String, String>) -> String {
    let mut nodes_by_failure: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (node, failure) in failures_by_node {
        nodes_by_failure.entry(failure).or_default().push(node);
    }
    let mut text = String::new();
    for (failure, nodes) in nodes_by_failure {
        let (explanation, output) = split_quoted_output(failure);
        text += &format!("last failure on {}: {explanation}\n", nodes.join(", "));
        if let Some(output) = output {
            text += &format!("  Output: {output}\n");
        }
    }
    text
}

/// A table of scores, each with its node and its reason. The manifest line behind a score follows in the next row.
fn format_scores(contributions: &[Contribution], references: &mut ManifestReferences<'_>) -> String {
    let detail_row = |text: &str| vec![String::new(), String::new(), format!("  {}", term::dim(text))];
    let mut rows = Vec::new();
    for Contribution { node, score, reason, at } in contributions {
        if let Some(part) = reason.strip_prefix("  ") {
            rows.push(detail_row(&format!("because {part}")));
            continue;
        }
        let score = Score::new(i64::from(*score)).to_string();
        rows.push(vec![node.clone(), format!("{score:>9}"), reason.clone()]);
        if let Some(reference) = at.as_ref().and_then(|position| references.format_once(position)) {
            rows.push(detail_row(&format!("this score is set by {reference}")));
        }
    }
    term::format_table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use hafen_api::types::{EventView, RuleView};

    fn link(index: u64, kind: EventKind, text: &str) -> ChainLink {
        let event = EventView {
            index,
            at_ms: 1_777_636_800_123,
            kind,
            node: None,
            instance: None,
            text: text.into(),
            details: None,
            bookkeeping: false,
        };
        ChainLink { event, likely: false, rule: None, revision: None }
    }

    #[test]
    fn an_event_is_shown_with_its_causes_rules_and_commits() {
        let location = "web.yaml:4:19".to_owned();
        let commit = |location: &str, subject: &str| LineCommit {
            at: location.into(),
            revision: "3f2a91c0de".repeat(4),
            author: "Ada <ada@example.org>".into(),
            subject: subject.into(),
            time: 1_777_636_800,
        };
        let rule = Some(RuleView { what: "Resource web".into(), at: location.clone() });
        let target_link = link(9, EventKind::Target, "following 3f2a91c0de (ann)");
        let view = EventWhyView {
            api_version: Default::default(),
            kind: Default::default(),
            index: 12,
            stories: vec![vec![
                ChainLink { rule, ..link(12, EventKind::Started, "web@n1 started in 80 ms") },
                link(11, EventKind::Assigned, "web is to be Started on n1: the best node for it"),
                ChainLink { likely: true, revision: Some("3f2a91c0de".into()), ..target_link },
            ]],
            commits: vec![commit(&location, "web: for the shop"), commit("3f2a91c0de", "web: for the shop")],
            manifests_changed_since: true,
        };
        let plain_text = anstream::adapter::strip_str(&format_event_causes(&view)).to_string();
        expect![[r#"
            events that probably led to this, oldest first:
              2026-05-01T12:00:00.123Z  deploying revision 3f2a91c0de, pushed by ann (event 9)
                  commit 3f2a91c0de by Ada <ada@example.org> on 2026-05-01, with the message "web: for the shop"
              2026-05-01T12:00:00.123Z  web is to be Started on n1: the best node for it (event 11)
              2026-05-01T12:00:00.123Z  web@n1 started in 0.1 s (event 12)
                  Resource web is defined at web.yaml:4:19 (this line is from commit 3f2a91c0de by Ada <ada@example.org> on 2026-05-01)
              the manifests have changed since this event; line numbers refer to the current manifests
        "#]]
        .assert_eq(&plain_text);
    }
}
