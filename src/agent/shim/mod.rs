//! Pacemaker's tools as OCF agents call them: `crm_attribute`, `crm_master`, `crm_node`, `crm_resource`,
//! `attrd_updater`, `crm_mon`, `cibadmin`.
//!
//! [`parse`] turns a command line into a [`ShimRequest`]; it is pure. [`render`] turns a [`ShimResponse`] into the output
//! and the exit code of the real tool. The caller sends the call to the daemon's socket; this module does not use the
//! socket. The tools themselves are scripts that [`install_shims`] writes: they run `hafen shim NAME …`.
//!
//! Supported are the calls that the agents of Debian's `resource-agents` make. Every other call is
//! [`ShimRequest::Unsupported`], which fails with a reason and never claims success. Promotion scores are attributes
//! called `master-INSTANCE`, as in Pacemaker.

mod dampening;
mod options;
mod status;

pub use dampening::{DampenedWrite, Dampening};
pub use status::{ShimClusterStatus, ShimInstance, ShimStatusQuery};

use super::AgentError;
use hafen_fs::FileMode;
use hafen_model::{NodeId, ResourceId};
use options::{ParsedOption, has_option, option_table_of, option_value, parse_options};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

/// The tools that agents find in their search path.
pub const TOOLS: [&str; 7] =
    ["crm_attribute", "crm_master", "crm_node", "crm_resource", "attrd_updater", "crm_mon", "cibadmin"];
/// `ocf_local_nodename` asks `crm_node` for the name of the node only if it finds this program.
const PACEMAKERD_SCRIPT: &str = "#!/bin/sh\necho 'Pacemaker 2.1.5 (hafen answers for its tools)'\n";
/// Programs that the agents nfsnotify and clvm expect in `HA_SBIN_DIR`, which is the folder of the shims.
const LINKED_SBIN_PROGRAMS: [&str; 4] = ["sm-notify", "clvmd", "cmirrord", "lvmconf"];
/// Pacemaker's exit code for an object that does not exist (`CRM_EX_NOSUCH`).
const EXIT_NO_SUCH_OBJECT: i32 = 105;
/// Exit codes of sysexits.h: the command line is wrong; the tool cannot do this here.
const EXIT_USAGE: i32 = 64;
const EXIT_UNAVAILABLE: i32 = 69;

/// How long an attribute is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttributeLifetime {
    /// Until the node's next boot.
    Reboot,
    Forever,
}

/// To what an attribute belongs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttributeOwner {
    /// A node. None: the node on which the tool runs.
    Node { node: Option<NodeId>, lifetime: AttributeLifetime },
    /// The whole cluster.
    Cluster,
}

/// The request that an agent makes with a tool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShimRequest {
    SetAttribute {
        owner: AttributeOwner,
        name: String,
        /// None deletes the attribute.
        value: Option<String>,
        /// How long the change waits, so that a short one has no effect.
        delay: Duration,
    },
    GetAttribute {
        owner: AttributeOwner,
        name: String,
        default: Option<String>,
        style: AttributeFormat,
    },
    /// The name of this node.
    NodeName,
    /// The number of this node, which never changes.
    NodeNumber,
    NodeNameOf {
        number: u32,
    },
    /// All known nodes, with number, name and state.
    Members,
    /// The names of the nodes that are online.
    Partition,
    Quorate,
    /// Keeps the resource away from a node. None: the node on which the resource runs.
    Ban {
        resource: ResourceId,
        node: Option<NodeId>,
    },
    /// A question about what runs where.
    Status(ShimStatusQuery),
    /// The call asks for what is true already.
    NoOp,
    Unsupported {
        reason: String,
    },
}

/// How a tool prints an attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttributeFormat {
    /// `value`
    ValueOnly,
    /// `scope=status  name=NAME value=VALUE`
    CrmAttribute,
    /// `name="NAME" host="NODE" value="VALUE"`. Agents run this text through `eval`.
    Attrd,
}

/// The daemon's answer to a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShimResponse {
    Done,
    /// The value of an attribute. `value` is None if there is no such attribute. `node` is the attribute's node, if it
    /// belongs to one.
    Value {
        node: Option<NodeId>,
        value: Option<String>,
    },
    Name(NodeId),
    Number(u32),
    Nodes(Vec<ShimNode>),
    Quorate(bool),
    Status(ShimClusterStatus),
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShimNode {
    pub number: u32,
    pub name: NodeId,
    pub online: bool,
    /// It is lost, and not yet proven off.
    pub unclean: bool,
    pub drained: bool,
    /// The attributes that end with its boot.
    pub attributes: BTreeMap<String, String>,
}

