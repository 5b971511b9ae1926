//! Runs hafen's planner and `crm_simulate` on one CIB, and lists in what they differ.
//!
//! An outcome lists the fenced nodes, the node of each resource at the end, and the steps that lead there.

use hafen::model::Role;
use hafen::pacemaker::import;
use hafen::plan::{NodeRoles, TransitionAction, TransitionOp, TransitionOutcome, transition};
use roxmltree::{Document, Node};
use std::collections::{BTreeMap, BTreeSet};
use std::process::{Command, Stdio};

/// The moment at which both plan, as seconds and as text.
const NOW: i64 = 1_790_000_100;
const NOW_TEXT: &str = "2026-09-21 14:15:00Z";

pub enum Comparison {
    Equivalent,
    /// Both place the same, but Pacemaker also restarts copies of a clone, because it has numbered them anew.
    Renumbered,
    /// Pacemaker starts more than one copy of a clone on a node, where only one may run.
    Crowded,
    /// What only one of the two does.
    Different(Vec<String>),
    Unclear(String),
}

/// What a planner wants to happen.
#[derive(Debug, Default)]
pub struct Planned {
    fenced: BTreeSet<String>,
    /// Resource, node, whether it is promoted; sorted.
    pub placed: Vec<(String, String, bool)>,
    /// The same as the simulator reports it at the end. Sometimes that contradicts its own steps, and either counts.
    reported: Vec<(String, String, bool)>,
    /// Step, resource, node; sorted.
    steps: Vec<(&'static str, String, String)>,
}

/// An error tells how to install `crm_simulate`.
pub fn installed() -> Result<(), String> {
    let run = Command::new("crm_simulate").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
    run.map(|_| ()).map_err(|error| {
        format!("crm_simulate cannot be run: {error}\nTo install it: apt-get install pacemaker-cli-utils (Debian), dnf install pacemaker-cli (Fedora)")
    })
}

pub fn compare(cib: &str) -> Comparison {
    let theirs = match pacemaker(cib) {
        Ok(theirs) => theirs,
        Err(why) => return Comparison::Unclear(why),
    };
    let ours = match import(cib, Some(NOW)) {
        Ok(import) => ours(&transition(&import.spec, &import.state)),
        Err(error) => return Comparison::Different(vec![format!("hafen cannot read it: {error}")]),
    };
    let [ours, theirs] = [ours, theirs].map(|planned| planned.without_stops_of_cut_migrations(cib));
    let placed = ours.placed == theirs.placed || ours.placed == theirs.reported;
    if ours.fenced == theirs.fenced && placed {
        if ours.steps == theirs.steps {
            return Comparison::Equivalent;
        }
        if renumbered(&ours, &theirs) {
            return Comparison::Renumbered;
        }
    }
    if crowded(&theirs) && !crowded(&ours) {
        return Comparison::Crowded;
    }
    let (ours, theirs) = (ours.lines(), theirs.lines());
    let only = |who: &str, these: &[String], others: &[String]| -> Vec<String> {
        let mut others = others.to_vec();
        let mut only = Vec::new();
        for line in these {
            match others.iter().position(|other| other == line) {
                Some(place) => _ = others.swap_remove(place),
                None => only.push(format!("only {who}: {line}")),
            }
        }
        only
    };
    Comparison::Different([only("Pacemaker", &theirs, &ours), only("hafen", &ours, &theirs)].concat())
}

/// Whether something runs twice on one node.
fn crowded(planned: &Planned) -> bool {
    planned.placed.windows(2).any(|pair| (&pair[0].0, &pair[0].1) == (&pair[1].0, &pair[1].1))
}

/// Whether Pacemaker's further steps are as many stops as starts of each resource. These include changes of the role.
fn renumbered(ours: &Planned, theirs: &Planned) -> bool {
    let mut more = theirs.steps.clone();
    for (step, what, node) in &ours.steps {
        let same = |other: &str| more.iter().position(|(step, at, on)| *step == other && at == what && on == node);
        match (same(step), *step) {
            (Some(place), _) => _ = more.remove(place),
            (None, "demote") if same("stop").is_some() && same("start").is_some() => {}
            (None, _) => return false,
        }
    }
    let mut balance: BTreeMap<&String, i32> = BTreeMap::new();
    if !more.iter().any(|(step, ..)| *step == "stop") {
        return false;
    }
    for (step, what, _) in &more {
        *balance.entry(what).or_default() += match *step {
            "start" => 1,
            "stop" => -1,
            "promote" | "demote" => 0,
            _ => return false,
        };
    }
    balance.values().all(|sum| *sum == 0)
}

impl Planned {
    fn lines(&self) -> Vec<String> {
        let fenced = self.fenced.iter().map(|node| format!("{node} is fenced"));
        let placed = self.placed.iter().map(|(what, node, promoted)| {
            format!("{what} {} on {node}", if *promoted { "is promoted" } else { "runs" })
        });
        let steps = self.steps.iter().map(|(step, what, node)| format!("{step} {what} on {node}"));
        fenced.chain(placed).chain(steps).collect()
    }

