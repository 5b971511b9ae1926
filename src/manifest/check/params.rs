//! Checks that agents have the given parameters and understand the values.
//!
//! The parameters of each document are compared with the metadata of its agent. If that metadata lists no parameters,
//! the document is not checked.
//!
//! Deliberately absent: whether a value works. Only the agent itself can check that (`validate-all`), where it is
//! installed.

use crate::document::ManifestDoc;
use crate::findings::{Code, FindingReport, did_you_mean};
use crate::schema::raw::{RawFencingDevice, RawResource, RawSecret, RawString, has_key};
use crate::yaml::scalar::ResolvedScalar;
use crate::yaml::tree::{YamlEntry, YamlValue};
use hafen_model::{AgentCatalogue, AgentMetadata, CHECK_LEVEL_VARIABLE, ParameterKind, ParameterMeta};
use std::collections::BTreeMap;

/// Parameters that every OCF shell agent accepts, because the agents' common shell library (`ocf-shellfuncs`) reads
/// them.
const OCF_TRACING_PARAMS: [&str; 3] = ["trace_ra", "trace_file", "trace_dir"];
/// Values that an agent documents and accepts, although the metadata of some versions has another type.
const UNDECLARED_VALUES: [(&str, &str, &str); 1] = [("ocf:heartbeat:Filesystem", "force_unmount", "safe")];
/// Parameters of fence agents that hafen sets itself when it runs them.
const PARAMS_SET_BY_HAFEN: [&str; 4] = ["action", "plug", "port", "nodename"];
/// Parameters of fence agents, each with an older name that the agents still accept.
const DEPRECATED_FENCE_PARAM_NAMES: [(&str, &str); 7] = [
    ("ip", "ipaddr"),
    ("username", "login"),
    ("password", "passwd"),
    ("password_script", "passwd_script"),
    ("ssh", "secure"),
    ("plug", "port"),
    ("ipport", "udpport"),
];

/// Checks the parameters of one resource or fencing device against the metadata of its agent.
struct AgentParamChecker<'a> {
    doc: &'a ManifestDoc,
    agent: &'a str,
    metadata: &'a AgentMetadata,
    /// The Debian package whose metadata was taken from hafen's built-in snapshot. `None` if the metadata comes from an
    /// installed agent.
    package: Option<&'a String>,
    params: &'a Option<BTreeMap<String, RawString>>,
    secrets: &'a Option<BTreeMap<String, RawSecret>>,
}

impl AgentParamChecker<'_> {
    /// Checks the names and values of all parameters, and the names of all secrets. `implicit_params` are allowed
    /// although the metadata does not list them.
    fn check_configured_params(&self, implicit_params: &[&str], report: &mut FindingReport) {
        for (key, value) in self.params.iter().flatten() {
            match self.metadata.parameters.get(key) {
                Some(meta) => self.check_param_value(key, &value.0, meta, report),
                None if implicit_params.contains(&key.as_str()) => {}
                None => self.report_unknown_param("params", key, report),
            }
        }
        for key in self.secrets.iter().flat_map(BTreeMap::keys) {
            if !self.metadata.parameters.contains_key(key) {
                self.report_unknown_param("secrets", key, report);
            }
        }
    }

    fn is_set(&self, name: &str) -> bool {
        self.doc.root.get_path(&["spec", "params", name]).is_some() || has_key(self.secrets, name)
    }

    fn describe_agent(&self) -> String {
        match self.package {
            Some(package) => format!("`{}` ({package})", self.agent),
            None => format!("`{}`", self.agent),
        }
    }

    fn report_unknown_param(&self, section: &str, key: &str, report: &mut FindingReport) {
        let names: Vec<&str> = self.metadata.parameters.keys().map(String::as_str).collect();
        let help = if key == CHECK_LEVEL_VARIABLE {
            MONITOR_DEPTH_HELP.to_owned()
        } else if let Some(suggestion) = did_you_mean(key, names.iter().copied()) {
            suggestion
        } else if self.doc.root.get_path(&["spec", "files"]).is_some() {
            format!(
                "if only a template uses it, move the parameter and the template to a Files document with \
                 `resource: {}`",
                self.doc.name
            )
        } else if names.len() <= MAX_LISTED_PARAMS {
            format!("its parameters are {}", names.join(", "))
        } else {
            "remove it; agents ignore unknown parameters".to_owned()
        };
        let message = format!("{} has no parameter `{key}`", self.describe_agent());
        report.add(Code::UnknownParameter, self.doc.file, self.doc.key_span(&[section, key]), message, Some(help));
    }

    fn report_missing_required_param(&self, key: &str, meta: &ParameterMeta, report: &mut FindingReport) {
        let description = if meta.shortdesc.is_empty() { String::new() } else { format!(": {}", meta.shortdesc) };
        let message = format!("{} needs the parameter `{key}`{description}", self.describe_agent());
        let help = format!("add it, as in `params: {{ {key}: … }}`");
        report.add(Code::MissingParameter, self.doc.file, self.doc.span(&["agent"]), message, Some(help));
    }

    /// Reports a value that the agent would not understand.
    fn check_param_value(&self, key: &str, value: &str, meta: &ParameterMeta, report: &mut FindingReport) {
        if meta.kind.accepts(value) || UNDECLARED_VALUES.contains(&(self.agent, key, value)) {
            return;
        }
        let (expected, help) = match &meta.kind {
            ParameterKind::Text => return,
            ParameterKind::Integer => ("a whole number", "write digits, such as `\"5\"`".to_owned()),
            ParameterKind::Boolean => ("yes or no", "write `\"true\"` or `\"false\"`".to_owned()),
            ParameterKind::Seconds => ("a number of seconds", "write digits, such as `\"20\"`".to_owned()),
            ParameterKind::Choice(choices) => {
                let help = did_you_mean(value, choices.iter().map(String::as_str))
                    .unwrap_or_else(|| format!("one of {}", choices.join(", ")));
                ("one of its listed values", help)
            }
        };
        let message = format!("`{key}` of {} takes {expected}, not `{value}`", self.describe_agent());
        report.add(Code::WrongParameterValue, self.doc.file, self.doc.span(&["params", key]), message, Some(help));
    }
}

