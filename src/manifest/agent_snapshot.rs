//! Metadata of the agents in Debian's packages, for machines that do not have these agents.
//!
//! The file `agents.txt` is a snapshot of that metadata, which `make agents` generates from installed packages. This
//! module uses it to add the agents that an [`AgentCatalogue`] lacks. Each agent has one line with its package and
//! suggested timeouts, followed by one line for each parameter. [`format_snapshot`] writes this format.
//!
//! Invariants: metadata of installed agents takes precedence over the snapshot. If an OCF provider has no installed
//! agents and none in the snapshot, its agents are not checked.
//!
//! The snapshot leaves out descriptions of optional parameters, default values, and whether an agent can reload. A
//! running cluster takes such facts only from the agents that are installed on its nodes.

use crate::check::agents::agent_name_prefix;
use hafen_model::{ActionMeta, AgentCatalogue, AgentMetadata, ParameterKind, ParameterMeta, duration};
use std::collections::{BTreeMap, BTreeSet};

const BUNDLED_AGENT_METADATA: &str = include_str!("agents.txt");
/// The same for Debian 13. CI does not know the version of the nodes, so it accepts what either version accepts.
const NEWER_AGENT_METADATA: &str = include_str!("agents-newer.txt");

/// Completes a catalogue with agents from the snapshot of Debian's packages that is compiled into hafen. For a provider
/// with no agent installed on this machine, it adds the names of all agents. For the agents in `names` that are not
/// installed, it also adds the metadata.
pub fn complete(mut catalogue: AgentCatalogue, names: &BTreeSet<String>) -> AgentCatalogue {
    let installed_name_prefixes: BTreeSet<String> =
        catalogue.installed.iter().filter_map(|name| agent_name_prefix(name)).map(str::to_owned).collect();
    let mut newer_agents: BTreeMap<&str, BundledAgent<'_>> =
        parse_bundled_agents(NEWER_AGENT_METADATA).map(|agent| (agent.name, agent)).collect();
    let mut agents: Vec<_> =
        parse_bundled_agents(BUNDLED_AGENT_METADATA).map(|agent| (newer_agents.remove(agent.name), agent)).collect();
    agents.extend(newer_agents.into_values().map(|agent| (None, agent)));
    for (newer_agent, agent) in agents {
        let is_installed = catalogue.installed.contains(agent.name) || catalogue.metadata.contains_key(agent.name);
        let is_referenced = names.contains(agent.name);
        let is_prefix_installed =
            agent_name_prefix(agent.name).is_some_and(|prefix| installed_name_prefixes.contains(prefix));
        if is_installed || (is_prefix_installed && !is_referenced) {
            continue;
        }
        catalogue.bundled.insert(agent.name.to_owned(), agent.package.to_owned());
        if is_referenced {
            let mut metadata = agent.to_metadata();
            if let Some(newer_agent) = newer_agent {
                accept_newer_parameters(&mut metadata, newer_agent.to_metadata());
            }
            catalogue.metadata.insert(agent.name.to_owned(), metadata);
        }
    }
    catalogue
}

fn accept_newer_parameters(metadata: &mut AgentMetadata, mut newer: AgentMetadata) {
    for (name, parameter) in &mut metadata.parameters {
        let newer_parameter = newer.parameters.remove(name);
        parameter.required &= newer_parameter.as_ref().is_some_and(|newer| newer.required);
        if newer_parameter.is_some_and(|newer| newer.kind != parameter.kind) {
            parameter.kind = ParameterKind::Text;
        }
    }
    for (name, parameter) in newer.parameters {
        metadata.parameters.insert(name, ParameterMeta { required: false, unique: false, ..parameter });
    }
}

/// The Debian packages from which the built-in agent metadata was taken, as `PACKAGE VERSION`.
pub fn packages() -> BTreeSet<&'static str> {
    parse_bundled_agents(BUNDLED_AGENT_METADATA).map(|agent| agent.package).collect()
}

