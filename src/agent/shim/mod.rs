//! Pacemaker's tools as OCF agents call them: `crm_attribute`, `crm_master`, `crm_node`, `crm_resource`,
//! `attrd_updater`, `crm_mon`, `cibadmin`.
//!
//! [`parse`] turns a command line into a [`ShimRequest`]; it is pure. [`render`] turns a [`ShimResponse`] into the
//! output and the exit code of the real tool. The caller sends the call to the daemon's socket; this module does not
//! use the socket. The tools themselves are scripts that [`install_shims`] writes: they run `hafen shim NAME …`.
//!
//! Supported are the calls of Debian's `resource-agents`, PAF, SQL Server and SAP HANA. Every other call is
//! [`ShimRequest::Unsupported`], which fails with a reason and never claims success. Promotion scores are attributes
//! called `master-INSTANCE`, as in Pacemaker.

mod dampening;
mod error;
mod options;
mod status;

pub use dampening::{AttributeWriteTiming, Dampening};
pub use status::{ShimClusterStatus, ShimInstance, ShimStatusQuery};

use super::AgentError;
use error::UsageError;
use hafen_fs::FileMode;
use hafen_model::{NodeId, ResourceId};
use options::{ParsedOption, has_option, option_table_of, option_value, parse_options};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

/// The tools that agents find in their search path.
pub const PACEMAKER_TOOLS: [&str; 7] =
    ["crm_attribute", "crm_master", "crm_node", "crm_resource", "attrd_updater", "crm_mon", "cibadmin"];
/// The tools whose calls are all refused. Without a script, nobody would learn of such a call.
const UNSUPPORTED_TOOLS: [&str; 7] =
    ["crm_simulate", "crm_failcount", "crm_standby", "crm_ticket", "crm_verify", "crmadmin", "stonith_admin"];
/// A stand-in for `pacemakerd`. The agents' function `ocf_local_nodename` asks `crm_node` for the node's name only if
/// this program exists.
const PACEMAKERD_STUB_SCRIPT: &str = "#!/bin/sh\necho 'Pacemaker 2.1.5 (hafen answers for its tools)'\n";
/// Programs that the agents nfsnotify and clvm expect in `HA_SBIN_DIR`, which hafen sets to the directory of its
/// replacements for Pacemaker's tools.
const SBIN_PROGRAMS_TO_SYMLINK: [&str; 4] = ["sm-notify", "clvmd", "cmirrord", "lvmconf"];
/// Pacemaker's exit code for an object that does not exist (`CRM_EX_NOSUCH`).
const EXIT_NO_SUCH_OBJECT: i32 = 105;
/// The exit code for a wrong command line (`EX_USAGE` in sysexits.h).
const EXIT_USAGE: i32 = 64;
/// The exit code for a request that the daemon could not carry out (`EX_UNAVAILABLE` in sysexits.h).
const EXIT_UNAVAILABLE: i32 = 69;

/// How long an attribute is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttributeLifetime {
    /// Until the node's next boot.
    Reboot,
    Forever,
}

/// The node or cluster that an attribute belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttributeOwner {
    /// The attribute belongs to a node. If `node` is None, that is the node on which the tool runs.
    Node { node: Option<NodeId>, lifetime: AttributeLifetime },
    /// The attribute belongs to the whole cluster.
    Cluster,
}

/// The request that an agent makes with a tool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShimRequest {
    SetAttribute {
        owner: AttributeOwner,
        name: String,
        /// The new value. None deletes the attribute.
        value: Option<String>,
        /// How long the write is delayed (`attrd_updater --delay`). A change that is undone within this time has no
        /// effect.
        delay: Duration,
    },
    GetAttribute {
        owner: AttributeOwner,
        name: String,
        default: Option<String>,
        output_format: AttributeFormat,
    },
    /// Asks for the name of this node (`crm_node --name`).
    NodeName,
    /// Asks for the numeric id of this node, which never changes (`crm_node --cluster-id`).
    NodeNumber,
    NodeNameForId {
        number: u32,
    },
    /// Asks for all known nodes, with numeric id, name and state (`crm_node --list`).
    Members,
    /// Asks for the names of the nodes that are online (`crm_node --partition`).
    Partition,
    Quorate,
    /// Keeps the resource away from a node (`crm_resource --ban`). If `node` is None, that is the node on which the
    /// resource runs.
    Ban {
        resource: ResourceId,
        node: Option<NodeId>,
    },
    /// Asks for the status of nodes or resources (`crm_mon`, `cibadmin --query`, `crm_resource --locate`).
    Status(ShimStatusQuery),
    /// The call needs no change, such as deleting a value that cannot exist. The tool just succeeds.
    NoOp,
    /// Asks for a meta-attribute of the caller's resource, which is in this variable of its environment.
    GetMetaAttribute {
        variable: String,
    },
    Unsupported {
        reason: String,
        /// Whether the agents that make this call are known to work without it.
        is_harmless: bool,
    },
}

