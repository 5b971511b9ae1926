//! The conditions by which HAProxy chooses a route. The most specific one wins, whatever the order in the document.

use crate::schema::balancer::RawRoute;
use hafen_model::{ParamValue, Params};
use std::cmp::Reverse;
use std::collections::BTreeSet;

const EXACT_HOST_TEST: &str = " -i -m str ";

/// More specific conditions compare as less.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Condition {
    host: HostPattern,
    /// It ends with a slash. A text sorts after its prefixes, so the reverse order has the longer path first.
    path: Reverse<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum HostPattern {
    Exact(String),
    /// The suffix begins with a dot.
    Wildcard {
        length: Reverse<usize>,
        suffix: String,
    },
    Any,
}

/// One condition for each combination of a host and a path.
pub(super) fn of_route(route: &RawRoute) -> Vec<Condition> {
    if route.hosts().is_empty() && route.paths().is_empty() {
        return Vec::new();
    }
    let mut hosts = Vec::from_iter(route.hosts().iter().map(|host| HostPattern::new(&host.0)));
    if hosts.is_empty() {
        hosts.push(HostPattern::Any);
    }
    let mut paths = Vec::from_iter(route.paths().iter().map(|path| format!("{}/", path.0.trim_end_matches('/'))));
    if paths.is_empty() {
        paths.push("/".to_owned());
    }
    let mut conditions = Vec::new();
    for host in hosts {
        conditions.extend(paths.iter().map(|path| Condition { host: host.clone(), path: Reverse(path.clone()) }));
    }
    conditions
}

/// The hosts without a wildcard by which a Balancer chooses routes. A spec has them only in the conditions, among the
/// parameters of the Balancer's files.
pub fn hosts_of_routes(params: &Params) -> BTreeSet<&str> {
    let mut hosts = BTreeSet::new();
    let mut pending_values = Vec::from_iter(params.0.iter().map(|(_, value)| value));
    while let Some(value) = pending_values.pop() {
        match value {
            ParamValue::List(items) => pending_values.extend(items),
            ParamValue::Map(fields) => pending_values.extend(fields.0.iter().map(|(_, value)| value)),
            ParamValue::Text(text) => hosts.extend(exact_host_in(text)),
            ParamValue::Null | ParamValue::Bool(_) | ParamValue::Integer(_) | ParamValue::Float(_) => {}
        }
    }
    hosts
}

fn exact_host_in(condition: &str) -> Option<&str> {
    let (_, rest) = condition.split_once(EXACT_HOST_TEST)?;
    rest.split(' ').next()
}

impl HostPattern {
    fn new(host: &str) -> Self {
        let host = host.to_ascii_lowercase();
        match host.strip_prefix('*') {
            Some(suffix) => Self::Wildcard { length: Reverse(suffix.len()), suffix: suffix.to_owned() },
            None => Self::Exact(host),
        }
    }
}

impl Condition {
    /// The words after `if`. `host_sample` is the expression for the name that the client has asked for.
    pub fn to_haproxy(&self, host_sample: &str) -> String {
        let host_test = match &self.host {
            HostPattern::Exact(host) => Some(format!("{{ {host_sample}{EXACT_HOST_TEST}{host} }}")),
            HostPattern::Wildcard { suffix, .. } => Some(format!("{{ {host_sample} -i -m end {suffix} }}")),
            HostPattern::Any => None,
        };
        // With the slash, `/api` matches itself and `/api/v1`, but not `/apis`.
        let path_test = format!("{{ path,concat(/) -m beg '{}' }}", self.path.0);
        match host_test {
            Some(host_test) if self.path.0 == "/" => host_test,
            Some(host_test) => format!("{host_test} {path_test}"),
            None => path_test,
        }
    }
}
