//! Formats a Balancer and its backends, for `hafen status` and `hafen why`.

use super::term;
use hafen_api::types::{BackendHealth, BackendView, BalancerView};

/// A heading with the summary, and one line for each backend and certificate.
pub fn format_balancer(balancer: &BalancerView) -> String {
    let rows: Vec<Vec<String>> = balancer.all_backends().map(backend_row).collect();
    let heading = term::bold(&format!("balancer {}:", balancer.name));
    let mut text = format!("{heading} {}\n{}", balancer.summary(), term::format_table(&rows));
    for certificate in &balancer.certificates {
        let (number, time) = (certificate.index + 1, term::format_time(certificate.expires_ms));
        text += &format!("  certificate {number} expires at {time} ({})\n", certificate.nodes.join(", "));
    }
    text
}

fn backend_row(backend: &BackendView) -> Vec<String> {
    let style = match backend.health {
        BackendHealth::Up => term::style_success,
        BackendHealth::Out | BackendHealth::Unknown | BackendHealth::Other => term::style_warning,
        BackendHealth::Down => term::style_error,
    };
    let last_check = backend.last_check.as_ref().map(|check| format!("last check: {check}"));
    vec![
        backend.label_prefix() + &backend.node,
        style(backend.health.as_str()),
        backend.sessions.map(|count| term::pluralize(count as usize, "session", "sessions")).unwrap_or_default(),
        backend.sessions_per_second.map(|rate| format!("{rate}/s")).unwrap_or_default(),
        backend.reason.clone().or(last_check).unwrap_or_default(),
    ]
}