/// How a tool prints an attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttributeFormat {
    /// Prints only the value.
    ValueOnly,
    /// Prints `scope=status  name=NAME value=VALUE`, as `crm_attribute` does.
    CrmAttribute,
    /// Prints `name="NAME" host="NODE" value="VALUE"`, as `attrd_updater` does. Agents run this text through `eval`.
    AttrdUpdaterOutput,
}

/// The daemon's answer to a [`ShimRequest`].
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
    pub is_online: bool,
    /// The node is unreachable, and there is no proof yet that it is off.
    pub is_unclean: bool,
    pub is_drained: bool,
    /// The node's transient attributes, which are cleared when it reboots.
    pub attributes: BTreeMap<String, String>,
}

/// The output and the exit code of a tool.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShimOutput {
    pub stdout: String,
    pub stderr: String,
    pub exit_code: i32,
}

impl ShimOutput {
    fn success(stdout: String) -> Self {
        Self { stdout, ..Self::default() }
    }

    fn failure(exit_code: i32, message: &str) -> Self {
        Self { stdout: String::new(), stderr: format!("{message}\n"), exit_code }
    }
}

/// Parses the command line of one of Pacemaker's tools. `instance` is `OCF_RESOURCE_INSTANCE` of the calling agent. It
/// is the default if a call about a promotion score names no resource.
pub fn parse(tool: &str, args: &[String], instance: Option<&str>) -> ShimRequest {
    parse_tool_command_line(tool, args, instance).unwrap_or_else(|error| ShimRequest::Unsupported {
        reason: format!("{tool}: {error}"),
        is_harmless: matches!(error, UsageError::ResourceUtilizationUnsupported),
    })
}

fn parse_tool_command_line(tool: &str, args: &[String], instance: Option<&str>) -> Result<ShimRequest, UsageError> {
    let options = parse_options(option_table_of(tool).ok_or(UsageError::UnsupportedTool)?, args)?;
    match tool {
        "crm_node" => parse_crm_node(&options),
        "crm_resource" => parse_crm_resource(&options, instance),
        "crm_mon" if has_option(&options, 'X') || option_value(&options, '=') == Some("xml") => {
            Ok(ShimRequest::Status(ShimStatusQuery::CrmMon))
        }
        "crm_mon" => Err(UsageError::UnsupportedOutputFormat),
        "cibadmin" if has_option(&options, 'Q') => {
            ShimStatusQuery::from_xpath(option_value(&options, 'A')).map(ShimRequest::Status)
        }
        "cibadmin" => Err(UsageError::CibChangeUnsupported),
        // `--refresh` copies all attributes to the CIB, and hafen keeps them in one place.
        "attrd_updater" if has_option(&options, 'R') => Ok(ShimRequest::NoOp),
        "attrd_updater" => parse_attribute_call(&options, AttributeTool::AttrdUpdater, instance),
        "crm_master" => parse_attribute_call(&options, AttributeTool::CrmMaster, instance),
        _ => parse_attribute_call(&options, AttributeTool::CrmAttribute, instance),
    }
}