const MONITOR_DEPTH_HELP: &str = "set it as `depth` of `monitor`, or of a second monitor: `operations: { \
    monitorDeep: { interval: 5m, depth: 20 } }`";

/// Warns if `params` contains `OCF_CHECK_LEVEL`, which belongs in the monitor's `depth`. This is for agents whose
/// parameters are unknown; for other agents `OCF_CHECK_LEVEL` is reported as an unknown parameter.
pub fn warn_about_check_level_param(doc: &ManifestDoc, resource: &RawResource, report: &mut FindingReport) {
    if has_key(&resource.params, CHECK_LEVEL_VARIABLE) {
        let message = format!("`{CHECK_LEVEL_VARIABLE}` is not a parameter, so it has no effect here");
        let span = doc.key_span(&["params", CHECK_LEVEL_VARIABLE]);
        report.add(Code::NoEffect, doc.file, span, message, Some(MONITOR_DEPTH_HELP.to_owned()));
    }
}

/// Reports the parameters that cannot be passed to an agent as a string.
pub fn check_params_are_scalars(doc: &ManifestDoc, resource: &RawResource, report: &mut FindingReport) {
    if resource.is_systemd_unit() {
        return;
    }
    for YamlEntry { key, value, .. } in doc.root.entries_at(&["spec", "params"]) {
        let name = &key.text;
        let written_type = match &value.value {
            YamlValue::Scalar(scalar) if scalar.resolve() == ResolvedScalar::Null => {
                let help = "give it a value, or remove the line".to_owned();
                report.add(Code::NoValue, doc.file, value.span, format!("`{name}` has no value"), Some(help));
                continue;
            }
            YamlValue::Scalar(_) => continue,
            YamlValue::List(_) => "a list",
            YamlValue::Map(_) => "a map",
        };
        let mut help = "write it as one string, in the form that the agent expects".to_owned();
        if resource.files.is_some() {
            help +=
                &format!("; if only a template uses it, move both to a Files document with `resource: {}`", doc.name);
        }
        let message = format!("`{name}` must be a string, not {written_type}");
        report.add(Code::NotAString, doc.file, value.short_span(), message, Some(help));
    }
}

/// The maximum number of parameter names to list in a message when no name is similar.
const MAX_LISTED_PARAMS: usize = 12;

pub fn check_resource_params(
    doc: &ManifestDoc,
    resource: &RawResource,
    metadata: &AgentMetadata,
    catalogue: &AgentCatalogue,
    report: &mut FindingReport,
) {
    if metadata.parameters.is_empty() {
        warn_about_check_level_param(doc, resource, report);
        return;
    }
    let agent = resource.agent.as_str();
    let package = catalogue.bundled.get(agent);
    let checker =
        AgentParamChecker { doc, agent, metadata, package, params: &resource.params, secrets: &resource.secrets };
    checker.check_configured_params(&OCF_TRACING_PARAMS, report);
    for (key, meta) in &metadata.parameters {
        if meta.must_be_set() && !checker.is_set(key) {
            checker.report_missing_required_param(key, meta, report);
        }
    }
}

pub fn check_device_params(
    doc: &ManifestDoc,
    device: &RawFencingDevice,
    metadata: &AgentMetadata,
    catalogue: &AgentCatalogue,
    report: &mut FindingReport,
) {
    if metadata.parameters.is_empty() {
        return;
    }
    let agent = device.agent.as_str();
    let package = catalogue.bundled.get(agent);
    let checker = AgentParamChecker { doc, agent, metadata, package, params: &device.params, secrets: &device.secrets };
    checker.check_configured_params(&[], report);
    for (key, meta) in &metadata.parameters {
        let is_deprecated = DEPRECATED_FENCE_PARAM_NAMES.iter().any(|(_, old)| old == key);
        let is_required = meta.must_be_set() && !PARAMS_SET_BY_HAFEN.contains(&key.as_str()) && !is_deprecated;
        let is_set_under_old_name =
            DEPRECATED_FENCE_PARAM_NAMES.iter().any(|(new, old)| new == key && checker.is_set(old));
        if is_required && !checker.is_set(key) && !is_set_under_old_name {
            checker.report_missing_required_param(key, meta, report);
        }
    }
}
