//! The results of `hafen simulate` as text for people.

use crate::print::term;
use hafen_api::types::{HomelessView, LackView, SimulationView, StoryLine, StoryWord};
use std::collections::{BTreeMap, BTreeSet};

/// The heading above the resources that have no node to run on even before any fault.
pub const UNPLACED_BEFORE_FAULTS_HEADING: &str = "cannot run even without a failure";

/// Formats a simulation as text: the events, where each resource runs at the end, and which resources have no node.
pub fn format_simulation(view: &SimulationView) -> String {
    let has_several_steps = view.story.last().is_some_and(|line| line.step > 1);
    let rows: Vec<Vec<String>> = view.story.iter().map(|line| event_row(line, has_several_steps)).collect();
    let mut text = format!("{}\n{}", term::bold("simulated events"), term::format_table(&rows));
    text += &format_end_state(view);
    text
}

fn event_row(line: &StoryLine, has_several_steps: bool) -> Vec<String> {
    let round_label = if has_several_steps { format!("{}.{}", line.step, line.round) } else { line.round.to_string() };
    let node_text = match (line.what, &line.node) {
        (StoryWord::Fence, Some(executor)) => format!("by {executor}"),
        (StoryWord::Leave, Some(node)) => format!("from {node}"),
        (StoryWord::Arrive, Some(node)) => format!("to {node}"),
        (_, Some(node)) => format!("on {node}"),
        (_, None) => String::new(),
    };
    vec![round_label, event_label(line.what), line.object.clone(), node_text, line.reason.clone()]
}

fn event_label(kind: StoryWord) -> String {
    match kind {
        StoryWord::Fault => term::style_error("fault"),
        StoryWord::Nothing => term::dim("no effect"),
        StoryWord::CutOff => term::style_error("isolated"),
        StoryWord::Heard => term::style_success("reconnected"),
        StoryWord::QuorumLost => term::style_error("no quorum"),
        StoryWord::QuorumBack => term::style_success("quorum restored"),
        StoryWord::Fence => term::style_error("fence"),
        StoryWord::RunOut => term::style_error("watchdog"),
        StoryWord::LeaseExpired => term::style_error("lease"),
        StoryWord::Start => term::style_success("start"),
        StoryWord::Stop => term::style_error("stop"),
        StoryWord::Promote => term::style_success("promote"),
        StoryWord::Demote => term::style_warning("demote"),
        StoryWord::Reload => term::style_progress("reload"),
        StoryWord::Leave | StoryWord::Arrive => term::style_progress("live-migrate"),
        StoryWord::Fail => term::style_error("fail"),
        StoryWord::NoEnd => term::style_error("loop"),
    }
}

/// Whether the cluster keeps its quorum, and every resource has a node at the end.
pub fn can_everything_run(view: &SimulationView) -> bool {
    view.quorum.kept && view.homeless.is_empty() && view.homeless_before.is_empty() && view.unreachable.is_empty()
}

/// Formats a table of the resources that moved, with their final nodes. A last line counts the resources that stayed.
fn format_moved_resources(view: &SimulationView) -> String {
    let mut text = String::new();
    let mut nodes_by_resource: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut moved_resources: BTreeSet<&str> = BTreeSet::new();
    for placement in &view.homes {
        let role = match placement.role {
            hafen_model::Role::Started => String::new(),
            role => format!(" ({role})"),
        };
        let new_marker = if placement.stayed { String::new() } else { term::style_warning(" (new)") };
        nodes_by_resource.entry(&placement.resource).or_default().push(format!("{}{role}{new_marker}", placement.node));
        if !placement.stayed {
            moved_resources.insert(&placement.resource);
        }
    }
    let rows: Vec<Vec<String>> = nodes_by_resource
        .iter()
        .filter(|(resource, _)| moved_resources.contains(*resource))
        .map(|(resource, nodes)| vec![(*resource).to_owned(), nodes.join(", ")])
        .collect();
    if !rows.is_empty() {
        text += &format!("\n{}\n{}", term::bold("new placement"), term::format_table(&rows));
    }
    let unmoved_count = nodes_by_resource.len() - moved_resources.len();
    if unmoved_count > 0 {
        text += &format!(
            "\n{}\n",
            term::dim(&term::pluralize(unmoved_count, "resource does not move", "resources do not move"))
        );
    }
    text
}

fn format_end_state(view: &SimulationView) -> String {
    let mut text = format_moved_resources(view);
    if !view.quorum.kept {
        let reachable_voter_count = view.quorum.votes;
        let voter_count = view.quorum.of;
        text += &format!(
            "\n{}: {reachable_voter_count} of {voter_count} voters are connected, {} needed; \
             nothing is started or moved\n",
            term::style_error("no quorum"),
            voter_count / 2 + 1
        );
    }
    if !view.homeless.is_empty() {
        text += &format!("\n{}\n{}", term::style_error("cannot run"), format_unplaced_resources(&view.homeless, "  "));
    }
    if !view.homeless_before.is_empty() {
        text += &format!(
            "\n{}\n{}",
            term::style_error(UNPLACED_BEFORE_FAULTS_HEADING),
            format_unplaced_resources(&view.homeless_before, "  ")
        );
    }
    if !view.unreachable.is_empty() {
        text += &format!(
            "\n{}\n  {}\n",
            term::style_error("running, but clients cannot reach"),
            view.unreachable.join(", ")
        );
    }
    for warning in &view.warnings {
        text += &format!("\n{}: {warning}\n", term::style_warning("warning"));
    }
    for note in &view.notes {
        text += &format!("\n{}: {note}\n", term::style_warning("unknown"));
    }
    if can_everything_run(view) {
        text += &format!("\n{}\n", term::style_success("all resources can run"));
    }
    text
}

/// Formats the resources that cannot be placed as requested, each with the reasons.
pub fn format_unplaced_resources(resources: &[HomelessView], indent: &str) -> String {
    let mut text = String::new();
    for unplaced in resources {
        let shortfall = match unplaced.lack {
            LackView::Nowhere => "is stopped",
            LackView::TooFewCopies => "has too few instances",
            LackView::NotPromoted => "has no promoted replica",
            LackView::Other => "does not run as desired",
        };
        let location = unplaced.at.as_ref().map(|location| term::dim(&format!("  {location}"))).unwrap_or_default();
        text += &format!("{indent}{} {shortfall}{location}\n", term::bold(&unplaced.resource));
        if let Some(cause) = &unplaced.cause
            && unplaced.bars.iter().all(|blocker| blocker.why != *cause)
        {
            text += &format!("{indent}  cause: {cause}\n");
        }
        // A reason that does not name its node is the same for each node.
        let mut seen_reasons = BTreeSet::new();
        for blocker in unplaced.bars.iter().filter(|blocker| seen_reasons.insert(&blocker.why)) {
            let location = blocker.at.as_ref().map(|location| term::dim(&format!("  {location}"))).unwrap_or_default();
            text += &format!("{indent}  - {}{location}\n", blocker.why);
        }
    }
    text
}