/// The output and exit code that Pacemaker's real tool would have for this request and response.
pub fn render(request: &ShimRequest, response: &ShimResponse) -> ShimOutput {
    match (request, response) {
        (ShimRequest::Unsupported { reason, .. }, _) => ShimOutput::failure(EXIT_USAGE, reason),
        (_, ShimResponse::Failed(reason)) => ShimOutput::failure(EXIT_UNAVAILABLE, reason),
        (ShimRequest::GetAttribute { owner, name, default, output_format }, ShimResponse::Value { node, value }) => {
            render_attribute(owner, name, value.as_ref().or(default.as_ref()), *output_format, node.as_ref())
        }
        (ShimRequest::Status(query), ShimResponse::Status(status)) => match status.render(query) {
            Some(text) => ShimOutput::success(text),
            None => ShimOutput::failure(EXIT_NO_SUCH_OBJECT, "no such object"),
        },
        (ShimRequest::GetMetaAttribute { .. }, ShimResponse::Value { value: None, .. }) => {
            ShimOutput::failure(EXIT_NO_SUCH_OBJECT, "no such meta-attribute")
        }
        (_, ShimResponse::Done | ShimResponse::Status(_)) => ShimOutput::success(String::new()),
        (_, ShimResponse::Value { value, .. }) => ShimOutput::success(value.clone().unwrap_or_default() + "\n"),
        (_, ShimResponse::Name(name)) => ShimOutput::success(format!("{name}\n")),
        (_, ShimResponse::Number(number)) => ShimOutput::success(format!("{number}\n")),
        (_, ShimResponse::Quorate(quorate)) => ShimOutput::success(format!("{}\n", u8::from(*quorate))),
        (ShimRequest::Partition, ShimResponse::Nodes(nodes)) => {
            let online_names = nodes.iter().filter(|node| node.is_online).map(|node| format!("{} ", node.name));
            ShimOutput::success(online_names.collect::<String>() + "\n")
        }
        (_, ShimResponse::Nodes(nodes)) => ShimOutput::success(nodes.iter().map(crm_node_list_line).collect()),
    }
}

/// A line of `crm_node --list`.
fn crm_node_list_line(node: &ShimNode) -> String {
    let state = if node.is_online { "member" } else { "lost" };
    format!("{} {} {state}\n", node.number, node.name)
}

/// Writes the tools into a directory that comes first in the agents' search path. Also adds links to programs that a
/// few agents expect in the same directory. Replaces existing files of the tools' names.
pub fn install_shims(shim_dir: &Path, hafen_binary: &Path) -> Result<(), AgentError> {
    fs::create_dir_all(shim_dir).map_err(|source| AgentError::CreateDir { path: shim_dir.into(), source })?;
    let escaped_binary_path = hafen_binary.display().to_string().replace('\'', r"'\''");
    for tool in PACEMAKER_TOOLS.into_iter().chain(UNSUPPORTED_TOOLS) {
        write_script(shim_dir, tool, &tool_script(&escaped_binary_path, tool))?;
    }
    write_script(shim_dir, "pacemakerd", PACEMAKERD_STUB_SCRIPT)?;
    write_script(shim_dir, super::guest::FENCE_PEER_HANDLER, &super::guest::fence_peer_script(&escaped_binary_path))?;
    for name in SBIN_PROGRAMS_TO_SYMLINK {
        let real_path = Path::new("/usr/sbin").join(name);
        let link_path = shim_dir.join(name);
        if real_path.exists() && !link_path.exists() {
            symlink(real_path, &link_path).map_err(|source| AgentError::Write { path: link_path, source })?;
        }
    }
    Ok(())
}

/// The script that stands in for a tool. `escaped_binary_path` is hafen's path, escaped for single quotes.
fn tool_script(escaped_binary_path: &str, tool: &str) -> String {
    // `crm_node -n` answers from the environment, because agents need their node's name even while the daemon restarts.
    let node_name_shortcut = "[ \"$*\" != -n ] || [ -z \"$HAFEN_NODE\" ] || { echo \"$HAFEN_NODE\"; exit; }\n";
    let preamble = if tool == "crm_node" { node_name_shortcut } else { "" };
    format!("#!/bin/sh\n{preamble}exec '{escaped_binary_path}' shim {tool} \"$@\"\n")
}

fn write_script(shim_dir: &Path, name: &str, text: &str) -> Result<(), AgentError> {
    let path = shim_dir.join(name);
    // The directory may be on a full disk.
    if fs::read(&path).is_ok_and(|existing_text| existing_text == text.as_bytes()) {
        return Ok(());
    }
    // An agent may be running the old file, so it is not overwritten in place.
    hafen_fs::replace_unsynced(&path, text.as_bytes(), FileMode::EXECUTABLE)
        .map_err(|source| AgentError::Write { path, source })
}

