//! Replaces the `external/…` plugins of cluster-glue by the fence agents for the same devices.

use super::HOST_LIST_SEPARATORS;
use crate::config::resources::CibPrimitive;
use crate::omissions::OmissionCollector;
use hafen_model::{FencingDevice, NodeId, SecretRef};
use std::collections::BTreeMap;

type Params = BTreeMap<String, String>;

struct Equivalent {
    plugin: &'static str,
    agent: &'static str,
    /// The plugin's parameter that lists the hosts which it can fence.
    hosts_param: &'static str,
    /// The parameters that only change their names.
    renames: &'static [(&'static str, &'static str)],
    /// Moves the parameters whose values change too.
    convert: fn(&mut Params, &mut FencingDevice),
    /// What the agent needs, and the CIB does not have.
    missing: Option<&'static str>,
}

const SSH_KEY: &str = "name root's ssh key in `identity_file`";

const EQUIVALENTS: &[Equivalent] = &[
    Equivalent {
        plugin: "external/drac5",
        agent: "fence_drac5",
        hosts_param: "hostname",
        renames: &[("ipaddr", "ip"), ("userid", "username")],
        convert: |_, device| set_param(device, "ssh", "1"),
        missing: Some(SSH_KEY),
    },
    Equivalent {
        plugin: "external/ec2",
        agent: "fence_aws",
        hosts_param: "port",
        renames: &[],
        convert: |_, _| {},
        missing: Some("add the `region`, and each node's instance id in `targets`"),
    },
    Equivalent {
        plugin: "external/gcpstonith",
        agent: "fence_gce",
        hosts_param: "instance_name",
        renames: &[],
        convert: |_, _| {},
        missing: Some("add the `zone` of the instance"),
    },
    Equivalent {
        plugin: "external/ibmrsa-telnet",
        agent: "fence_rsa",
        hosts_param: "nodename",
        renames: &[("ip_address", "ip"), ("username", "username"), ("password", "password")],
        convert: |_, _| {},
        missing: None,
    },
    Equivalent {
        plugin: "external/ipmi",
        agent: "fence_ipmilan",
        hosts_param: "hostname",
        renames: &[("ipaddr", "ip"), ("userid", "username"), ("passwd", "password"), ("ipmitool", "ipmitool_path")],
        convert: convert_ipmi,
        missing: None,
    },
    Equivalent {
        plugin: "external/libvirt",
        agent: "fence_virsh",
        hosts_param: "hostlist",
        renames: &[],
        convert: convert_libvirt,
        missing: Some(SSH_KEY),
    },
    Equivalent {
        plugin: "external/rackpdu",
        agent: "fence_apc_snmp",
        hosts_param: "hostlist",
        renames: &[("pduip", "ip"), ("community", "community")],
        convert: |_, _| {},
        missing: Some("add each node's outlet in `targets`, unless it has the node's name"),
    },
    Equivalent {
        plugin: "external/riloe",
        agent: "fence_ilo",
        hosts_param: "hostlist",
        renames: &[("ilo_hostname", "ip"), ("ilo_user", "username"), ("ilo_password", "password")],
        convert: |_, _| {},
        missing: Some("add `ssl_insecure` if the iLO has a self-signed certificate"),
    },
    Equivalent {
        plugin: "external/vcenter",
        agent: "fence_vmware_soap",
        hosts_param: "HOSTLIST",
        renames: &[("VI_SERVER", "ip"), ("VI_PORTNUMBER", "ipport")],
        convert: convert_vcenter,
        missing: Some("add the `username` and `password` from the credential store"),
    },
];

pub(crate) fn has_equivalent(plugin: &str) -> bool {
    EQUIVALENTS.iter().any(|equivalent| equivalent.plugin == plugin)
}

