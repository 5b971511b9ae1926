//! Asks the nodes whether they can run the systemd units of a push.

use super::Findings;
use crate::peer::{self, PeerCall, PeerMethod};
use crate::shared::Daemon;
use futures_util::future::join_all;
use hafen_agent::UnusableUnit;
use hafen_api::report::text::join_names;
use hafen_model::{AgentRef, NodeId, ResourceId, Spec, TargetRole};
use hafen_net::RequestRetryPolicy;
use hafen_state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// One finding for each unit that eligible nodes cannot run. Nothing is said about nodes that are offline, run an older
/// version or do not answer: their probes report the same later.
pub(super) async fn check_units(daemon: &Daemon, spec: &Spec, state: &State) -> Findings {
    let mut units_by_node = units_by_eligible_node(spec);
    units_by_node.retain(|node, _| state.is_online(node));
    let answers =
        join_all(units_by_node.iter().map(|(node, units)| peer::ask::<CheckUnits>(daemon, node, units))).await;
    let mut nodes_by_problem: BTreeMap<UnusableUnit, Vec<&str>> = BTreeMap::new();
    for (node, problems) in units_by_node.keys().zip(answers) {
        for problem in problems.unwrap_or_default() {
            if !matches!(&problem, UnusableUnit::Missing { unit } if is_installed_by_files(spec, unit)) {
                nodes_by_problem.entry(problem).or_default().push(node.as_str());
            }
        }
    }
    let mut findings = Findings::default();
    for (problem, nodes) in &nodes_by_problem {
        let message = warning(problem, &join_names(nodes));
        if let UnusableUnit::Missing { unit } | UnusableUnit::Masked { unit } = problem
            && let Some(resource) = running_service_that_changes_to(unit, spec, state)
            && units_by_node.iter().all(|(node, units)| {
                nodes.contains(&node.as_str()) || !units.iter().any(|name| is_same_unit(name, unit))
            })
        {
            findings.refuse(spec, resource, format!("{resource} would stop, because {message}; or correct `agent`"));
        } else {
            findings.warnings.push(message);
        }
    }
    findings
}

fn running_service_that_changes_to<'a>(unit: &str, spec: &'a Spec, state: &State) -> Option<&'a ResourceId> {
    for (name, resource) in &spec.resources {
        if matches!(&resource.agent, AgentRef::Systemd { unit: next } if is_same_unit(next, unit))
            && state.spec()?.resources.get(name).is_some_and(|deployed| deployed.agent != resource.agent)
            && resource.target_role != TargetRole::Stopped
            && state.has_claims(name)
        {
            return Some(name);
        }
    }
    None
}

fn is_same_unit(name: &str, other_name: &str) -> bool {
    name.trim_end_matches(".service") == other_name.trim_end_matches(".service")
}

fn units_by_eligible_node(spec: &Spec) -> BTreeMap<NodeId, BTreeSet<String>> {
    let mut units_by_node: BTreeMap<NodeId, BTreeSet<String>> = BTreeMap::new();
    for (name, service) in hafen_files::template_nodes_and_services(spec, &BTreeMap::new()).services {
        if let Some(resource) = spec.resources.get(&name).filter(|resource| resource.managed)
            && let AgentRef::Systemd { unit } = &resource.agent
        {
            for node in service.eligible_nodes {
                units_by_node.entry(node).or_default().insert(unit.clone());
            }
        }
    }
    units_by_node
}

/// Whether the commit itself brings the unit: as a unit file, as the template of its instance, or as a Quadlet.
fn is_installed_by_files(spec: &Spec, unit: &str) -> bool {
    let stem = |name: &str| name.rsplit_once('.').map_or(name, |(stem, _)| stem).split('@').next().map(str::to_owned);
    let mut paths = spec.files.sets.values().flat_map(|file_set| file_set.files()).map(|(path, _)| path);
    paths.any(|path| path.contains("/systemd/") && path.rsplit('/').next().and_then(stem) == stem(unit))
}

pub(crate) struct CheckUnits;

impl PeerCall for CheckUnits {
    const PATH: &str = "/node/units/check";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Never);
    /// The push waits for the answers, so a node that takes longer is left out.
    const TIMEOUT: Duration = Duration::from_secs(3);
    type Request = BTreeSet<String>;
    type Response = Vec<UnusableUnit>;

    async fn answer(daemon: &Daemon, units: BTreeSet<String>) -> Vec<UnusableUnit> {
        daemon.runner().unusable_units(&units).await
    }
}

fn warning(problem: &UnusableUnit, nodes: &str) -> String {
    match problem {
        UnusableUnit::Missing { unit } => format!(
            "unit {unit} is not installed on {nodes}. Install its package there, and run `systemctl disable --now {unit}`"
        ),
        UnusableUnit::Masked { unit } => {
            format!("unit {unit} is masked on {nodes}. Run `systemctl unmask {unit}` there")
        }
        UnusableUnit::EnabledAtBoot { unit, command } => format!(
            "unit {unit} is enabled at boot on {nodes}, so systemd would start it outside the cluster's control. \
             Run `{command}` there"
        ),
    }
}
