//! The backends of a Balancer, and the summaries of updates and replication. They are parts of several pages.

use super::widgets::{icon, node_url, section, service_url};
use hafen_api::format_timestamp;
use hafen_api::types::{BackendHealth, BalancerView, StatusView};
use maud::{Markup, html};

/// One line for each replicated resource and update, with a link to its page.
pub(super) fn summaries(status: &StatusView) -> Markup {
    html! {
        @for view in &status.replication {
            p.key { span { "Replication of " a href=(service_url(&view.resource)) { (view.resource) } ": " (view.summary()) } }
        }
        @for update in &status.updates {
            p.key { span { "Update of " a href=(service_url(&update.clone)) { (update.clone) } ": " (update.summary()) } }
        }
    }
}

pub(super) fn backends_section(balancer: &BalancerView) -> Markup {
    let table = html! {
        table.facts.backends {
            thead { tr {
                th scope="col" { "Node" } th scope="col" { "Health" }
                th.num scope="col" { "Sessions" } th.num scope="col" { "Per second" }
            } }
            tbody { @for backend in balancer.all_backends() { tr {
                th scope="row" {
                    (icon(health_icon(backend.health))) (backend.label_prefix())
                    @if backend.is_external { (backend.node) } @else { a href=(node_url(&backend.node)) { (backend.node) } }
                }
                td {
                    (backend.health.as_str())
                    @if let Some(detail) = backend.reason.as_ref().or(backend.last_check.as_ref()) { " " span.soft { (detail) } }
                }
                td.num { @if let Some(sessions) = backend.sessions { (sessions) } }
                td.num { @if let Some(rate) = backend.sessions_per_second { (rate) } }
            } } }
        }
    };
    html! {
        (section(&format!("Backends of {}", balancer.name), html! { (balancer.summary()) }, table))
        @if !balancer.certificates.is_empty() { (certificates_section(balancer)) }
    }
}

fn certificates_section(balancer: &BalancerView) -> Markup {
    let table = html! {
        table.facts {
            @for certificate in &balancer.certificates { tr {
                th scope="row" { "Certificate " (certificate.index + 1) }
                td { "expires at " (format_timestamp(certificate.expires_ms)) " " span.soft { "on " (certificate.nodes.join(", ")) } }
            } }
        }
    };
    section(&format!("Certificates of {}", balancer.name), html! {}, table)
}

fn health_icon(health: BackendHealth) -> &'static str {
    match health {
        BackendHealth::Up => "run",
        BackendHealth::Out => "held",
        BackendHealth::Down => "fail",
        BackendHealth::Unknown | BackendHealth::Other => "warn",
    }
}
