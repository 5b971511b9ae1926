//! Checks that the agents exist, and that time-outs are long enough for them.
//!
//! Input → output: a [`Tree`] and what is known about agents on the machine that checks → findings. An agent is not
//! judged if neither this machine nor the snapshot (`bundled`) has agents of its provider: unknown is not wrong.
//! Parameters are checked in `params`.

use super::fencing;
use super::params::{depth_among_params, device_params, resource_params};
use crate::document::{Doc, Tree};
use crate::findings::Code;
use crate::findings::Report;
use crate::resolve::Chain;
use crate::resolve::topology::Topology;
use crate::schema::raw::RawResource;
use hafen_model::agent::known_agents;
use hafen_model::text::suggest;
use hafen_model::{AgentCatalogue, AgentMetadata, AgentRef, OpName, Operation, duration};
use std::collections::BTreeMap;

pub fn check(tree: &Tree, topology: &Topology, catalogue: &AgentCatalogue, report: &mut Report) {
    let mut known = Known { catalogue, families: families(catalogue), suggestions: BTreeMap::new() };
    for (doc, resource) in tree.resources() {
        if resource.agent.parse::<AgentRef>().is_ok_and(|agent| !agent.runs()) {
            foreign(doc, &resource.agent, report);
        }
        if let Some((why, instead)) = known_agents::needs_pacemaker(&resource.agent) {
            let message = format!("`{}` works only with Pacemaker: it {why}", resource.agent);
            report.add(Code::NeedsPacemaker, doc.file, doc.span(&["agent"]), message, Some(instead.into()));
        }
        known.installed(doc, &resource.agent, report);
        if let Some(metadata) = catalogue.metadata.get(&resource.agent) {
            resource_params(doc, resource, metadata, catalogue, report);
            let chain = Chain::of(tree, topology, &doc.name, resource);
            let migratable = chain.first(|level| level.migratable).unwrap_or(false);
            timeouts(doc, &chain, (resource, topology.is_promotable(&doc.name), migratable), metadata, report);
            if migratable {
                migration(doc, &resource.agent, metadata, report);
            }
        } else if resource.agent.starts_with("ocf:") {
            depth_among_params(doc, resource, report);
        }
    }
    unique_params(tree, catalogue, report);
    for (doc, device) in tree.devices() {
        if device.agent.starts_with(hafen_model::FencingDevice::FOREIGN) {
            foreign(doc, &device.agent, report);
        }
        known.installed(doc, &device.agent, report);
        if let Some(metadata) = catalogue.metadata.get(&device.agent) {
            device_params(doc, device, metadata, catalogue, report);
            if !catalogue.bundled.contains_key(&device.agent) {
                fencing::readable(doc, device, metadata, report);
            }
        }
    }
}

fn foreign(doc: &Doc, agent: &str, report: &mut Report) {
    let message = format!("`{agent}` is planned for, but not run");
    let help = "write an `ocf:` or `systemd:` agent, or a fence agent".to_owned();
    report.add(Code::ForeignAgent, doc.file, doc.span(&["agent"]), message, Some(help));
}

/// The common prefix of related agents: `ocf:heartbeat:` or `fence_`.
pub fn family(agent: &str) -> Option<&str> {
    if agent.starts_with("fence_") {
        return Some("fence_");
    }
    let end = agent.strip_prefix("ocf:")?.find(':')?;
    agent.get(.."ocf:".len() + end + 1)
}

/// The known agents of each family, without the common prefix.
fn families(catalogue: &AgentCatalogue) -> BTreeMap<&str, Vec<&str>> {
    let mut families: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for agent in catalogue.installed.iter().chain(catalogue.bundled.keys()) {
        if let Some(family) = family(agent) {
            families.entry(family).or_default().push(&agent[family.len()..]);
        }
    }
    families
}

struct Known<'a> {
    catalogue: &'a AgentCatalogue,
    families: BTreeMap<&'a str, Vec<&'a str>>,
    /// Suggestions by unknown name. Each is computed only once, because that compares the name with all known agents.
    suggestions: BTreeMap<String, Option<String>>,
}

