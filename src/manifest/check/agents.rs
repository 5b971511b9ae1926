//! Checks that the agents exist, and that timeouts are long enough for them.
//!
//! The documents are compared with the agent metadata of the machine that runs the check. An agent is not checked if
//! its OCF provider has no agents on this machine and none in the metadata that is compiled into hafen
//! (`AgentCatalogue::bundled`). Parameters are checked in `params`.

use super::fencing;
use super::params::{
    check_device_params, check_params_are_scalars, check_resource_params, warn_about_check_level_param,
};
use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::resolve::InheritedSettingsChain;
use crate::resolve::topology::ResourceTopology;
use crate::schema::raw::RawResource;
use hafen_model::agent::known_agents;
use hafen_model::spec::address::{ADDRESS_AGENT, BASIC_PARAMS};
use hafen_model::spec::health::EXTERNAL_AGENT;
use hafen_model::text::suggest;
use hafen_model::{AgentCatalogue, AgentMetadata, AgentRef, OpName, OperationSettings, duration};
use std::collections::BTreeMap;

pub fn check(tree: &DocumentTree, topology: &ResourceTopology, catalogue: &AgentCatalogue, report: &mut FindingReport) {
    let mut existence_checker = AgentExistenceChecker {
        catalogue,
        agents_by_prefix: agents_by_name_prefix(catalogue),
        suggestions: BTreeMap::new(),
    };
    for (doc, resource) in tree.resources() {
        if resource.agent.parse::<AgentRef>().is_ok_and(|agent| !agent.is_runnable()) {
            report_unsupported_agent(doc, &resource.agent, report);
        }
        if let Some((reason, alternative)) = known_agents::why_agent_needs_pacemaker(&resource.agent) {
            let message = format!("`{}` works only with Pacemaker: it {reason}", resource.agent);
            report.add(Code::NeedsPacemaker, doc.file, doc.span(&["agent"]), message, Some(alternative.into()));
        }
        check_params_are_scalars(doc, resource, report);
        check_typo_of_external_agent(doc, &resource.agent, catalogue, report);
        if needs_installed_agent(doc, resource, topology) {
            existence_checker.check_installed(doc, &resource.agent, report);
        }
        if let Some(metadata) = catalogue.metadata.get(&resource.agent) {
            check_resource_params(doc, resource, metadata, catalogue, report);
            let settings = InheritedSettingsChain::for_resource(tree, topology, &doc.name, resource);
            let is_migratable = settings.first_configured_value(|inherited| inherited.migratable).unwrap_or(false);
            let operations = operations_in_use(topology.is_promotable(&doc.name), is_migratable);
            check_suggested_timeouts(doc, resource, &settings, &operations, metadata, report);
            // hafen itself migrates an address that has a gate.
            let is_address =
                resource.agent.parse().is_ok_and(|agent: hafen_model::AgentRef| agent.is_floating_address());
            if is_migratable && !(is_address && resource.gate.is_some()) {
                check_agent_can_migrate(doc, &resource.agent, metadata, report);
            }
        } else if resource.agent.starts_with("ocf:") {
            warn_about_check_level_param(doc, resource, report);
        }
    }
    for (doc, device) in tree.devices() {
        if device.agent.starts_with(hafen_model::FencingDevice::STONITH_PREFIX) {
            report_unsupported_agent(doc, &device.agent, report);
        }
        existence_checker.check_installed(doc, &device.agent, report);
        if let Some(metadata) = catalogue.metadata.get(&device.agent) {
            check_device_params(doc, device, metadata, catalogue, report);
            if !catalogue.bundled.contains_key(&device.agent) {
                fencing::check_agent_reads_power_state(doc, device, metadata, report);
            }
        }
    }
}

fn needs_installed_agent(doc: &ManifestDoc, resource: &RawResource, topology: &ResourceTopology) -> bool {
    if resource.agent != ADDRESS_AGENT {
        return resource.agent != EXTERNAL_AGENT;
    }
    let is_basic = resource.params.iter().flatten().all(|(name, _)| BASIC_PARAMS.contains(&name.as_str()))
        && resource.secrets.is_none()
        && topology.enclosing_clone(&doc.name).is_none();
    !is_basic && !resource.is_stateless()
}

