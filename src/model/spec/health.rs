//! Health checks, which test whether a running service does its work.

use crate::{AgentRef, CommandLine, NodeId, ResourceId, Spec};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// In a health check, this text stands for the first address of the node on which the check runs.
pub const NODE_ADDRESS_PLACEHOLDER: &str = "{{ node.address }}";

/// The agent of a service that hafen neither starts nor stops. All nodes run its health check, and it is placed on one
/// on which that passes.
pub const EXTERNAL_AGENT: &str = "ocf:hafen:External";

/// The `health` of a resource. It adds to the agent's monitor, and never shows that a service is stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    pub method: HealthCheckMethod,
    /// How long one check may take.
    pub timeout: Duration,
    /// The number of failed checks in a row at which a monitor fails.
    pub failures: u32,
    /// None: the check runs with each monitor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval: Option<Duration>,
    /// Whether the check of an external service finds its primary, so that it is meant to fail on the other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub passes_on_one_node: bool,
}

impl HealthCheck {
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
    pub const DEFAULT_FAILURES: u32 = 3;
    pub const DEFAULT_EXTERNAL_INTERVAL: Duration = Duration::from_secs(1);

    pub fn new(method: HealthCheckMethod) -> Self {
        Self {
            method,
            timeout: Self::DEFAULT_TIMEOUT,
            failures: Self::DEFAULT_FAILURES,
            interval: None,
            passes_on_one_node: false,
        }
    }
}

impl AgentRef {
    /// See [`EXTERNAL_AGENT`].
    pub fn is_external(&self) -> bool {
        matches!(self, Self::Ocf { provider, name } if provider == "hafen" && name == "External")
    }
}

impl Spec {
    /// The health check of a resource, if it is an external service.
    pub fn external_check(&self, resource: &ResourceId) -> Option<&HealthCheck> {
        if !self.resources.get(resource)?.agent.is_external() {
            return None;
        }
        self.files.health_check(resource)
    }

    /// The same, if this node may be chosen for the service, and so runs its check.
    pub fn external_check_on(&self, resource: &ResourceId, node: &NodeId) -> Option<&HealthCheck> {
        if !self.files.of_resource(resource)?.eligible_nodes.contains_key(node) {
            return None;
        }
        self.external_check(resource)
    }

    pub fn external_checks(&self) -> impl Iterator<Item = (&ResourceId, &HealthCheck)> {
        let resources = self.resources.iter().filter(|(_, resource)| resource.agent.is_external());
        resources.filter_map(|(name, _)| Some((name, self.files.health_check(name)?)))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HealthCheckMethod {
    /// Passes if the command exits with 0.
    Command(CommandLine),
    /// Passes if a GET request for this URL gets a status from 200 to 399.
    Http(String),
    /// Passes if `HOST:PORT` accepts a connection.
    Tcp(String),
}

impl HealthCheckMethod {
    /// A copy with this address in place of [`NODE_ADDRESS_PLACEHOLDER`].
    pub fn with_node_address(&self, address: &str) -> Self {
        let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
        match self {
            Self::Command(words) => {
                Self::Command(words.iter().map(|word| word.replace(NODE_ADDRESS_PLACEHOLDER, address)).collect())
            }
            Self::Http(url) => Self::Http(url.replace(NODE_ADDRESS_PLACEHOLDER, &host)),
            Self::Tcp(target) => Self::Tcp(target.replace(NODE_ADDRESS_PLACEHOLDER, &host)),
        }
    }

    /// The host to which the check connects, without the brackets of an IPv6 address. None for a command, and if the
    /// URL or the address is malformed.
    pub fn host(&self) -> Option<&str> {
        match self {
            Self::Command(_) => None,
            Self::Tcp(address) => host_before_port(address),
            Self::Http(url) => {
                if url.contains(char::is_whitespace) {
                    return None;
                }
                let rest = url.strip_prefix("http://").or(url.strip_prefix("https://"))?;
                let authority = rest.split(['/', '?', '#']).next()?;
                host_before_port(authority).or(valid_host(authority))
            }
        }
    }

    /// The port to which the check connects, if that is written.
    pub fn port(&self) -> Option<u16> {
        match self.redacted() {
            Self::Command(_) => None,
            Self::Http(target) | Self::Tcp(target) => target.rsplit_once(':')?.1.parse().ok(),
        }
    }

    pub fn mentions(&self, text: &str) -> bool {
        match self {
            Self::Command(words) => words.iter().any(|word| word.contains(text)),
            Self::Http(target) | Self::Tcp(target) => target.contains(text),
        }
    }

    fn has_path(&self) -> bool {
        matches!(self, Self::Http(url) if url.splitn(4, ['/', '?']).nth(3).is_some_and(|path| !path.is_empty()))
    }

    /// A copy without the arguments of a command and without the path of a URL, which may hold secrets.
    pub fn redacted(&self) -> Self {
        match self {
            Self::Command(command) => Self::Command(command.iter().take(1).cloned().collect()),
            Self::Http(url) => Self::Http(url.splitn(4, ['/', '?']).take(3).collect::<Vec<_>>().join("/")),
            Self::Tcp(_) => self.clone(),
        }
    }
}

/// Names the check in messages, without its possible secrets.
impl fmt::Display for HealthCheckMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.redacted() {
            Self::Command(program) => write!(f, "`{}`", program.concat()),
            Self::Http(origin) if self.has_path() => write!(f, "of {origin}/…"),
            Self::Http(target) | Self::Tcp(target) => write!(f, "of {target}"),
        }
    }
}

fn host_before_port(address: &str) -> Option<&str> {
    let (host, port) = address.rsplit_once(':')?;
    port.parse::<std::num::NonZeroU16>().ok()?;
    valid_host(host)
}

fn valid_host(host: &str) -> Option<&str> {
    if let Some(bracketed) = host.strip_prefix('[') {
        let address = bracketed.strip_suffix(']')?;
        return address.parse::<std::net::Ipv6Addr>().is_ok().then_some(address);
    }
    let is_numeric = host.chars().all(|c| c.is_ascii_digit() || c == '.');
    let is_valid = if is_numeric {
        host.parse::<std::net::Ipv4Addr>().is_ok()
    } else {
        host.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_'))
    };
    is_valid.then_some(host)
}

#[cfg(test)]
mod tests {
    use super::HealthCheckMethod::{Http, Tcp};

    #[test]
    fn only_a_well_formed_target_has_a_host() {
        for (method, host) in [
            (Http("http://192.0.2.80/health".into()), Some("192.0.2.80")),
            (Http("https://[::1]:8443?a=b".into()), Some("::1")),
            (Http("http://[::1]".into()), Some("::1")),
            (Http("192.0.2.80/health".into()), None),
            (Http("http://192.0.2.800/".into()), None),
            (Http("http://web:http/".into()), None),
            (Http("http://bob:secret@web/".into()), None),
            (Http("http:///health".into()), None),
            (Tcp("localhost:389".into()), Some("localhost")),
            (Tcp("389".into()), None),
            (Tcp("::1:389".into()), None),
            (Tcp("localhost:0".into()), None),
        ] {
            assert_eq!(method.host(), host, "{method:?}");
        }
    }

    #[test]
    fn a_message_does_not_show_the_path_of_a_url() {
        assert_eq!(Http("http://web:81/health?token=x".into()).to_string(), "of http://web:81/…");
        assert_eq!(Http("http://web?token=x".into()).to_string(), "of http://web/…");
    }
}