impl Known<'_> {
    fn installed(&mut self, doc: &Doc, agent: &str, report: &mut Report) {
        let Some(family) = family(agent) else { return };
        let Some(installed) = self.families.get(family) else { return };
        let catalogue = self.catalogue;
        if catalogue.installed.contains(agent)
            || catalogue.metadata.contains_key(agent)
            || catalogue.bundled.contains_key(agent)
        {
            return;
        }
        let here = catalogue.installed.iter().any(|other| other.starts_with(family));
        let name = &agent[family.len()..];
        let near = self.suggestions.entry(agent.to_owned()).or_insert_with(|| {
            suggest::nearest(name, installed.iter().copied()).map(|near| format!("did you mean `{family}{near}`?"))
        });
        let package = catalogue.bundled.iter().find(|(other, _)| other.starts_with(family)).map(|(_, package)| package);
        let (code, message) = match package.filter(|_| !here) {
            // The snapshot has one version of the package, and other versions can have more agents. So this is a
            // warning, unless the name looks like a typing mistake.
            Some(package) if near.is_none() => {
                (Code::UnpackagedAgent, format!("`{agent}` is not among the agents of {package}"))
            }
            Some(package) => (Code::UnknownAgent, format!("there is no agent `{agent}` in {package}")),
            // Fence agents come in many packages, so a missing one proves little, unless the name looks like a typing
            // mistake.
            None if family == "fence_" && near.is_none() => {
                (Code::UnknownFenceAgent, format!("there is no agent `{agent}` here"))
            }
            None => (Code::UnknownAgent, format!("there is no agent `{agent}` here")),
        };
        report.add(code, doc.file, doc.span(&["agent"]), message, near.clone());
    }
}

/// Reports time-outs, written or default, that are shorter than the agent's metadata suggests.
fn timeouts(
    doc: &Doc,
    chain: &Chain<'_>,
    (resource, promotable, migratable): (&RawResource, bool, bool),
    metadata: &AgentMetadata,
    report: &mut Report,
) {
    // Each operation with its name in the agent's metadata.
    let mut operations = vec![(OpName::Start, "start"), (OpName::Stop, "stop"), (OpName::Monitor, "monitor")];
    if promotable {
        operations.extend([(OpName::Promote, "promote"), (OpName::Demote, "demote")]);
    }
    if migratable {
        operations.extend([(OpName::MigrateTo, "migrate_to"), (OpName::MigrateFrom, "migrate_from")]);
    }
    let mut longer = Vec::new();
    for (name, action) in operations {
        let name_text = name.to_string();
        let Some(suggested) = metadata.actions.get(action).and_then(|action| action.timeout) else { continue };
        let written = chain.operation(name).and_then(|operation| operation.timeout).map(|time| time.0);
        match written {
            None if suggested > Operation::TIMEOUT => {
                longer.push(format!("{name}: {{ timeout: {} }}", duration::format(suggested)));
            }
            Some(written) if written < suggested => {
                let suggested = duration::format(suggested);
                let message = format!(
                    "`{}` suggests {suggested} for `{name}`, not {}",
                    resource.agent,
                    duration::format(written)
                );
                let help = match name {
                    OpName::Stop => format!("write `timeout: {suggested}`; a stop that takes too long fences its node"),
                    _ => format!("write `timeout: {suggested}`, or waive this if you have measured it"),
                };
                let span = doc.span(&["operations", &name_text, "timeout"]);
                report.add(Code::TightTimeout, doc.file, span, message, Some(help));
            }
            None | Some(_) => {}
        }
    }
    if !longer.is_empty() {
        let message = format!("`{}` suggests longer time-outs than the default of 20s", resource.agent);
        let help = format!("write `operations: {{ {} }}`", longer.join(", "));
        report.add(Code::ShortTimeout, doc.file, doc.span(&["agent"]), message, Some(help));
    }
}

/// Warns if the resource is `migratable` but its agent cannot migrate.
fn migration(doc: &Doc, agent: &str, metadata: &AgentMetadata, report: &mut Report) {
    let lacks: Vec<&str> =
        ["migrate_to", "migrate_from"].into_iter().filter(|action| !metadata.actions.contains_key(*action)).collect();
    if !lacks.is_empty() {
        let message = format!("`{agent}` has no `{}`, so each migration would fail", lacks.join("` and no `"));
        let help = "leave `migratable` out: it is stopped and started then".to_owned();
        report.add(Code::NotMigratable, doc.file, doc.span(&["migratable"]), message, Some(help));
    }
}

/// Warns if two resources have the same value for a parameter that the agent declares unique.
fn unique_params(tree: &Tree, catalogue: &AgentCatalogue, report: &mut Report) {
    let mut first: BTreeMap<(&str, &str, &str), &Doc> = BTreeMap::new();
    for (doc, resource) in tree.resources() {
        let Some(metadata) = catalogue.metadata.get(&resource.agent) else { continue };
        for (key, value) in resource.params.iter().flatten() {
            if !metadata.parameters.get(key).is_some_and(|meta| meta.unique) {
                continue;
            }
            match first.get(&(resource.agent.as_str(), key.as_str(), value.0.as_str())) {
                Some(other) => {
                    let message = format!("`{}` already has `{key}: {}`, which must be unique", other.name, value.0);
                    report.add(Code::SharedUnique, doc.file, doc.span(&["params", key]), message, None);
                }
                None => {
                    first.insert((&resource.agent, key, &value.0), doc);
                }
            }
        }
    }
}
