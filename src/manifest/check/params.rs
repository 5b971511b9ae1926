//! Checks that agents have the given parameters and understand the values.
//!
//! Input → output: one document and the metadata of its agent → findings. An agent whose metadata lists no parameters
//! is not judged.
//!
//! Deliberately absent: whether a value works. Only the agent itself can check that (`validate-all`), where it is
//! installed.

use crate::document::Doc;
use crate::findings::Code;
use crate::findings::FindingReport;
use crate::schema::raw::{RawFencingDevice, RawResource};
use hafen_model::text::suggest;
use hafen_model::{AgentCatalogue, AgentMetadata, CHECK_LEVEL_VARIABLE, ParameterKind, ParameterMeta};
use std::collections::BTreeMap;

/// Parameters that every OCF shell agent accepts, because the shared library reads them.
const TRACING_PARAMS: [&str; 3] = ["trace_ra", "trace_file", "trace_dir"];
/// Parameters of fence agents that hafen sets itself when it runs them.
const PARAMS_SET_BY_HAFEN: [&str; 4] = ["action", "plug", "port", "nodename"];
/// Parameters of fence agents, each with an older name that the agents still accept.
const DEPRECATED_NAMES: [(&str, &str); 7] = [
    ("ip", "ipaddr"),
    ("username", "login"),
    ("password", "passwd"),
    ("password_script", "passwd_script"),
    ("ssh", "secure"),
    ("plug", "port"),
    ("ipport", "udpport"),
];

/// The parameters of one resource or device, with the agent's metadata.
struct AgentParamChecker<'a> {
    doc: &'a Doc,
    agent: &'a str,
    metadata: &'a AgentMetadata,
    /// The snapshot's package that the metadata comes from. None: the metadata comes from the installed agent.
    package: Option<&'a String>,
}

impl AgentParamChecker<'_> {
    fn describe_agent(&self) -> String {
        match self.package {
            Some(package) => format!("`{}` ({package})", self.agent),
            None => format!("`{}`", self.agent),
        }
    }

    fn report_unknown(&self, section: &str, key: &str, report: &mut FindingReport) {
        let names: Vec<&str> = self.metadata.parameters.keys().map(String::as_str).collect();
        let help = match suggest::closest_match(key, names.iter().copied()) {
            _ if key == CHECK_LEVEL_VARIABLE => DEPTH_HELP.to_owned(),
            Some(nearest) => format!("did you mean `{nearest}`?"),
            None if self.doc.root.get_path(&["spec", "files"]).is_some() => {
                format!(
                    "if only a template reads it, move both into a Files document with `resource: {}`",
                    self.doc.name
                )
            }
            None if names.len() <= MAX_LISTED_PARAMS => format!("its parameters are {}", names.join(", ")),
            None => "remove it; agents ignore what they do not know".to_owned(),
        };
        let message = format!("{} has no parameter `{key}`", self.describe_agent());
        report.add(Code::UnknownParameter, self.doc.file, self.doc.key_span(&[section, key]), message, Some(help));
    }

    fn report_missing(&self, key: &str, meta: &ParameterMeta, report: &mut FindingReport) {
        let description = if meta.shortdesc.is_empty() { String::new() } else { format!(": {}", meta.shortdesc) };
        let message = format!("{} needs the parameter `{key}`{description}", self.describe_agent());
        let help = format!("add it, as in `params: {{ {key}: … }}`");
        report.add(Code::MissingParameter, self.doc.file, self.doc.span(&["agent"]), message, Some(help));
    }

    /// Whether the agent would understand the value.
    fn check_value(&self, key: &str, value: &str, meta: &ParameterMeta, report: &mut FindingReport) {
        if meta.kind.accepts(value) {
            return;
        }
        let (expected, help) = match &meta.kind {
            ParameterKind::Text => return,
            ParameterKind::Integer => ("a whole number", "write digits, such as `\"5\"`".to_owned()),
            ParameterKind::Boolean => ("yes or no", "write `\"true\"` or `\"false\"`".to_owned()),
            ParameterKind::Seconds => ("a number of seconds", "write digits, such as `\"20\"`".to_owned()),
            ParameterKind::Choice(choices) => {
                let help = match suggest::closest_match(value, choices.iter().map(String::as_str)) {
                    Some(nearest) => format!("did you mean `{nearest}`?"),
                    None => format!("one of {}", choices.join(", ")),
                };
                ("one of its words", help)
            }
        };
        let message = format!("`{key}` of {} takes {expected}, not `{value}`", self.describe_agent());
        report.add(Code::WrongParameter, self.doc.file, self.doc.span(&["params", key]), message, Some(help));
    }
}

