//! Checks what hafen says about one mistake, on all nodes and in all commands that show it.

use hafen_harness::cluster::Cluster;
use hafen_model::compat::split_quoted_output;
use serde_json::Value;

use super::commands::{ADMIN_NODE, AdvisedCommand, commands_in};
use super::mistake::{Mistake, Root};

/// Returns an error with this message unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+));
        }
    };
}
pub(super) use ensure;

/// What hafen has advised.
pub struct Advice {
    /// The lines of `hafen status` that are about the mistake.
    pub text: String,
    pub commands: Vec<AdvisedCommand>,
}

/// The document that a command prints with `-o json`. Null if it prints none.
pub fn json(cluster: &Cluster, node: &str, arguments: &str) -> Value {
    serde_json::from_str(&cluster.hafen(node, &format!("{arguments} -o json")).stdout).unwrap_or_default()
}

pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn resource_of(instance: &Value) -> &str {
    text(instance).split(':').next().unwrap_or_default()
}

/// Whether a problem of the overview has the root cause of this mistake.
pub fn is_about(problem: &Value, mistake: &Mistake) -> bool {
    match mistake.root {
        Root::Resource(name) => resource_of(&problem["instance"]) == name,
        Root::Node(name) => problem["node"] == name,
        Root::Condition => {
            problem["instance"].is_null()
                && problem["node"].is_null()
                && check_names_cause(text(&problem["what"]), mistake).is_ok()
        }
        Root::Stop(_) => false,
    }
}

pub fn check_names_cause(printed: &str, mistake: &Mistake) -> Result<(), String> {
    for word in &mistake.cause {
        ensure!(printed.contains(word), "`{word}` is not in:\n{printed}");
    }
    Ok(())
}

/// The advice for a mistake. An error if any node or command does not show its root cause, or not yet.
pub fn read_advice(cluster: &Cluster, mistake: &Mistake) -> Result<Advice, String> {
    if let Root::Stop(name) = mistake.root {
        return read_advice_for_stop(cluster, mistake, name);
    }
    let overview = json(cluster, ADMIN_NODE, "overview");
    let problem = root_problem(&overview, mistake)?;
    for node in cluster.lab.nodes().iter().filter(|node| node.is_up() && node.name() != ADMIN_NODE) {
        let other_overview = json(cluster, node.name(), "overview");
        let other_problem = root_problem(&other_overview, mistake)?;
        for field in ["what", "next", "affects"] {
            ensure!(problem[field] == other_problem[field], "{} has {other_problem}, not {problem}", node.name());
        }
    }

    let status = json(cluster, ADMIN_NODE, "status");
    ensure!(status["health"] == "Degraded", "the cluster is {}", status["health"]);
    let status_text = cluster.hafen(ADMIN_NODE, "status").stdout;
    let Some(lines) = lines_about(&status_text, problem) else {
        return Err(format!("the status does not show {problem}:\n{status_text}"));
    };
    ensure!(lines.contains(text(&problem["next"])), "the status does not advise as {problem} does: {lines}");
    let advice = Advice { commands: commands_in(&lines), text: lines };
    check_points_to_wrong_document(&advice, mistake)?;
    check_rows(cluster, &status, mistake, &advice)?;
    check_overview(cluster, &overview, mistake, &advice)?;
    let wait_output = cluster.hafen(ADMIN_NODE, "wait --timeout 1ms");
    ensure!(!wait_output.success() && !wait_output.stderr.is_empty(), "`hafen wait` answers {wait_output:?}");
    Ok(advice)
}

/// The first line of a problem in the text of the status, and the labelled lines below it.
fn lines_about(status_text: &str, problem: &Value) -> Option<String> {
    let (cause, _) = split_quoted_output(text(&problem["what"]));
    let mut lines = status_text.lines().skip_while(|line| !line.ends_with(cause));
    let first_line = lines.next()?;
    let is_detail = |line: &&str| ["Output:", "Affected:", "Next:"].iter().any(|label| line.trim().starts_with(label));
    Some(Vec::from_iter([first_line].into_iter().chain(lines.take_while(is_detail))).join("\n"))
}