/// The output and the exit code of a tool.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShimOutput {
    pub stdout: String,
    pub stderr: String,
    pub exit_code: i32,
}

/// Reads the arguments of a tool. `instance` is `OCF_RESOURCE_INSTANCE` of the calling agent. If the arguments name no
/// resource, its promotion score is used.
pub fn parse(tool: &str, args: &[String], instance: Option<&str>) -> ShimRequest {
    let Some(option_table) = option_table_of(tool) else {
        return unsupported(format!("`{tool}` is not a tool that hafen stands in for"));
    };
    let options = match parse_options(option_table, args) {
        Ok(options) => options,
        Err(reason) => return unsupported(format!("{tool}: {reason}")),
    };
    let call = match tool {
        "crm_node" => parse_crm_node(&options),
        "crm_resource" => parse_crm_resource(&options),
        "crm_mon" if has_option(&options, 'X') || option_value(&options, '=') == Some("xml") => {
            Ok(ShimRequest::Status(ShimStatusQuery::CrmMon))
        }
        "crm_mon" => Err("only `--output-as=xml` is supported; people use `hafen status`".into()),
        "cibadmin" if has_option(&options, 'Q') => {
            ShimStatusQuery::from_xpath(option_value(&options, 'A')).map(ShimRequest::Status)
        }
        "cibadmin" => Err("only `--query` is supported: the configuration is in git".into()),
        "attrd_updater" => parse_attribute_call(&options, AttributeTool::AttrdUpdater, instance),
        "crm_master" => parse_attribute_call(&options, AttributeTool::CrmMaster, instance),
        _ => parse_attribute_call(&options, AttributeTool::CrmAttribute, instance),
    };
    call.unwrap_or_else(|reason| unsupported(format!("{tool}: {reason}")))
}

/// The output of the tool for this call and answer.
pub fn render(call: &ShimRequest, response: &ShimResponse) -> ShimOutput {
    let success = |stdout: String| ShimOutput { stdout, ..ShimOutput::default() };
    let failure = |code, stderr: String| ShimOutput { stdout: String::new(), stderr: stderr + "\n", exit_code: code };
    match (call, response) {
        (ShimRequest::Unsupported { reason }, _) => failure(EXIT_USAGE, reason.clone()),
        (_, ShimResponse::Failed(reason)) => failure(EXIT_UNAVAILABLE, reason.clone()),
        (ShimRequest::GetAttribute { owner, name, default, style }, ShimResponse::Value { node, value }) => {
            render_attribute(owner, name, value.as_ref().or(default.as_ref()), *style, node.as_ref())
        }
        (ShimRequest::Status(query), ShimResponse::Status(status)) => {
            status.render(query).map_or_else(|| failure(EXIT_NO_SUCH_OBJECT, "no such object".into()), success)
        }
        (_, ShimResponse::Done | ShimResponse::Status(_)) => success(String::new()),
        (_, ShimResponse::Value { value, .. }) => success(value.clone().unwrap_or_default() + "\n"),
        (_, ShimResponse::Name(name)) => success(format!("{name}\n")),
        (_, ShimResponse::Number(number)) => success(format!("{number}\n")),
        (_, ShimResponse::Quorate(quorate)) => success(format!("{}\n", u8::from(*quorate))),
        (ShimRequest::Partition, ShimResponse::Nodes(nodes)) => {
            let online = nodes.iter().filter(|node| node.online).map(|node| format!("{} ", node.name));
            success(online.collect::<String>() + "\n")
        }
        (_, ShimResponse::Nodes(nodes)) => {
            let state = |node: &ShimNode| if node.online { "member" } else { "lost" };
            success(nodes.iter().map(|node| format!("{} {} {}\n", node.number, node.name, state(node))).collect())
        }
    }
}