const DEPTH_HELP: &str = "write it as `depth` of `monitor`, or of a second monitor: \
                          `operations: { monitorDeep: { interval: 5m, depth: 20 } }`";

/// Reports the depth of monitors among the parameters of an agent that may have any parameter.
pub fn check_depth_param(doc: &Doc, resource: &RawResource, report: &mut FindingReport) {
    if resource.params.as_ref().is_some_and(|params| params.contains_key(CHECK_LEVEL_VARIABLE)) {
        let message = format!("`{CHECK_LEVEL_VARIABLE}` is not a parameter, so it has no effect here");
        let span = doc.key_span(&["params", CHECK_LEVEL_VARIABLE]);
        report.add(Code::NoEffect, doc.file, span, message, Some(DEPTH_HELP.to_owned()));
    }
}

/// The most parameter names to list in a message when no name is similar.
const MAX_LISTED_PARAMS: usize = 12;

pub fn check_resource_params(
    doc: &Doc,
    resource: &RawResource,
    metadata: &AgentMetadata,
    catalogue: &AgentCatalogue,
    report: &mut FindingReport,
) {
    if metadata.parameters.is_empty() {
        check_depth_param(doc, resource, report);
        return;
    }
    let agent = resource.agent.as_str();
    let checker = AgentParamChecker { doc, agent, metadata, package: catalogue.bundled.get(agent) };
    for (key, value) in resource.params.iter().flatten() {
        match metadata.parameters.get(key) {
            Some(meta) => checker.check_value(key, &value.0, meta, report),
            None if TRACING_PARAMS.contains(&key.as_str()) => {}
            None => checker.report_unknown("params", key, report),
        }
    }
    for key in resource.secrets.iter().flat_map(BTreeMap::keys).filter(|key| !metadata.parameters.contains_key(*key)) {
        checker.report_unknown("secrets", key, report);
    }
    let is_set = |name: &str| {
        resource.params.as_ref().is_some_and(|params| params.contains_key(name))
            || resource.secrets.as_ref().is_some_and(|secrets| secrets.contains_key(name))
    };
    for (key, meta) in &metadata.parameters {
        if meta.must_be_set() && !is_set(key) {
            checker.report_missing(key, meta, report);
        }
    }
}

pub fn check_device_params(
    doc: &Doc,
    device: &RawFencingDevice,
    metadata: &AgentMetadata,
    catalogue: &AgentCatalogue,
    report: &mut FindingReport,
) {
    if metadata.parameters.is_empty() {
        return;
    }
    let agent = device.agent.as_str();
    let checker = AgentParamChecker { doc, agent, metadata, package: catalogue.bundled.get(agent) };
    for (key, value) in device.params.iter().flatten() {
        match metadata.parameters.get(key) {
            Some(meta) => checker.check_value(key, &value.0, meta, report),
            None => checker.report_unknown("params", key, report),
        }
    }
    for key in device.secrets.iter().flat_map(BTreeMap::keys).filter(|key| !metadata.parameters.contains_key(*key)) {
        checker.report_unknown("secrets", key, report);
    }
    let is_set = |name: &str| {
        device.params.as_ref().is_some_and(|params| params.contains_key(name))
            || device.secrets.as_ref().is_some_and(|secrets| secrets.contains_key(name))
    };
    let is_deprecated = |name: &str| DEPRECATED_NAMES.iter().any(|(_, old)| *old == name);
    let has_deprecated_alias = |name: &str| DEPRECATED_NAMES.iter().any(|(new, old)| *new == name && is_set(old));
    for (key, meta) in &metadata.parameters {
        let is_required = meta.must_be_set() && !PARAMS_SET_BY_HAFEN.contains(&key.as_str()) && !is_deprecated(key);
        if is_required && !is_set(key) && !has_deprecated_alias(key) {
            checker.report_missing(key, meta, report);
        }
    }
}