fn render_attribute(
    owner: &AttributeOwner,
    name: &str,
    value: Option<&String>,
    output_format: AttributeFormat,
    node: Option<&NodeId>,
) -> ShimOutput {
    let is_missing = value.is_none();
    let stdout = match (output_format, value) {
        (AttributeFormat::ValueOnly, Some(value)) => format!("{value}\n"),
        (AttributeFormat::CrmAttribute, value) => {
            let scope = match owner {
                AttributeOwner::Cluster => "crm_config",
                AttributeOwner::Node { lifetime: AttributeLifetime::Reboot, .. } => "status",
                AttributeOwner::Node { lifetime: AttributeLifetime::Forever, .. } => "nodes",
            };
            format!("scope={scope}  name={name} value={}\n", value.map_or("(null)", String::as_str))
        }
        (AttributeFormat::AttrdUpdaterOutput, Some(value)) => {
            attrd_updater_line(name, node.map_or("", NodeId::as_str), value)
        }
        (AttributeFormat::ValueOnly | AttributeFormat::AttrdUpdaterOutput, None) => String::new(),
    };
    let stderr = if is_missing { format!("no attribute `{name}`\n") } else { String::new() };
    ShimOutput { stdout, stderr, exit_code: if is_missing { EXIT_NO_SUCH_OBJECT } else { 0 } }
}

fn attrd_updater_line(name: &str, host: &str, value: &str) -> String {
    format!("name=\"{}\" host=\"{}\" value=\"{}\"\n", shell_escape(name), shell_escape(host), shell_escape(value))
}