/// No catalogue lists the agents of the provider `hafen`.
fn check_typo_of_external_agent(
    doc: &ManifestDoc,
    agent: &str,
    catalogue: &AgentCatalogue,
    report: &mut FindingReport,
) {
    let Some(name) = agent.strip_prefix("ocf:hafen:") else { return };
    if agent != EXTERNAL_AGENT
        && !catalogue.installed.contains(agent)
        && suggest::closest_match(name, ["External"]).is_some()
    {
        let help = format!("did you mean `{EXTERNAL_AGENT}`?");
        report.add(
            Code::UnknownAgent,
            doc.file,
            doc.span(&["agent"]),
            format!("there is no agent `{agent}`"),
            Some(help),
        );
    }
}

fn report_unsupported_agent(doc: &ManifestDoc, agent: &str, report: &mut FindingReport) {
    let message = format!("the agent `{agent}` is supported only in plans; a cluster cannot run it");
    let help = "write an `ocf:` or `systemd:` agent, or a fence agent".to_owned();
    report.add(Code::UnsupportedAgentClass, doc.file, doc.span(&["agent"]), message, Some(help));
}

/// The common prefix of related agents: `ocf:heartbeat:` or `fence_`.
pub fn agent_name_prefix(agent: &str) -> Option<&str> {
    if agent.starts_with("fence_") {
        return Some("fence_");
    }
    let provider_len = agent.strip_prefix("ocf:")?.find(':')?;
    agent.get(.."ocf:".len() + provider_len + 1)
}

/// Groups the known agents by their name prefix, such as `ocf:heartbeat:`. The listed names have that prefix removed.
fn agents_by_name_prefix(catalogue: &AgentCatalogue) -> BTreeMap<&str, Vec<&str>> {
    let mut agents_by_prefix: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for agent in catalogue.installed.iter().chain(catalogue.bundled.keys()) {
        if let Some(name_prefix) = agent_name_prefix(agent) {
            agents_by_prefix.entry(name_prefix).or_default().push(&agent[name_prefix.len()..]);
        }
    }
    agents_by_prefix
}

struct AgentExistenceChecker<'a> {
    catalogue: &'a AgentCatalogue,
    agents_by_prefix: BTreeMap<&'a str, Vec<&'a str>>,
    /// A cache of "did you mean" suggestions, by unknown agent name. Computing one compares the name with all known
    /// agents.
    suggestions: BTreeMap<String, Option<String>>,
}

impl AgentExistenceChecker<'_> {
    fn check_installed(&mut self, doc: &ManifestDoc, agent: &str, report: &mut FindingReport) {
        let Some(name_prefix) = agent_name_prefix(agent) else { return };
        let Some(agents_with_prefix) = self.agents_by_prefix.get(name_prefix) else { return };
        let catalogue = self.catalogue;
        if catalogue.installed.contains(agent)
            || catalogue.metadata.contains_key(agent)
            || catalogue.bundled.contains_key(agent)
        {
            return;
        }
        if let Some(package) = known_agents::separate_package(agent) {
            let (message, help) = (
                format!("the agent `{agent}` is not installed on this machine"),
                format!("install {package} on the nodes"),
            );
            return report.add(Code::AgentNotInDebianPackages, doc.file, doc.span(&["agent"]), message, Some(help));
        }
        let is_prefix_installed = catalogue.installed.iter().any(|other| other.starts_with(name_prefix));
        let name = &agent[name_prefix.len()..];
        let suggestion = self.suggestions.entry(agent.to_owned()).or_insert_with(|| {
            suggest::closest_match(name, agents_with_prefix.iter().copied())
                .map(|nearest| format!("did you mean `{name_prefix}{nearest}`?"))
        });
        let missing_package = if is_prefix_installed {
            None
        } else {
            catalogue.bundled.iter().find(|(other, _)| other.starts_with(name_prefix)).map(|(_, package)| package)
        };
        let (code, message) = match missing_package {
            // The built-in agent snapshot covers one version of the package, and other versions may have more agents.
            // So this is only a warning, unless the name looks like a typo.
            Some(package) if suggestion.is_none() => {
                (Code::AgentNotInDebianPackages, format!("the agent `{agent}` is not part of {package}"))
            }
            Some(package) => (Code::UnknownAgent, format!("there is no agent `{agent}` in {package}")),
            // Fence agents come in many packages, so one that is missing here may still be installed on the nodes. That
            // is only a warning, unless the name looks like a typo.
            None if name_prefix == "fence_" && suggestion.is_none() => {
                (Code::UnknownFenceAgent, format!("the fence agent `{agent}` is not installed on this machine"))
            }
            None => (Code::UnknownAgent, format!("the agent `{agent}` is not installed on this machine")),
        };
        report.add(code, doc.file, doc.span(&["agent"]), message, suggestion.clone());
    }
}

