//! The results of `hafen simulate` as text for people.

use crate::print::term;
use hafen_api::types::{HomelessView, LackView, SimulationView, StoryLine, StoryWord};
use std::collections::{BTreeMap, BTreeSet};

/// The title of the resources that never had a node.
pub const HOMELESS_BEFORE: &str = "no home, although nothing is lost";

/// What happens, where everything runs at the end, and which resources have no node.
pub fn simulation(view: &SimulationView) -> String {
    let several = view.story.last().is_some_and(|line| line.step > 1);
    let rows: Vec<Vec<String>> = view.story.iter().map(|line| row(line, several)).collect();
    let mut text = format!("{}\n{}", term::strong("what happens"), term::table(&rows));
    text += &ending(view);
    text
}

fn row(line: &StoryLine, several: bool) -> Vec<String> {
    let number = if several { format!("{}.{}", line.step, line.round) } else { line.round.to_string() };
    let place = match (line.what, &line.node) {
        (StoryWord::Fence, Some(by)) => format!("by {by}"),
        (_, Some(node)) => format!("on {node}"),
        (_, None) => String::new(),
    };
    vec![number, word(line.what), line.object.clone(), place, line.reason.clone()]
}

fn word(what: StoryWord) -> String {
    match what {
        StoryWord::Fault => term::bad("fault"),
        StoryWord::Nothing => term::faint("nothing"),
        StoryWord::CutOff => term::bad("cut off"),
        StoryWord::Heard => term::good("heard"),
        StoryWord::QuorumLost => term::bad("no quorum"),
        StoryWord::QuorumBack => term::good("quorum"),
        StoryWord::Fence => term::bad("fence"),
        StoryWord::RunOut => term::bad("run out"),
        StoryWord::Start => term::good("start"),
        StoryWord::Stop => term::bad("stop"),
        StoryWord::Promote => term::good("promote"),
        StoryWord::Demote => term::warn("demote"),
        StoryWord::Reload => term::busy("reload"),
        StoryWord::Leave => term::busy("leave"),
        StoryWord::Arrive => term::busy("arrive"),
        StoryWord::Fail => term::bad("fail"),
        StoryWord::NoEnd => term::bad("no end"),
    }
}

fn ending(view: &SimulationView) -> String {
    let mut text = String::new();
    let mut places: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut moved: BTreeSet<&str> = BTreeSet::new();
    for home in &view.homes {
        let role = match home.role {
            hafen_model::Role::Started => String::new(),
            role => format!(" ({role})"),
        };
        let new = if home.stayed { String::new() } else { term::warn(" new") };
        places.entry(&home.resource).or_default().push(format!("{}{role}{new}", home.node));
        if !home.stayed {
            moved.insert(&home.resource);
        }
    }
    let rows: Vec<Vec<String>> = places
        .iter()
        .filter(|(resource, _)| moved.contains(*resource))
        .map(|(resource, places)| vec![(*resource).to_owned(), places.join(", ")])
        .collect();
    if !rows.is_empty() {
        text += &format!("\n{}\n{}", term::strong("what is elsewhere in the end"), term::table(&rows));
    }
    let stayed = places.len() - moved.len();
    if stayed > 0 {
        text += &format!(
            "\n{}\n",
            term::faint(&term::count(stayed, "resource stays where it was", "resources stay where they were"))
        );
    }
    if !view.quorum.kept {
        let (votes, of) = (view.quorum.votes, view.quorum.of);
        text += &format!(
            "\n{}: {votes} of {of} voters hear each other, and it takes {}; nothing is started or moved\n",
            term::bad("no quorum"),
            of / 2 + 1
        );
    }
    if !view.homeless.is_empty() {
        text += &format!("\n{}\n{}", term::bad("no home"), homeless(&view.homeless, "  "));
    }
    if !view.homeless_before.is_empty() {
        text += &format!("\n{}\n{}", term::bad(HOMELESS_BEFORE), homeless(&view.homeless_before, "  "));
    }
    for note in &view.notes {
        text += &format!("\n{}: {note}\n", term::warn("unknown"));
    }
    if view.quorum.kept && view.homeless.is_empty() && view.homeless_before.is_empty() {
        text += &format!("\n{}\n", term::good("everything has a home"));
    }
    text
}

/// The resources that cannot run as they should, and for each the reasons.
pub fn homeless(all: &[HomelessView], indent: &str) -> String {
    let mut text = String::new();
    for one in all {
        let lack = match one.lack {
            LackView::Nowhere => "runs nowhere",
            LackView::TooFewCopies => "runs in too few copies",
            LackView::NotPromoted => "is promoted nowhere",
        };
        let at = one.at.as_ref().map(|at| term::faint(&format!("  {at}"))).unwrap_or_default();
        text += &format!("{indent}{} {lack}{at}\n", term::strong(&one.resource));
        for bar in &one.bars {
            let at = bar.at.as_ref().map(|at| term::faint(&format!("  {at}"))).unwrap_or_default();
            text += &format!("{indent}  - {}{at}\n", bar.why);
        }
    }
    text
}