/// The problem that names the root cause. It must list the dependants, which get no problems of their own.
fn root_problem<'a>(overview: &'a Value, mistake: &Mistake) -> Result<&'a Value, String> {
    let problems = list(&overview["problems"]);
    let Some(problem) = problems.iter().find(|problem| is_about(problem, mistake)) else {
        return Err(format!("no problem has the root {:?}: {:#}", mistake.root, overview["problems"]));
    };
    check_names_cause(text(&problem["what"]), mistake)?;
    for other in problems.iter().filter(|other| *other != problem) {
        ensure!(!mistake.owns(text(&other["instance"])), "{other} is blamed beside {problem}");
    }
    for dependant in &mistake.dependants {
        let is_listed = list(&problem["affects"]).iter().any(|instance| resource_of(instance) == *dependant);
        ensure!(is_listed, "{dependant} is not listed in {problem}");
    }
    Ok(problem)
}

fn check_points_to_wrong_document(advice: &Advice, mistake: &Mistake) -> Result<(), String> {
    let Some(wrong_document) = mistake.wrong_document else { return Ok(()) };
    let position = advice.text.rsplit_once(&format!("{}:", mistake.file())).map(|(_, position)| position);
    let line = position.and_then(|position| position.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok());
    let document = line.and_then(|line| mistake.document_at(line));
    ensure!(document == Some(wrong_document), "the advice points to {document:?}: {}", advice.text);
    Ok(())
}

/// Checks that the rows of the status advise nothing else than the problem, and that `hafen why` agrees with them.
fn check_rows(cluster: &Cluster, status: &Value, mistake: &Mistake, advice: &Advice) -> Result<(), String> {
    for row in list(&status["resources"]).iter().filter(|row| mistake.owns(text(&row["instance"]))) {
        let verdict = &row["verdict"];
        for command in commands_in(&format!("{}\n{}", text(&verdict["reason"]), text(&verdict["next"]))) {
            ensure!(advice.commands.contains(&command), "{row} advises {command:?}, unlike: {}", advice.text);
        }
        if verdict["verdict"] == "Keep" {
            continue;
        }
        let why_output = cluster.hafen(ADMIN_NODE, &format!("why {}", resource_of(&row["instance"])));
        ensure!(why_output.status == Some(1), "`hafen why` finds nothing wrong with {row}: {why_output:?}");
        let why = why_output.stdout;
        ensure!(why.contains(text(&verdict["next"])), "`hafen why` does not advise as {row} does:\n{why}");
        if matches!(mistake.root, Root::Resource(name) if name == resource_of(&row["instance"])) {
            check_names_cause(&why, mistake).map_err(|error| format!("`hafen why`: {error}"))?;
        }
    }
    Ok(())
}

/// Checks that the text of the overview has the advice, and that its first step agrees with it.
fn check_overview(cluster: &Cluster, overview: &Value, mistake: &Mistake, advice: &Advice) -> Result<(), String> {
    let overview_text = cluster.hafen(ADMIN_NODE, "overview").stdout;
    for command in &advice.commands {
        ensure!(overview_text.contains(&command.text), "the overview lacks {command:?}:\n{overview_text}");
    }
    let first_step = &overview["steps"][0];
    if !is_about(&overview["problems"][0], mistake) || first_step.is_null() {
        return Ok(());
    }
    let agrees = match first_step["at"].as_str() {
        Some(position) => advice.text.contains(position),
        // A rollback is the quickest way to undo a commit that the admin would otherwise fix with a push.
        None if first_step["command"] == "hafen rollback" => mistake.is_repaired_by_push(),
        None => advice.commands.iter().any(|command| command.text.contains(text(&first_step["command"]))),
    };
    ensure!(agrees, "the first step of the overview is {first_step}, unlike: {}", advice.text);
    Ok(())
}

/// The advice for a service that an operator has stopped. The rows of its dependants must give the same.
fn read_advice_for_stop(cluster: &Cluster, mistake: &Mistake, name: &str) -> Result<Advice, String> {
    let mut advice_of_rows = Vec::new();
    for node in cluster.lab.nodes() {
        let status_text = cluster.hafen(node.name(), "status").stdout;
        for resource in [name].iter().chain(&mistake.dependants) {
            let row = status_text.lines().find(|line| line.split_whitespace().next() == Some(resource));
            let row = row.unwrap_or_default();
            advice_of_rows.push(Advice { text: row.to_owned(), commands: commands_in(row) });
        }
    }
    let advice = advice_of_rows.remove(0);
    check_names_cause(&advice.text, mistake)?;
    for other in advice_of_rows {
        ensure!(other.commands == advice.commands, "these rows differ:\n{}\n{}", advice.text, other.text);
    }
    check_rows(cluster, &json(cluster, ADMIN_NODE, "status"), mistake, &advice)?;
    Ok(advice)
}