/// Formats agent metadata in the format of `agents.txt`. `agents` maps each agent's name to its package (with the
/// version) and its metadata.
pub fn format_snapshot(agents: &BTreeMap<String, (String, AgentMetadata)>) -> String {
    let mut text = String::from(
        "# What agents say of themselves, from the packages named here. Generated: `make agents`.\n\
         # AGENT; PACKAGE VERSION; ACTION=TIME-OUT …\n\
         #  PARAMETER FLAGS KIND DESCRIPTION: `!` must be given, `u` is unique; i integer, b boolean, s seconds, a|b one of\n",
    );
    for (name, (package, metadata)) in agents {
        let mut timeouts = Vec::new();
        for (action, meta) in &metadata.actions {
            if RECORDED_AGENT_ACTIONS.contains(&action.as_str())
                && let Some(timeout) = meta.timeout
            {
                timeouts.push(format!("{action}={}", duration::format(timeout)));
            }
        }
        text += &format!("{name}; {package}{}{}\n", if timeouts.is_empty() { "" } else { "; " }, timeouts.join(" "));
        for (name, meta) in &metadata.parameters {
            let flags = [(meta.must_be_set(), '!'), (meta.unique, 'u')];
            let flags: String = flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| *flag).collect();
            let kind = match &meta.kind {
                ParameterKind::Text => "-".to_owned(),
                ParameterKind::Integer => "i".to_owned(),
                ParameterKind::Boolean => "b".to_owned(),
                ParameterKind::Seconds => "s".to_owned(),
                ParameterKind::Choice(choices) => choices.join("|").replace(' ', ESCAPED_SPACE) + "|",
            };
            let flags = if flags.is_empty() { "-" } else { &flags };
            let description = if meta.must_be_set() { meta.shortdesc.as_str() } else { "" };
            text += format!(" {name} {flags} {kind} {description}").trim_end();
            text.push('\n');
        }
    }
    text
}

/// Replaces a space inside a column of `agents.txt`, because spaces separate the columns.
const ESCAPED_SPACE: &str = "%20";

/// The agent actions that `agents.txt` records. The manifest checks need their suggested timeouts, or need to know
/// whether the agent supports them.
const RECORDED_AGENT_ACTIONS: [&str; 7] =
    ["start", "stop", "monitor", "promote", "demote", "migrate_to", "migrate_from"];

/// One agent's entry in `agents.txt`, the built-in snapshot of agent metadata. Timeouts and parameters are still
/// unparsed.
struct BundledAgent<'a> {
    name: &'a str,
    package: &'a str,
    timeouts: &'a str,
    parameters: &'a str,
}

/// Parses text in the format of `agents.txt` into one entry per agent. Malformed lines are skipped; a test checks that
/// `agents.txt` has none.
fn parse_bundled_agents(snapshot: &str) -> impl Iterator<Item = BundledAgent<'_>> {
    let mut unparsed_text = snapshot;
    std::iter::from_fn(move || {
        while !unparsed_text.is_empty() {
            let (line, following_lines) = unparsed_text.split_once('\n').unwrap_or((unparsed_text, ""));
            let mut parameters_len = 0;
            while following_lines[parameters_len..].starts_with(' ') {
                parameters_len += following_lines[parameters_len..]
                    .find('\n')
                    .map_or(following_lines.len() - parameters_len, |end| end + 1);
            }
            let parameters = &following_lines[..parameters_len];
            unparsed_text = &following_lines[parameters_len..];
            if line.starts_with('#') {
                continue;
            }
            let mut parts = line.split("; ");
            if let (Some(name), Some(package)) = (parts.next(), parts.next()) {
                return Some(BundledAgent { name, package, timeouts: parts.next().unwrap_or_default(), parameters });
            }
        }
        None
    })
}

impl BundledAgent<'_> {
    fn to_metadata(&self) -> AgentMetadata {
        AgentMetadata {
            name: self.name.to_owned(),
            actions: self.timeouts.split(' ').filter_map(parse_action).collect(),
            parameters: self.parameters.lines().filter_map(parse_parameter).collect(),
            ..AgentMetadata::default()
        }
    }
}

/// Parses one action of an agent in `agents.txt`, written as `ACTION=TIME-OUT`.
fn parse_action(entry: &str) -> Option<(String, ActionMeta)> {
    let (name, timeout) = entry.split_once('=')?;
    let meta = ActionMeta { timeout: duration::parse(timeout).ok(), interval: None };
    Some((name.to_owned(), meta))
}

