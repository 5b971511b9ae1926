//! `hafen why`: explains where a resource runs, or what led to an event.
//!
//! For a resource, the command prints every contribution to its placement scores. The cluster is the running one, or is
//! read from a State document or a CIB. Given the index of an event instead, the command prints the causes of that
//! event. If the daemon is asked, each manifest line is shown with the commit that last changed it. Exit codes: 0 as
//! desired (or the event is known); 1 not as desired; 2 a file cannot be read; 105 no such resource or event.

use super::events::format_event_as_sentence;
use super::history::format_utc_date;
use super::status::{planner_verdict_label, short_revision};
use crate::error::{CliError, Exit};
use crate::input::offline::{LineNumbers, OfflineArgs};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::client::escape;
use hafen_api::report::verdicts::{self, why_command_hint};
use hafen_api::types::{
    ChainLink, Contribution, EventWhyView, FileWhyView, LineCommit, Otherwise, ProblemView, Verdict, WhyInstance,
    WhyView,
};
use hafen_model::{NodeId, ResourceId, Role, Score, Spec};
use hafen_plan as plan;
use hafen_state::{EventKind, State};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Explain why a resource runs where it does, or what led to an event
///
/// Each reason that comes from a manifest is shown with its line, and with the commit that last changed that line.
/// Exits 0 if all instances of the resource are in their desired state, 1 if not.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen why db
  hafen why db --not n2
  hafen why /etc/ldap/slapd.conf
  hafen why --event 1342
  hafen why db --cib /var/lib/pacemaker/cib/cib.xml
  hafen why db manifests/ --state state.json")]
pub struct WhyArgs {
    /// The resource, group or clone, or the absolute path of a rendered file
    #[arg(required_unless_present = "event")]
    resource: Option<String>,
    /// With `--state`: a directory of manifests, or one file
    #[arg(default_value = ".")]
    path: PathBuf,
    #[command(flatten)]
    offline: OfflineArgs,
    /// Explain why the resource is not running on this node
    #[arg(long, value_name = "NODE")]
    not: Option<String>,
    /// Explain what led to the event with this index; `hafen events` shows the index
    #[arg(long, value_name = "INDEX", conflicts_with_all = ["resource", "not", "state", "cib"])]
    event: Option<u64>,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub async fn run(args: &WhyArgs, context: &CliContext) -> Result<Exit, CliError> {
    if let Some(index) = args.event {
        return explain_event(args, index, context).await;
    }
    // clap requires a resource if there is no `--event`.
    let resource = args.resource.as_deref().unwrap_or_default();
    let view: WhyView = match args.offline.read(&args.path, LineNumbers::Needed)? {
        Some((spec, state)) => explain_without_daemon(args, resource, &spec, &state)?,
        None if resource.starts_with('/') => return explain_file(args, resource, context).await,
        None => {
            let query: Vec<_> = args.not.iter().map(|node| ("not", node.clone())).collect();
            context.client()?.get(&format!("/v1/why/{}", escape(resource)), &query).await?
        }
    };
    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => term::print(&format_text(&view))?,
    }
    Ok(if view.as_desired() { Exit::Ok } else { Exit::NegativeResult })
}

async fn explain_event(args: &WhyArgs, index: u64, context: &CliContext) -> Result<Exit, CliError> {
    let view: EventWhyView = context.client()?.get(&format!("/v1/events/{index}/why"), &[]).await?;
    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => term::print(&format_event_causes(&view))?,
    }
    Ok(Exit::Ok)
}

async fn explain_file(args: &WhyArgs, path: &str, context: &CliContext) -> Result<Exit, CliError> {
    let view: FileWhyView = context.client()?.get(&format!("/v1/files/{}/why", escape(path)), &[]).await?;
    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => term::print(&format_file_sets(&view))?,
    }
    Ok(if view.as_desired { Exit::Ok } else { Exit::NegativeResult })
}