/// Escapes a text for use within double quotes in a shell.
fn shell_escape(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        if matches!(c, '"' | '\\' | '$' | '`') {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AttributeTool {
    CrmAttribute,
    CrmMaster,
    AttrdUpdater,
}

/// Parses a call that reads, sets or deletes an attribute.
fn parse_attribute_call(
    options: &[ParsedOption],
    tool: AttributeTool,
    instance: Option<&str>,
) -> Result<ShimRequest, UsageError> {
    if has_option(options, 'z') {
        return Err(UsageError::NodeUtilizationUnsupported);
    }
    if has_option(options, 'P') {
        return Err(UsageError::PatternUnsupported);
    }
    let name = parse_attribute_name(options, tool, instance)?;
    let owner = parse_attribute_owner(options, tool)?;
    // `-d` is the delay for attrd_updater, and the default value for the other tools.
    let mut delay = Duration::ZERO;
    let mut default = None;
    if let Some(text) = option_value(options, 'd') {
        if tool == AttributeTool::AttrdUpdater {
            delay = dampening::parse_delay(text).ok_or_else(|| UsageError::InvalidDelay(text.to_owned()))?;
        } else {
            default = Some(text.to_owned());
        }
    }
    if has_option(options, 'D') {
        return Ok(ShimRequest::SetAttribute { owner, name, value: None, delay });
    }
    if !has_option(options, 'G')
        && let Some(value) = ['v', 'U', 'B'].into_iter().find_map(|short| option_value(options, short))
    {
        if name == "terminate" {
            return Err(UsageError::TerminateUnsupported);
        }
        return Ok(ShimRequest::SetAttribute { owner, name, value: Some(value.into()), delay });
    }
    if has_option(options, 'A') {
        return Ok(ShimRequest::Status(ShimStatusQuery::AttributeOfAllNodes { name }));
    }
    let output_format = match tool {
        AttributeTool::AttrdUpdater => AttributeFormat::AttrdUpdaterOutput,
        AttributeTool::CrmAttribute | AttributeTool::CrmMaster if has_option(options, 'q') => {
            AttributeFormat::ValueOnly
        }
        AttributeTool::CrmAttribute | AttributeTool::CrmMaster => AttributeFormat::CrmAttribute,
    };
    Ok(ShimRequest::GetAttribute { owner, name, default, output_format })
}

fn is_promotion_score(options: &[ParsedOption], tool: AttributeTool) -> bool {
    match tool {
        AttributeTool::CrmMaster => true,
        AttributeTool::CrmAttribute => has_option(options, 'p'),
        // Here `-p` means private: the attribute stays out of the CIB. hafen has no CIB, so the option has no effect.
        AttributeTool::AttrdUpdater => false,
    }
}

fn parse_attribute_name(
    options: &[ParsedOption],
    tool: AttributeTool,
    instance: Option<&str>,
) -> Result<String, UsageError> {
    if !is_promotion_score(options, tool) {
        return option_value(options, 'n').map(str::to_owned).ok_or(UsageError::NoAttribute);
    }
    let resource_option = if tool == AttributeTool::CrmAttribute { 'p' } else { 'r' };
    let instance =
        option_value(options, resource_option).or(instance).ok_or(UsageError::NoResourceForPromotionScore)?;
    Ok(format!("master-{instance}"))
}

fn parse_attribute_owner(options: &[ParsedOption], tool: AttributeTool) -> Result<AttributeOwner, UsageError> {
    let lifetime = match (option_value(options, 'l'), option_value(options, 't')) {
        _ if tool == AttributeTool::AttrdUpdater => AttributeLifetime::Reboot,
        (Some("reboot"), _) | (None, Some("status" | "reboot")) => AttributeLifetime::Reboot,
        (Some("forever"), _) | (None, Some("nodes" | "forever")) => AttributeLifetime::Forever,
        (Some(other), _) => return Err(UsageError::InvalidLifetime(other.to_owned())),
        (None, Some("crm_config")) => return Ok(AttributeOwner::Cluster),
        (None, Some(other)) => return Err(UsageError::UnsupportedAttributeType(other.to_owned())),
        (None, None) if is_promotion_score(options, tool) => AttributeLifetime::Reboot,
        (None, None) if has_option(options, 'N') => AttributeLifetime::Forever,
        (None, None) => return Ok(AttributeOwner::Cluster),
    };
    let node = option_value(options, 'N').filter(|name| !matches!(*name, "auto" | "localhost")).map(NodeId::from);
    Ok(AttributeOwner::Node { node, lifetime })
}

fn parse_crm_node(options: &[ParsedOption]) -> Result<ShimRequest, UsageError> {
    // As in Pacemaker, the last command is used: `crm_node -l -p` lists the partition.
    let command = options.iter().rev().find(|(short, _)| "nilpqNR".contains(*short));
    Ok(match command {
        Some(('n', _)) => ShimRequest::NodeName,
        Some(('i', _)) => ShimRequest::NodeNumber,
        Some(('l', _)) => ShimRequest::Members,
        Some(('p', _)) => ShimRequest::Partition,
        Some(('q', _)) => ShimRequest::Quorate,
        Some(('N', Some(number))) => ShimRequest::NodeNameForId {
            number: number.parse().map_err(|_| UsageError::InvalidNodeNumber(number.clone()))?,
        },
        Some(_) => return Err(UsageError::NodeRemovalUnsupported),
        None => return Err(UsageError::NoCommand),
    })
}

fn parse_crm_resource(options: &[ParsedOption], instance: Option<&str>) -> Result<ShimRequest, UsageError> {
    if has_option(options, 'm')
        && let Some(name) = option_value(options, 'g')
    {
        if option_value(options, 'r') != instance {
            return Err(UsageError::MetaAttributeOfOtherResource);
        }
        return Ok(ShimRequest::GetMetaAttribute { variable: crate::ocf::meta_variable(name) });
    }
    // Drop the replica number, as in `db:1`: these calls are about all replicas of a clone.
    let resource = option_value(options, 'r').and_then(|name| name.split(':').next());
    let resource = resource.map(ResourceId::from).ok_or(UsageError::NoResource);
    match "BWz".chars().find(|short| has_option(options, *short)) {
        Some('B') => Ok(ShimRequest::Ban { resource: resource?, node: option_value(options, 'N').map(NodeId::from) }),
        Some('W') => Ok(ShimRequest::Status(ShimStatusQuery::Locate(resource?))),
        // Agents cannot set a utilization under hafen, so there is never one to delete.
        Some(_) if has_option(options, 'd') => Ok(ShimRequest::NoOp),
        Some(_) => Err(UsageError::ResourceUtilizationUnsupported),
        None => Err(UsageError::UnsupportedCrmResourceCommand),
    }
}

#[cfg(test)]
mod tests;