/// Gives a plugin's device the equivalent agent. Returns its list of hosts, if it has one.
pub(super) fn replace_agent(
    device: &mut FencingDevice,
    primitive: &CibPrimitive<'_>,
    omissions: &mut OmissionCollector,
) -> Option<String> {
    let Equivalent { plugin, agent, hosts_param, renames, convert, missing } =
        EQUIVALENTS.iter().find(|equivalent| equivalent.plugin == primitive.agent_type)?;
    let mut params = std::mem::take(&mut device.params);
    *device = FencingDevice::new(*agent);
    convert(&mut params, device);
    for (previous_name, name) in *renames {
        if let Some(value) = params.remove(*previous_name) {
            set_param(device, name, &value);
        }
    }
    let hosts = params.remove(*hosts_param);
    let mut message = format!("`{plugin}` becomes `{agent}`");
    if !params.is_empty() {
        message += &format!(" without `{}`", Vec::from_iter(params.into_keys()).join("`, `"));
    }
    match missing {
        Some(advice) => omissions.add_plan_changing_omission(primitive.element, format!("{message}: {advice}")),
        None => omissions.add_harmless_omission(primitive.element, message),
    }
    // With `AUTO`, the plugin for PDUs asks the device.
    hosts.filter(|hosts| !matches!(hosts.trim(), "" | "AUTO"))
}

/// The plug of each node in a list such as `n1:vm1,n2` or `n1=VM 1;n2`. `host_by_node` is the `pcmk_host_map`.
pub(super) fn find_plugs(
    hosts: &str,
    host_by_node: &BTreeMap<NodeId, String>,
    nodes: &[&str],
) -> BTreeMap<NodeId, String> {
    // Only vCenter's list has `=`, and the names of its machines may contain spaces.
    let separators = if hosts.contains('=') { &[';'] } else { HOST_LIST_SEPARATORS };
    let mut plugs = BTreeMap::new();
    for entry in hosts.split(separators) {
        let (host, plug) = entry.split_once([':', '=']).unwrap_or((entry, entry));
        for node in nodes {
            if host_by_node.get(*node).map_or(*node, String::as_str).eq_ignore_ascii_case(host.trim()) {
                plugs.insert(NodeId::new(*node), plug.trim().to_owned());
            }
        }
    }
    plugs
}

fn set_param(device: &mut FencingDevice, name: &str, value: &str) {
    device.params.insert(name.to_owned(), value.to_owned());
}

fn convert_ipmi(params: &mut Params, device: &mut FencingDevice) {
    if params.remove("interface").as_deref() == Some("lanplus") {
        set_param(device, "lanplus", "1");
    }
    if let Some(level) = params.remove("priv") {
        set_param(device, "privlvl", &level.to_ascii_lowercase());
    }
    if params.remove("passwd_method").as_deref() == Some("file")
        && let Some(file) = params.remove("passwd")
    {
        device.secrets.insert("password".into(), SecretRef::File { file });
    }
}

/// Takes the hypervisor from a URI such as `qemu+ssh://user@host:2222/system`. `fence_virsh` always logs in with ssh.
fn convert_libvirt(params: &mut Params, device: &mut FencingDevice) {
    let uri = params.remove("hypervisor_uri").unwrap_or_default();
    let Some((scheme, rest)) = uri.split_once("://") else { return };
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    let (user, mut host) = authority.split_once('@').unwrap_or(("root", authority));
    if let Some((name, port)) = host.rsplit_once(':')
        && port.parse::<u16>().is_ok()
    {
        host = name;
        if scheme.contains("ssh") {
            set_param(device, "ipport", port);
        }
    }
    set_param(device, "username", user);
    if !host.is_empty() {
        set_param(device, "ip", host.trim_matches(['[', ']']));
    }
}

fn convert_vcenter(params: &mut Params, device: &mut FencingDevice) {
    let is_verified = params.remove("PERL_LWP_SSL_VERIFY_HOSTNAME").as_deref() != Some("0");
    if params.remove("VI_PROTOCOL").as_deref() != Some("http") {
        set_param(device, if is_verified { "ssl_secure" } else { "ssl_insecure" }, "1");
    }
}
