//! The search field of the navigation bar: what it suggests, and to which page a text leads.

use super::map::matches_filter;
use super::widgets::{link, node_url, service_url};
use hafen_api::transport::cache::CachedStatus;
use hafen_api::{ApiError, operate};
use std::net::IpAddr;

/// The names of the nodes, groups and services, and the addresses of the services.
pub fn suggestions(CachedStatus { status, overview, .. }: &CachedStatus) -> Vec<&String> {
    let mut names: Vec<&String> = status.nodes.iter().map(|node| &node.name).collect();
    names.extend(status.groups.iter().map(|group| &group.name));
    names.extend(overview.map.rows.iter().map(|row| &row.name));
    names.extend(overview.map.rows.iter().map(|row| &row.what).filter(|what| what.parse::<IpAddr>().is_ok()));
    names
}

/// The page of what has this name or address. If the text is only part of one, or fits several services, this is the
/// placement table with the text as its filter.
///
/// # Errors
///
/// Nothing matches the text.
pub fn result_url(cached_status: &CachedStatus, text: &str) -> Result<String, ApiError> {
    let CachedStatus { status, overview, state, .. } = cached_status;
    let text = text.trim();
    let address = text.parse::<IpAddr>().ok();
    for node in &status.nodes {
        let has_address = address.is_some_and(|ip| super::node::addresses(cached_status, &node.name).contains(&ip));
        if node.name == text || has_address {
            return Ok(node_url(&node.name));
        }
    }
    let not_found_error = match operate::resolve_resource(state, text) {
        Ok(resource) => return Ok(service_url(resource.as_str())),
        Err(error) => error,
    };
    let rows = &overview.map.rows;
    if let [row] = Vec::from_iter(rows.iter().filter(|row| row.what == text))[..] {
        return Ok(service_url(&row.name));
    }
    if rows.iter().any(|row| matches_filter(row, text)) {
        return Ok(link("/", &[("filter", text)]));
    }
    Err(not_found_error)
}