/// Writes the tools into a folder that comes first in the agents' search path. Also adds links to programs that a few
/// agents expect in the same folder. Replaces existing files of the tools' names.
pub fn install_shims(shim_dir: &Path, hafen_binary: &Path) -> Result<(), AgentError> {
    fs::create_dir_all(shim_dir).map_err(|source| AgentError::CreateDir { path: shim_dir.into(), source })?;
    let binary = hafen_binary.display().to_string().replace('\'', r"'\''");
    let tool_script = |tool| {
        // Agents need the name of their node also while the daemon restarts.
        let node_name_shortcut = "[ \"$*\" != -n ] || [ -z \"$HAFEN_NODE\" ] || { echo \"$HAFEN_NODE\"; exit; }\n";
        let preamble = if tool == "crm_node" { node_name_shortcut } else { "" };
        (tool, format!("#!/bin/sh\n{preamble}exec '{binary}' shim {tool} \"$@\"\n"))
    };
    let other_scripts = [
        ("pacemakerd", PACEMAKERD_SCRIPT.to_owned()),
        (super::guest::FENCE_PEER_HANDLER, super::guest::fence_peer_script(&binary)),
    ];
    for (tool, text) in TOOLS.into_iter().map(tool_script).chain(other_scripts) {
        let path = shim_dir.join(tool);
        // An agent may be running the old file, so it is not overwritten in place.
        hafen_fs::replace_unsynced(&path, text.as_bytes(), FileMode::EXECUTABLE)
            .map_err(|source| AgentError::Write { path, source })?;
    }
    for name in LINKED_SBIN_PROGRAMS {
        let (real_path, link) = (Path::new("/usr/sbin").join(name), shim_dir.join(name));
        if real_path.exists() && !link.exists() {
            symlink(real_path, &link).map_err(|source| AgentError::Write { path: link, source })?;
        }
    }
    Ok(())
}

fn render_attribute(
    owner: &AttributeOwner,
    name: &str,
    value: Option<&String>,
    style: AttributeFormat,
    node: Option<&NodeId>,
) -> ShimOutput {
    let is_missing = value.is_none();
    let stdout = match (style, value) {
        (AttributeFormat::ValueOnly, Some(value)) => format!("{value}\n"),
        (AttributeFormat::CrmAttribute, value) => {
            let scope = match owner {
                AttributeOwner::Cluster => "crm_config",
                AttributeOwner::Node { lifetime: AttributeLifetime::Reboot, .. } => "status",
                AttributeOwner::Node { lifetime: AttributeLifetime::Forever, .. } => "nodes",
            };
            format!("scope={scope}  name={name} value={}\n", value.map_or("(null)", String::as_str))
        }
        (AttributeFormat::Attrd, Some(value)) => {
            let host = node.map_or("", NodeId::as_str);
            format!(
                "name=\"{}\" host=\"{}\" value=\"{}\"\n",
                shell_escape(name),
                shell_escape(host),
                shell_escape(value)
            )
        }
        (AttributeFormat::ValueOnly | AttributeFormat::Attrd, None) => String::new(),
    };
    let stderr = if is_missing { format!("no attribute `{name}`\n") } else { String::new() };
    ShimOutput { stdout, stderr, exit_code: if is_missing { EXIT_NO_SUCH_OBJECT } else { 0 } }
}

/// Escapes a text for use within double quotes in a shell.
fn shell_escape(text: &str) -> String {
    text.chars().fold(String::new(), |mut escaped, c| {
        if matches!(c, '"' | '\\' | '$' | '`') {
            escaped.push('\\');
        }
        escaped.push(c);
        escaped
    })
}