    /// After a migration that was cut short, an action names only one of the two nodes that are stopped, as in
    /// Pacemaker's summary. The places at the end still tell whether both were.
    fn without_stops_of_cut_migrations(mut self, cib: &str) -> Self {
        self.steps.retain(|(step, what, _)| *step != "stop" || !cib.contains(&format!("\"{what}_migrate_to_0\"")));
        self
    }

    /// Applies a step to the places.
    fn follow(&mut self, step: &str, what: &str, node: &str) {
        let here = |(other, at, _): &(String, String, bool)| other == what && at == node;
        let place = self.placed.iter().position(here);
        match (step, place) {
            ("start" | "migrate", _) => self.placed.push((what.into(), node.into(), false)),
            ("stop", Some(place)) => _ = self.placed.remove(place),
            ("promote", Some(place)) => self.placed[place].2 = true,
            ("demote", Some(place)) => self.placed[place].2 = false,
            _ => {}
        }
    }

    /// Leaves out what is no step of its own: stops on fenced nodes, the demotion before a stop, and the stop at the
    /// source of a live migration.
    fn tidied(mut self) -> Self {
        let all: BTreeSet<_> = self.steps.iter().cloned().collect();
        let migrated: BTreeSet<&String> =
            all.iter().filter(|(step, ..)| *step == "migrate").map(|(_, what, _)| what).collect();
        self.steps.retain(|(step, what, node)| match *step {
            "stop" => !self.fenced.contains(node) && !migrated.contains(what),
            "demote" => !self.fenced.contains(node) && !all.contains(&("stop", what.clone(), node.clone())),
            _ => true,
        });
        self.steps.sort();
        self.placed.sort();
        self.reported.sort();
        self
    }
}

fn ours(outcome: &TransitionOutcome) -> Planned {
    let mut planned =
        Planned { fenced: outcome.fenced.iter().map(ToString::to_string).collect(), ..Planned::default() };
    for (what, nodes) in &outcome.placement {
        for (node, roles) in nodes {
            let roles = match roles {
                NodeRoles::One(role) => vec![*role],
                NodeRoles::Several(roles) => roles.clone(),
            };
            let here = |role: &Role| (unnumbered(what), node.to_string(), *role == Role::Promoted);
            planned.placed.extend(roles.iter().map(here));
        }
    }
    outcome.actions.iter().filter(|action| !action.blocked).for_each(|action| steps(action, &mut planned.steps));
    // A copy that restarts may be promoted only by the next plan.
    let placed = &planned.placed;
    planned.steps.retain(|(step, what, node)| {
        *step != "promote" || placed.iter().any(|(other, at, promoted)| *promoted && other == what && at == node)
    });
    planned.tidied()
}

fn steps(action: &TransitionAction, steps: &mut Vec<(&'static str, String, String)>) {
    let mut step = |what: &'static str, node: &Option<hafen::model::NodeId>| {
        steps.extend(node.iter().map(|node| (what, unnumbered(&action.resource), node.to_string())));
    };
    match action.op {
        TransitionOp::Start
        | TransitionOp::Stop
        | TransitionOp::Move
        | TransitionOp::Recover
        | TransitionOp::Restart => {
            step("stop", &action.from);
            step("start", &action.to);
        }
        TransitionOp::Migrate => step("migrate", &action.to),
        TransitionOp::Promote if action.from.is_none() => step("start", &action.to),
        TransitionOp::Demote | TransitionOp::Repromote => step("demote", &action.from),
        TransitionOp::Reload => step("reload", &action.from),
        TransitionOp::Promote => {}
    }
    if action.to_role == Some(Role::Promoted) {
        step("promote", &action.to);
    }
}

/// Runs `crm_simulate`.
pub fn pacemaker(cib: &str) -> Result<Planned, String> {
    let file = std::env::temp_dir().join(format!("hafen-conformance-{}.xml", std::process::id()));
    std::fs::write(&file, cib).map_err(|error| format!("{}: {error}", file.display()))?;
    let mut command = Command::new("crm_simulate");
    command.args(["--simulate", "--output-as=xml", "--set-datetime", NOW_TEXT, "--xml-file"]).arg(&file);
    let run = command.env("LC_ALL", "C").env("TZ", "UTC").env("CIB_shadow_dir", std::env::temp_dir()).output();
    _ = std::fs::remove_file(&file);
    let run = run.map_err(|error| format!("crm_simulate: {error}"))?;
    let text = String::from_utf8_lossy(&run.stdout);
    let read = Document::parse(&text).map_err(|error| error.to_string()).and_then(|document| theirs(&document));
    read.map_err(|error| {
        let said = String::from_utf8_lossy(&run.stderr);
        format!("crm_simulate gave no result ({}): {}", run.status, said.lines().next().unwrap_or(&error))
    })
}

fn theirs(document: &Document<'_>) -> Result<Planned, String> {
    let part = |name: &str| document.descendants().find(|node| node.has_tag_name(name));
    let status = |name: &str| part(name).map(placed).ok_or_else(|| format!("no {name}"));
    let (placed, reported) = (status("cluster_status")?, status("revised_cluster_status")?);
    let mut planned = Planned { placed, reported, ..Planned::default() };
    for action in part("transition").iter().flat_map(Node::children).filter(Node::is_element) {
        if action.has_tag_name("fencing_action") {
            let node = attribute(&action, "target");
            planned.fenced.insert(node.into());
            planned.placed.retain(|(_, at, _)| at != node);
        }
        let step = match attribute(&action, "op") {
            "start" => "start",
            "stop" => "stop",
            "promote" => "promote",
            "demote" => "demote",
            "migrate_from" => "migrate",
            "reload" | "reload-agent" => "reload",
            _ => continue,
        };
        if action.has_tag_name("rsc_action") {
            let (what, node) = (unnumbered(attribute(&action, "resource")), attribute(&action, "node").to_owned());
            planned.follow(step, &what, &node);
            planned.steps.push((step, what, node));
        }
    }
    Ok(planned.tidied())
}

fn placed(status: Node<'_, '_>) -> Vec<(String, String, bool)> {
    let mut placed = Vec::new();
    for resource in status.descendants().filter(|node| node.has_tag_name("resource")) {
        let role = attribute(&resource, "role");
        for node in resource.children().filter(|node| node.has_tag_name("node") && role != "Stopped") {
            let what = unnumbered(attribute(&resource, "id"));
            placed.push((what, attribute(&node, "name").into(), role == "Promoted"));
        }
    }
    placed
}

fn attribute<'a>(node: &Node<'a, '_>, name: &str) -> &'a str {
    node.attribute(name).unwrap_or_default()
}

/// The name of a primitive without the number of its copy.
fn unnumbered(name: &str) -> String {
    match name.rsplit_once(':') {
        Some((name, number)) if number.bytes().all(|byte| byte.is_ascii_digit()) => name.to_owned(),
        _ => name.to_owned(),
    }
}

/// Where everything runs, by resource and node: whether it is promoted.
pub fn running(planned: &Planned) -> BTreeMap<(String, String), bool> {
    planned.placed.iter().map(|(what, node, promoted)| ((what.clone(), node.clone()), *promoted)).collect()
}