/// Explains the placement of a resource locally, without a daemon.
fn explain_without_daemon(args: &WhyArgs, resource: &str, spec: &Spec, state: &State) -> Result<WhyView, CliError> {
    let excluded_node = args.not.as_deref().map(NodeId::new);
    let graph = plan::order(spec, state);
    Ok(verdicts::why_view(spec, state, &graph, &ResourceId::new(resource), excluded_node.as_ref(), &|| true)?)
}

/// The problems of the resource, and one paragraph per instance: where it runs, why, and the scores of the nodes.
pub fn format_text(view: &WhyView) -> String {
    let commits = CommitsByManifestPosition::new(&view.commits);
    let mut paragraphs = Vec::new();
    for problem in &view.problems {
        paragraphs.push(format_problem(problem, &view.resource));
    }
    for instance in &view.instances {
        paragraphs.push(format_instance_explanation(instance, &commits));
    }
    let mut text = paragraphs.join("\n");
    for alternative in &view.otherwise {
        text += &format_alternative_placement(alternative, &commits);
    }
    if view.otherwise_cut_short {
        text += "  time limit reached: other changes might also move the resource to that node\n";
    }
    text
}

fn format_problem(problem: &ProblemView, resource: &str) -> String {
    let mut text = format!("{} {}\n", term::style_warning("problem:"), problem.what);
    // The advice to run this very command would lead in a circle.
    if let Some(next_step) = problem.next.as_ref().filter(|step| !step.contains(&why_command_hint(resource))) {
        text += &format!("  next: {next_step}\n");
    }
    text
}

/// What led to an event, beginning with the nearest cause.
pub fn format_event_causes(view: &EventWhyView) -> String {
    let commits = CommitsByManifestPosition::new(&view.commits);
    let chains: Vec<String> =
        view.stories.iter().map(|cause_chain| format_cause_chain(cause_chain, &commits)).collect();
    let mut text = chains.join("\n");
    if view.manifests_changed_since {
        text += "  the manifests have changed since this event; line numbers refer to the current manifests\n";
    }
    text
}