/// Parses one parameter line of `agents.txt`, written as `PARAMETER FLAGS KIND DESCRIPTION`.
fn parse_parameter(line: &str) -> Option<(String, ParameterMeta)> {
    let mut columns = line.trim_start().splitn(4, ' ');
    let name = columns.next()?;
    let flags = columns.next()?;
    let kind = match columns.next()? {
        "i" => ParameterKind::Integer,
        "b" => ParameterKind::Boolean,
        "s" => ParameterKind::Seconds,
        choices if choices.contains('|') => {
            let choices = choices.split('|').filter(|choice| !choice.is_empty());
            ParameterKind::Choice(choices.map(|choice| choice.replace(ESCAPED_SPACE, " ")).collect())
        }
        _ => ParameterKind::Text,
    };
    let meta = ParameterMeta {
        required: flags.contains('!'),
        unique: flags.contains('u'),
        kind,
        shortdesc: columns.next().unwrap_or_default().to_owned(),
        ..ParameterMeta::default()
    };
    Some((name.to_owned(), meta))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_snapshot_reads_back_as_it_was_written() {
        let parsed_agents = parse_bundled_agents(BUNDLED_AGENT_METADATA)
            .map(|agent| (agent.name.to_owned(), (agent.package.to_owned(), agent.to_metadata())))
            .collect::<BTreeMap<_, _>>();
        assert!(parsed_agents.len() > 200, "{}", parsed_agents.len());
        let rewritten_snapshot = format_snapshot(&parsed_agents);
        let first_difference = rewritten_snapshot.lines().zip(BUNDLED_AGENT_METADATA.lines()).find(|(a, b)| a != b);
        assert!(
            rewritten_snapshot == BUNDLED_AGENT_METADATA,
            "written again it differs, run `make agents`: {first_difference:?}"
        );
        let (package, ipaddr2_metadata) = &parsed_agents["ocf:heartbeat:IPaddr2"];
        assert!(package.starts_with("resource-agents "));
        assert!(ipaddr2_metadata.parameters["ip"].must_be_set() && ipaddr2_metadata.parameters["ip"].unique);
        assert_eq!(ipaddr2_metadata.parameters["cidr_netmask"].kind, ParameterKind::Text);
        assert_eq!(parsed_agents["fence_ipmilan"].1.parameters["lanplus"].kind, ParameterKind::Boolean);
    }

    #[test]
    fn installed_agents_take_precedence_over_the_snapshot() {
        let names: BTreeSet<String> = ["ocf:heartbeat:IPaddr2", "fence_apc"].map(str::to_owned).into();
        let snapshot_only_catalogue = complete(AgentCatalogue::default(), &names);
        assert!(
            snapshot_only_catalogue.bundled.contains_key("ocf:heartbeat:Filesystem")
                && snapshot_only_catalogue.bundled.contains_key("fence_apc")
        );
        assert_eq!(snapshot_only_catalogue.metadata.keys().collect::<Vec<_>>(), ["fence_apc", "ocf:heartbeat:IPaddr2"]);
        let installed_metadata = AgentMetadata { name: "mine".into(), ..AgentMetadata::default() };
        let catalogue = AgentCatalogue {
            metadata: [("ocf:heartbeat:IPaddr2".to_owned(), installed_metadata)].into(),
            installed: ["ocf:heartbeat:IPaddr2".to_owned()].into(),
            ..AgentCatalogue::default()
        };
        let catalogue = complete(catalogue, &names);
        assert_eq!(catalogue.metadata["ocf:heartbeat:IPaddr2"].name, "mine");
        assert!(
            !catalogue.bundled.contains_key("ocf:heartbeat:Filesystem"),
            "this machine has its own of that provider"
        );
        assert!(catalogue.metadata.contains_key("fence_apc"));
    }

    #[test]
    fn the_snapshot_accepts_what_either_version_accepts() {
        let names = ["ocf:heartbeat:exportfs", "ocf:heartbeat:Filesystem"];
        let catalogue = complete(AgentCatalogue::default(), &names.map(String::from).into());
        let [exportfs, filesystem] = names.map(|name| &catalogue.metadata[name].parameters);
        assert!(!exportfs["fsid"].must_be_set() && exportfs["directory"].must_be_set());
        assert!(filesystem.contains_key("signal_delay") && filesystem["force_unmount"].kind.accepts("safe"));
    }
}
