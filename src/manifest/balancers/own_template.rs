//! Finds the usual mistakes of an existing `haproxy.cfg` that becomes the `template` of a Balancer.
//!
//! The findings are warnings, because only HAProxy knows its conditions and environment variables.

use super::expand::config_file;
use crate::document::ManifestDoc;
use crate::findings::{Code, FindingReport};
use hafen_files::{RenderContext, Renderer, placements_for_test_rendering, secret_placeholders};
use hafen_model::{Balancer, FileSetId, Role, Route, Spec};

/// The settings of `global.cfg.j2` of which HAProxy takes only one value.
const RESERVED_SETTINGS: [&str; 6] = ["user", "uid", "group", "gid", "maxconn", "hard-stop-after"];
/// The sections in which one of the reserved words has another meaning.
const OTHER_SECTIONS: [&str; 8] =
    ["defaults", "frontend", "listen", "backend", "userlist", "program", "log-forward", "fcgi-app"];

pub(super) fn check(doc: &ManifestDoc, balancer: &Balancer, spec: &Spec, report: &mut FindingReport) {
    let Some(config) = rendered_config(spec, &doc.name) else { return };
    let span = doc.span(&["template"]);
    for port in balancer.ports().into_iter().filter(|port| !binds_port(&config, *port)) {
        let message = format!("the template has no `bind` for port {port}, so clients are refused");
        let port = if port == balancer.port { "{{ params.port }}".to_owned() } else { port.to_string() };
        let help = format!("write `bind {{{{ service().address }}}}:{port} transparent` in its frontend");
        report.add(Code::UnsuitableBalancerTemplate, doc.file, span, message, Some(help));
    }
    for name in balancer.routes().into_iter().filter_map(|route| route.name) {
        let proxy = Route::proxy_name(Some(&name));
        if !config.lines().any(|line| line.split_whitespace().nth(1) == Some(&proxy)) {
            let message = format!("the template has no `backend {proxy}`, so the route `{name}` gets no requests");
            let help = "remove `template`, or begin again with a copy of the built-in one".to_owned();
            report.add(Code::UnsuitableBalancerTemplate, doc.file, span, message, Some(help));
        }
    }
    let settings = reserved_settings(&config);
    if !settings.is_empty() {
        let message = format!("the template repeats global settings of hafen: {}", settings.join(", "));
        let help = "remove them from its section `global`".to_owned();
        report.add(Code::UnsuitableBalancerTemplate, doc.file, span, message, Some(help));
    }
}

/// The file of the first node. None if it cannot be rendered, which another check reports.
fn rendered_config(spec: &Spec, balancer: &str) -> Option<String> {
    let id = FileSetId::Resource(balancer.into());
    let file_set = spec.files.sets.get(&id)?;
    let context = RenderContext {
        node: file_set.eligible_nodes.keys().next()?,
        role: Role::Started,
        placements: &placements_for_test_rendering(&spec.files, Default::default()),
        secrets: &secret_placeholders(file_set),
    };
    let mut files = Renderer::new(&spec.files).render(&id, context).ok()?;
    Some(files.remove(&config_file(balancer))?.text)
}

fn binds_port(config: &str, port: u16) -> bool {
    for line in config.lines() {
        let mut words = line.split_whitespace();
        if words.next() == Some("bind")
            && let Some(addresses) = words.next()
            && addresses.trim_matches(['"', '\'']).split(',').any(|address| may_have_port(address, port))
        {
            return true;
        }
    }
    false
}

/// An address ends with a port or a range of ports. Anything else there, such as a variable, may mean any port.
fn may_have_port(address: &str, port: u16) -> bool {
    let Some((_, ports)) = address.rsplit_once(':') else { return address.contains('$') };
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    match (first.parse::<u16>(), last.parse::<u16>()) {
        (Ok(first), Ok(last)) => (first..=last).contains(&port),
        _ => true,
    }
}

fn reserved_settings(config: &str) -> Vec<&str> {
    let mut settings = Vec::new();
    let mut is_in_global = false;
    for keyword in config.lines().filter_map(|line| line.split_whitespace().next()) {
        if keyword == "global" || OTHER_SECTIONS.contains(&keyword) {
            is_in_global = keyword == "global";
        } else if is_in_global && RESERVED_SETTINGS.contains(&keyword) {
            settings.push(keyword);
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_found_in_each_form_of_bind() {
        for addresses in ["*:443 ssl", ":80,:443", ":::443", "ipv4@:400-500", "\":443\"", "\":${PORT}\"", "\"$ALL\""] {
            assert!(binds_port(&format!("listen a\r\n\tbind {addresses}\r\n"), 443), "{addresses}");
        }
        for config in ["", "bind *:6443", "# bind :443", "bind /run/a.sock", "bind :80 # :443", "server a b:443"] {
            assert!(!binds_port(config, 443), "{config}");
        }
    }

    #[test]
    fn settings_are_reserved_only_in_the_global_section() {
        let config = "global\n user haproxy\n #maxconn 9\ndefaults\n maxconn 9\nuserlist a\n user b\nglobal\n gid 9";
        assert_eq!(reserved_settings(config), ["user", "gid"]);
    }
}