/// One paragraph for each file set that contains the file: its origin, and its status on each node.
fn format_file_sets(view: &FileWhyView) -> String {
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

/// The commits that an explanation mentions. The key is a manifest location such as `db.yaml:4:9`, or an abbreviated
/// revision.
struct CommitsByManifestPosition<'a>(BTreeMap<&'a str, &'a LineCommit>);

impl<'a> CommitsByManifestPosition<'a> {
    fn new(commits: &'a [LineCommit]) -> Self {
        Self(commits.iter().map(|commit| (commit.at.as_str(), commit)).collect())
    }

    /// A location with the commit that last changed it: `db.yaml:4:9, 3f2a91c0de Ada <ada@example.org> 2026-05-01`.
    fn format_position_with_commit(&self, location: &str) -> String {
        match self.0.get(location) {
            Some(commit) => format!("{location}, {}", format_commit(commit)),
            None => location.to_owned(),
        }
    }
}

fn format_commit(commit: &LineCommit) -> String {
    let text = format!("{} {} {}", short_revision(&commit.revision), commit.author, format_utc_date(commit.time));
    text.trim_end().to_owned()
}

/// Formats an event and its chain of causes. Below each event stands the manifest line or the commit that caused it, if
/// one is known. A claim is left out as a cause, because it only repeats the assignment.
fn format_cause_chain(cause_chain: &[ChainLink], commits: &CommitsByManifestPosition<'_>) -> String {
    let mut text = String::new();
    for (position, link) in cause_chain.iter().enumerate() {
        if position > 0 && link.event.kind == EventKind::Claimed {
            continue;
        }
        if position > 0 {
            text += if link.likely { "  probably because " } else { "  because " };
        }
        text += &format_event_as_sentence(&link.event);
        if let Some(rule) = &link.rule {
            text +=
                &event_detail_line(&format!("see {} ({})", rule.what, commits.format_position_with_commit(&rule.at)));
        }
        if let Some(revision) = &link.revision
            && let Some(commit) = commits.0.get(revision.as_str())
        {
            text += &event_detail_line(&format!("{}: {}", format_commit(commit), commit.subject));
        }
    }
    text
}

/// An indented and dimmed line below an event.
fn event_detail_line(text: &str) -> String {
    format!("    {}\n", term::dim(text))
}

/// Formats one set of changes that would move the resource to the node of `--not`.
fn format_alternative_placement(alternative: &Otherwise, commits: &CommitsByManifestPosition<'_>) -> String {
    let mut changes = Vec::new();
    for change in &alternative.changes {
        let mut text = change.what.clone();
        if let Some(location) = &change.at {
            text += &term::dim(&format!(" ({})", commits.format_position_with_commit(location)));
        }
        changes.push(text);
    }
    format!("  would run on {} {}\n", alternative.node, changes.join(" and "))
}

/// Where an instance is running, and where it should run if that differs.
fn describe_placement(instance: &WhyInstance) -> String {
    let current = match instance.runs_on.as_slice() {
        [] => "stopped".to_owned(),
        nodes if instance.state_unknown => format!("last seen running on {}", nodes.join(", ")),
        nodes => format!("running on {}", nodes.join(", ")),
    };
    let Some(node) = &instance.assigned_to else { return format!("{current}; not assigned to any node") };
    let role = match instance.role {
        Some(role @ (Role::Promoted | Role::Unpromoted)) => format!(" as {role}"),
        Some(Role::Started) | None => String::new(),
    };
    if (instance.verdict.verdict == Verdict::Keep || instance.state_unknown) && instance.runs_on == [node.as_str()] {
        format!("{current}{role}")
    } else if instance.runs_on == [node.as_str()] {
        format!("assigned to {node}{role}")
    } else {
        format!("{current}; should run on {node}{role}")
    }
}

fn format_instance_explanation(instance: &WhyInstance, commits: &CommitsByManifestPosition<'_>) -> String {
    let mut text = format!("{}: {}\n", term::bold(&instance.instance), describe_placement(instance));
    text += &format!("  {}: {}", planner_verdict_label(instance.verdict.verdict), instance.verdict.reason);
    if let Some(location) = &instance.verdict.at {
        text += &format!(" ({})", commits.format_position_with_commit(location));
    }
    text += "\n";
    if let Some(next_step) = &instance.verdict.next {
        text += &format!("  next: {next_step}\n");
    }
    if !instance.contributions.is_empty() {
        text += "  placement scores:\n";
        text += &format_score_contributions(&instance.contributions, commits);
    }
    if !instance.promotion.is_empty() {
        text += "  promotion scores:\n";
        text += &format_score_contributions(&instance.promotion, commits);
    }
    if !instance.story.is_empty() {
        text += "  last event, and what led to it:\n";
        for line in format_cause_chain(&instance.story, commits).lines() {
            text += &format!("  {line}\n");
        }
    }
    text
}

/// A table of scores, each with its node, its reason and its location.
fn format_score_contributions(contributions: &[Contribution], commits: &CommitsByManifestPosition<'_>) -> String {
    let mut rows = Vec::new();
    for contribution in contributions {
        let score = Score::new(i64::from(contribution.score)).to_string();
        let location = contribution
            .at
            .as_deref()
            .map(|location| commits.format_position_with_commit(location))
            .unwrap_or_default();
        rows.push(vec![
            contribution.node.clone(),
            format!("{score:>9}"),
            contribution.reason.clone(),
            term::dim(&location),
        ]);
    }
    term::format_table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use hafen_api::types::{EventView, RuleView};
    use hafen_state::EventKind;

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
            web@n1 started in 0.1 s (2026-05-01T12:00:00.123Z, event 12)
                see Resource web (web.yaml:4:19, 3f2a91c0de Ada <ada@example.org> 2026-05-01)
              because web is to be Started on n1: the best node for it (2026-05-01T12:00:00.123Z, event 11)
              probably because deploying revision 3f2a91c0de, pushed by ann (2026-05-01T12:00:00.123Z, event 9)
                3f2a91c0de Ada <ada@example.org> 2026-05-01: web: for the shop
              the manifests have changed since this event; line numbers refer to the current manifests
        "#]]
        .assert_eq(&plain_text);
    }
}
