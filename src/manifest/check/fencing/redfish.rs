//! Checks the settings of a FencingDevice with the agent `redfish`.
//!
//! This agent is built into hafen and has no metadata, so the general parameter check in `check::agents` cannot cover
//! it.

use crate::document::ManifestDoc;
use crate::findings::{Code, FindingReport, did_you_mean};
use crate::schema::raw::{RawFencingDevice, has_key};
use std::collections::BTreeMap;

const REDFISH_AGENT: &str = "redfish";
const REDFISH_PARAMS: [&str; 8] = ["ip", "ipport", "url", "system", "username", "password", "ca", "insecure"];

pub fn check(doc: &ManifestDoc, raw: &RawFencingDevice, report: &mut FindingReport) {
    if raw.agent != REDFISH_AGENT {
        return;
    }
    check_unknown_params(doc, raw, report);
    check_address(doc, raw, report);
    check_tls_settings(doc, raw, report);
    for name in ["username", "password"] {
        if !has_param_or_secret(raw, name) {
            report_missing_param(doc, &format!("`{name}`"), missing_param_help(name, doc), report);
        }
    }
}

fn param<'a>(raw: &'a RawFencingDevice, name: &str) -> Option<&'a str> {
    raw.params.as_ref()?.get(name).map(|value| value.0.as_str())
}

fn has_param_or_secret(raw: &RawFencingDevice, name: &str) -> bool {
    has_key(&raw.params, name) || has_key(&raw.secrets, name)
}

fn missing_param_help(name: &str, doc: &ManifestDoc) -> String {
    match name {
        "password" => format!("write `secrets: {{ password: {{ file: /etc/hafen/secrets/{} }} }}`", doc.name),
        name => format!("add it to `params`, as in `{name}: admin`"),
    }
}

fn report_missing_param(doc: &ManifestDoc, parameter: &str, help: String, report: &mut FindingReport) {
    let message = format!("`{REDFISH_AGENT}` needs the parameter {parameter}");
    report.add(Code::MissingParameter, doc.file, doc.span(&["agent"]), message, Some(help));
}

fn check_unknown_params(doc: &ManifestDoc, raw: &RawFencingDevice, report: &mut FindingReport) {
    let params = raw.params.iter().flat_map(BTreeMap::keys).map(|key| ("params", key));
    let secrets = raw.secrets.iter().flat_map(BTreeMap::keys).map(|key| ("secrets", key));
    for (section, key) in params.chain(secrets).filter(|(_, key)| !REDFISH_PARAMS.contains(&key.as_str())) {
        let message = format!("`{REDFISH_AGENT}` has no parameter `{key}`");
        let help = did_you_mean(key, REDFISH_PARAMS)
            .unwrap_or_else(|| format!("its parameters are {}", REDFISH_PARAMS.join(", ")));
        report.add(Code::UnknownParameter, doc.file, doc.key_span(&[section, key]), message, Some(help));
    }
}

fn check_address(doc: &ManifestDoc, raw: &RawFencingDevice, report: &mut FindingReport) {
    match (param(raw, "ip"), param(raw, "url")) {
        (None, None) if !has_param_or_secret(raw, "ip") && !has_param_or_secret(raw, "url") => {
            report_missing_param(
                doc,
                "`ip` or `url`",
                "write the address of the BMC: `ip: 192.0.2.101`".into(),
                report,
            );
        }
        (Some(_), Some(_)) => {
            let help = "keep `ip`, or `url` for another port or scheme".to_owned();
            let span = doc.key_span(&["params", "url"]);
            report.add(
                Code::ContradictingFields,
                doc.file,
                span,
                "`ip` and `url` both set the address of the BMC",
                Some(help),
            );
        }
        (_, Some(url)) if !url.starts_with("https://") && !url.starts_with("http://") => {
            let message = format!("`{url}` is not a valid BMC address");
            let help = "write `https://HOST` or `https://HOST:PORT`".to_owned();
            report.add(Code::UnknownValue, doc.file, doc.span(&["params", "url"]), message, Some(help));
        }
        (_, Some(url)) if url.starts_with("http://") => {
            let message =
                "without TLS, an attacker on the network can read the password and falsely report the node as off";
            let help = "write `https://`".to_owned();
            report.add(Code::UnverifiedBmc, doc.file, doc.span(&["params", "url"]), message, Some(help));
        }
        (Some(_) | None, _) => {}
    }
    if param(raw, "ipport").is_some_and(|port| port.parse::<u16>().is_err()) {
        report.add(
            Code::UnknownValue,
            doc.file,
            doc.span(&["params", "ipport"]),
            "`ipport` is not a port number",
            None,
        );
    }
}

fn check_tls_settings(doc: &ManifestDoc, raw: &RawFencingDevice, report: &mut FindingReport) {
    let Some(insecure_value) = param(raw, "insecure") else { return };
    let span = doc.span(&["params", "insecure"]);
    match insecure_value {
        "false" => {}
        "true" if has_param_or_secret(raw, "ca") => {
            let help = "keep `ca`".to_owned();
            report.add(Code::ContradictingFields, doc.file, span, "`ca` has no effect with `insecure`", Some(help));
        }
        "true" => {
            let message = "the BMC's certificate is not verified, so an attacker on the network can falsely report \
                the node as off";
            let help = "copy the certificate to the nodes and set its path: `ca: /etc/hafen/bmc.pem`".to_owned();
            report.add(Code::UnverifiedBmc, doc.file, span, message, Some(help));
        }
        other => {
            let message = format!("`{other}` is neither true nor false");
            report.add(Code::UnknownValue, doc.file, span, message, Some("write `insecure: \"false\"`".into()));
        }
    }
}
