//! Passes the daemon's HTTP proxy on to the programs that talk to the internet.
//!
//! The others do not get it. A monitor or a BMC that is asked through a proxy fails with that proxy, and a service
//! would inherit it from its agent.

use std::collections::BTreeMap;

type Environment = BTreeMap<String, String>;

const PROXY_VARIABLES: [&str; 6] = ["http_proxy", "https_proxy", "all_proxy", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"];
const NO_PROXY_VARIABLES: [&str; 2] = ["no_proxy", "NO_PROXY"];
/// This machine, and the addresses at which clouds describe it. A proxy would answer with its own identity.
const DIRECT_HOSTS: [&str; 5] =
    ["localhost", "127.0.0.1", "169.254.169.254", "metadata.google.internal", "100.100.100.200"];
/// The resource agents that call the API of a cloud have these prefixes.
const CLOUD_AGENT_PREFIXES: [&str; 7] = ["aliyun", "aws", "azure", "gcp", "ibm-cloud", "openstack", "powervs"];
/// Names further agents that need the proxy, separated by commas or spaces. No list of ours can know a site's own.
const AGENTS_VARIABLE: &str = "HAFEN_PROXY_AGENTS";

pub(crate) fn for_program() -> Environment {
    variables(|name| std::env::var(name).ok())
}

pub(crate) fn for_resource_agent(name: &str) -> Environment {
    let is_for_cloud = CLOUD_AGENT_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    if is_for_cloud || is_named_by_operator(name) { for_program() } else { Environment::new() }
}

/// A device with an address of its own, such as a BMC, is reached directly.
pub(crate) fn for_fence_agent(device: &hafen_model::FencingDevice) -> Environment {
    let has_address = ["ip", "ipaddr", "port_as_ip"]
        .iter()
        .any(|name| device.params.contains_key(*name) || device.secrets.contains_key(*name));
    if !has_address || is_named_by_operator(&device.agent) { for_program() } else { Environment::new() }
}

fn is_named_by_operator(agent: &str) -> bool {
    std::env::var(AGENTS_VARIABLE).is_ok_and(|list| is_in_list(agent, &list))
}

/// An item may be written as in a manifest, such as `ocf:acme:CloudIp`.
fn is_in_list(agent: &str, list: &str) -> bool {
    list.split([',', ' ']).any(|item| item.rsplit(':').next() == Some(agent))
}

fn variables(daemon_variable: impl Fn(&str) -> Option<String>) -> Environment {
    let mut env = Environment::new();
    for name in PROXY_VARIABLES {
        env.extend(daemon_variable(name).map(|value| (name.to_owned(), value)));
    }
    let exceptions = NO_PROXY_VARIABLES.into_iter().find_map(daemon_variable);
    // A star means all hosts, but only if it stands alone.
    if env.is_empty() || exceptions.as_deref() == Some("*") {
        return Environment::new();
    }
    let hosts: Vec<&str> = exceptions.as_deref().into_iter().chain(DIRECT_HOSTS).collect();
    env.extend(NO_PROXY_VARIABLES.map(|name| (name.to_owned(), hosts.join(","))));
    env
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables_with(daemon: &[(&str, &str)]) -> Environment {
        variables(|name| daemon.iter().find(|(set_name, _)| *set_name == name).map(|(_, value)| value.to_string()))
    }

    #[test]
    fn an_operator_names_an_agent_with_or_without_its_provider() {
        let list = "ocf:acme:CloudIp, fence_vmware_rest";
        assert_eq!(["CloudIp", "fence_vmware_rest", "Cloud"].map(|agent| is_in_list(agent, list)), [true, true, false]);
    }

    #[test]
    fn this_machine_is_never_reached_through_the_proxy() {
        let env = variables_with(&[("https_proxy", "http://proxy:3128"), ("NO_PROXY", ".lan")]);
        assert_eq!(env["https_proxy"], "http://proxy:3128");
        assert!(env["no_proxy"].starts_with(".lan,localhost,127.0.0.1,") && env["NO_PROXY"] == env["no_proxy"]);
        assert!(variables_with(&[("no_proxy", ".lan")]).is_empty());
        assert!(variables_with(&[("https_proxy", "http://proxy:3128"), ("no_proxy", "*")]).is_empty());
    }
}