/// The operations that hafen runs for a resource, each with its name in the agent's metadata.
fn operations_in_use(is_promotable: bool, is_migratable: bool) -> Vec<(OpName, &'static str)> {
    let mut operations = vec![(OpName::Start, "start"), (OpName::Stop, "stop"), (OpName::Monitor, "monitor")];
    if is_promotable {
        operations.extend([(OpName::Promote, "promote"), (OpName::Demote, "demote")]);
    }
    if is_migratable {
        operations.extend([(OpName::MigrateTo, "migrate_to"), (OpName::MigrateFrom, "migrate_from")]);
    }
    operations
}

/// Reports timeouts, written or default, that are shorter than the agent's metadata suggests.
fn check_suggested_timeouts(
    doc: &ManifestDoc,
    resource: &RawResource,
    settings: &InheritedSettingsChain<'_>,
    operations: &[(OpName, &str)],
    metadata: &AgentMetadata,
    report: &mut FindingReport,
) {
    let mut suggested_timeouts = Vec::new();
    for &(name, action) in operations {
        let operation_key = name.to_string();
        let Some(suggested_timeout) = metadata.actions.get(action).and_then(|action| action.timeout) else { continue };
        let configured_timeout = settings.operation(name).and_then(|operation| operation.timeout).map(|time| time.0);
        match configured_timeout {
            None if suggested_timeout > OperationSettings::DEFAULT_TIMEOUT => {
                suggested_timeouts.push(format!("{name}: {{ timeout: {} }}", duration::format(suggested_timeout)));
            }
            Some(configured_timeout) if configured_timeout < suggested_timeout => {
                let suggested_timeout = duration::format(suggested_timeout);
                let message = format!(
                    "`{}` recommends a timeout of {suggested_timeout} for `{name}`, not {}",
                    resource.agent,
                    duration::format(configured_timeout)
                );
                let help = match name {
                    OpName::Stop => {
                        format!("write `timeout: {suggested_timeout}`; if a stop times out, the node is fenced")
                    }
                    _ => format!(
                        "write `timeout: {suggested_timeout}`, or suppress this finding if you have measured the time"
                    ),
                };
                let span = doc.span(&["operations", &operation_key, "timeout"]);
                report.add(Code::ShortExplicitTimeout, doc.file, span, message, Some(help));
            }
            None | Some(_) => {}
        }
    }
    if !suggested_timeouts.is_empty() {
        let message = format!("`{}` recommends longer timeouts than the default of 20s", resource.agent);
        let help = format!("write `operations: {{ {} }}`", suggested_timeouts.join(", "));
        report.add(Code::ShortDefaultTimeout, doc.file, doc.span(&["agent"]), message, Some(help));
    }
}

/// Warns if the resource is `migratable` but its agent cannot migrate.
fn check_agent_can_migrate(doc: &ManifestDoc, agent: &str, metadata: &AgentMetadata, report: &mut FindingReport) {
    let missing_actions: Vec<&str> =
        ["migrate_to", "migrate_from"].into_iter().filter(|action| !metadata.actions.contains_key(*action)).collect();
    if !missing_actions.is_empty() {
        let message = format!(
            "`{agent}` has no action `{}`, so every live migration would fail",
            missing_actions.join("` and no `")
        );
        let help = "remove `migratable`; the resource then moves by a stop and a start".to_owned();
        report.add(Code::NotMigratable, doc.file, doc.span(&["migratable"]), message, Some(help));
    }
}