fn unsupported(reason: String) -> ShimRequest {
    ShimRequest::Unsupported { reason }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AttributeTool {
    CrmAttribute,
    CrmMaster,
    AttrdUpdater,
}

fn parse_attribute_call(
    options: &[ParsedOption],
    tool: AttributeTool,
    instance: Option<&str>,
) -> Result<ShimRequest, String> {
    if has_option(options, 'z') {
        return Err("utilization is declared in git: `capacity` of nodes, `utilization` of resources".into());
    }
    if has_option(options, 'P') || has_option(options, 'A') {
        return Err("patterns and all nodes at once are not supported".into());
    }
    // For attrd_updater, `-p` means private: the attribute stays out of the CIB. hafen has no CIB, so the option has no
    // effect.
    let is_promotion_score =
        tool == AttributeTool::CrmMaster || (tool == AttributeTool::CrmAttribute && has_option(options, 'p'));
    let name = match (option_value(options, 'n'), is_promotion_score) {
        (Some(name), false) => name.to_owned(),
        (_, true) => {
            let named_resource = if tool == AttributeTool::CrmAttribute {
                option_value(options, 'p')
            } else {
                option_value(options, 'r')
            };
            let instance =
                named_resource.or(instance).ok_or("no resource is named and OCF_RESOURCE_INSTANCE is not set")?;
            format!("master-{instance}")
        }
        (None, false) => return Err("no attribute is named".into()),
    };
    let owner = parse_owner(options, tool, is_promotion_score)?;
    let (delay, default) = match (tool, option_value(options, 'd')) {
        (AttributeTool::AttrdUpdater, Some(text)) => {
            (dampening::parse_delay(text).ok_or_else(|| format!("`{text}` is no delay"))?, None)
        }
        (_, default) => (Duration::ZERO, default.map(str::to_owned)),
    };
    let new_value = ['v', 'U', 'B'].into_iter().find_map(|short| option_value(options, short));
    Ok(match new_value {
        _ if has_option(options, 'D') => ShimRequest::SetAttribute { owner, name, value: None, delay },
        Some(value) if !has_option(options, 'G') => {
            ShimRequest::SetAttribute { owner, name, value: Some(value.into()), delay }
        }
        Some(_) | None => {
            let style = match tool {
                AttributeTool::AttrdUpdater => AttributeFormat::Attrd,
                AttributeTool::CrmAttribute | AttributeTool::CrmMaster if has_option(options, 'q') => {
                    AttributeFormat::ValueOnly
                }
                AttributeTool::CrmAttribute | AttributeTool::CrmMaster => AttributeFormat::CrmAttribute,
            };
            ShimRequest::GetAttribute { owner, name, default, style }
        }
    })
}

fn parse_owner(
    options: &[ParsedOption],
    tool: AttributeTool,
    is_promotion_score: bool,
) -> Result<AttributeOwner, String> {
    let node = option_value(options, 'N').filter(|name| !matches!(*name, "auto" | "localhost")).map(NodeId::from);
    let node_owner = |lifetime| Ok(AttributeOwner::Node { node: node.clone(), lifetime });
    if tool == AttributeTool::AttrdUpdater {
        return node_owner(AttributeLifetime::Reboot);
    }
    match (option_value(options, 'l'), option_value(options, 't')) {
        (Some("reboot"), _) | (None, Some("status")) => node_owner(AttributeLifetime::Reboot),
        (Some("forever"), _) | (None, Some("nodes")) => node_owner(AttributeLifetime::Forever),
        (Some(other), _) => Err(format!("lifetime `{other}` is neither `reboot` nor `forever`")),
        (None, Some("crm_config")) => Ok(AttributeOwner::Cluster),
        (None, Some(other)) => Err(format!("attributes of type `{other}` are not supported")),
        (None, None) if is_promotion_score => node_owner(AttributeLifetime::Reboot),
        (None, None) if has_option(options, 'N') => node_owner(AttributeLifetime::Forever),
        (None, None) => Ok(AttributeOwner::Cluster),
    }
}

fn parse_crm_node(options: &[ParsedOption]) -> Result<ShimRequest, String> {
    // As in Pacemaker, the last command is used: `crm_node -l -p` lists the partition.
    let command = options.iter().rev().find(|(short, _)| "nilpqNR".contains(*short));
    Ok(match command {
        Some(('n', _)) => ShimRequest::NodeName,
        Some(('i', _)) => ShimRequest::NodeNumber,
        Some(('l', _)) => ShimRequest::Members,
        Some(('p', _)) => ShimRequest::Partition,
        Some(('q', _)) => ShimRequest::Quorate,
        Some(('N', Some(number))) => ShimRequest::NodeNameOf {
            number: number.parse().map_err(|_| format!("`{number}` is not the number of a node"))?,
        },
        Some(_) => return Err("nodes are removed by taking their document out of git".into()),
        None => return Err("no command is given".into()),
    })
}

fn parse_crm_resource(options: &[ParsedOption]) -> Result<ShimRequest, String> {
    // Drop the number of the copy: these calls are about all copies of a clone.
    let resource = option_value(options, 'r').and_then(|name| name.split(':').next());
    let resource = resource.map(ResourceId::from).ok_or("no resource is named");
    match "BWz".chars().find(|short| has_option(options, *short)) {
        Some('B') => Ok(ShimRequest::Ban { resource: resource?, node: option_value(options, 'N').map(NodeId::from) }),
        Some('W') => Ok(ShimRequest::Status(ShimStatusQuery::Locate(resource?))),
        // No agent has set a utilization, so there is none to delete.
        Some(_) if has_option(options, 'd') => Ok(ShimRequest::NoOp),
        // At the words "not connected", VirtualDomain and Xen give up without a warning.
        Some(_) => Err("agents are not connected to utilization: declare it in git, as `utilization`".into()),
        None => Err("only `--ban` and `--locate` are supported".into()),
    }
}

#[cfg(test)]
mod tests;
