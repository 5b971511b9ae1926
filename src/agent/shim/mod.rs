//! Pacemaker's tools as OCF agents call them: `crm_attribute`, `crm_master`, `crm_node`, `crm_resource`,
//! `attrd_updater`, `crm_mon`, `cibadmin`.
//!
//! [`parse`] turns a command line into a [`ShimCall`]; it is pure. [`render`] turns a [`ShimAnswer`] into the output
//! and the exit code of the real tool. The caller sends the call to the daemon's socket; this module does not use the
//! socket. The tools themselves are scripts that [`install_shims`] writes: they run `hafen shim NAME …`.
//!
//! Supported are the calls that the agents of Debian's `resource-agents` make. Every other call is
//! [`ShimCall::Unsupported`], which fails with a reason and never claims success. Promotion scores are attributes
//! called `master-INSTANCE`, as in Pacemaker.

mod dampening;
mod options;
mod status;

pub use dampening::{Dampening, Write as Dampened};
pub use status::{ClusterStatus, Query, ShimCopy};

use super::AgentError;
use hafen_model::{NodeId, ResourceId};
use options::{Parsed, has, options, options_of, value};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::Duration;

/// The tools that agents find in their search path.
pub const TOOLS: [&str; 7] =
    ["crm_attribute", "crm_master", "crm_node", "crm_resource", "attrd_updater", "crm_mon", "cibadmin"];
/// `ocf_local_nodename` asks `crm_node` for the name of the node only if it finds this program.
const PACEMAKERD: &str = "#!/bin/sh\necho 'Pacemaker 2.1.5 (hafen answers for its tools)'\n";
/// Programs that the agents nfsnotify and clvm expect in `HA_SBIN_DIR`, which is the folder of the shims.
const FROM_SBIN: [&str; 4] = ["sm-notify", "clvmd", "cmirrord", "lvmconf"];
/// Pacemaker's exit code for an object that does not exist (`CRM_EX_NOSUCH`).
const NO_SUCH: i32 = 105;
/// Exit codes of sysexits.h: the command line is wrong; the tool cannot do this here.
const USAGE: i32 = 64;
const UNAVAILABLE: i32 = 69;

/// How long an attribute is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lifetime {
    /// Until the node's next boot.
    Reboot,
    Forever,
}

/// To what an attribute belongs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Owner {
    /// A node. None: the node on which the tool runs.
    Node { node: Option<NodeId>, lifetime: Lifetime },
    /// The whole cluster.
    Cluster,
}

/// The request that an agent makes with a tool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShimCall {
    SetAttribute {
        owner: Owner,
        name: String,
        /// None deletes the attribute.
        value: Option<String>,
        /// How long the change waits, so that a short one has no effect.
        delay: Duration,
    },
    GetAttribute {
        owner: Owner,
        name: String,
        default: Option<String>,
        style: Style,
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
    Status(Query),
    /// The call asks for what is true already.
    Nothing,
    Unsupported {
        what: String,
    },
}

/// How a tool prints an attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// `value`
    Bare,
    /// `scope=status  name=NAME value=VALUE`
    CrmAttribute,
    /// `name="NAME" host="NODE" value="VALUE"`. Agents run this text through `eval`.
    Attrd,
}

/// The daemon's answer to a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShimAnswer {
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
    Status(ClusterStatus),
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
pub struct Rendered {
    pub stdout: String,
    pub stderr: String,
    pub code: i32,
}

/// Reads the arguments of a tool. `instance` is `OCF_RESOURCE_INSTANCE` of the calling agent. If the arguments name no
/// resource, its promotion score is used.
pub fn parse(tool: &str, args: &[String], instance: Option<&str>) -> ShimCall {
    let Some(known) = options_of(tool) else {
        return unsupported(format!("`{tool}` is not a tool that hafen stands in for"));
    };
    let options = match options(known, args) {
        Ok(options) => options,
        Err(why) => return unsupported(format!("{tool}: {why}")),
    };
    let call = match tool {
        "crm_node" => node_call(&options),
        "crm_resource" => resource_call(&options),
        "crm_mon" if has(&options, 'X') || value(&options, '=') == Some("xml") => Ok(ShimCall::Status(Query::Monitor)),
        "crm_mon" => Err("only `--output-as=xml` is supported; people use `hafen status`".into()),
        "cibadmin" if has(&options, 'Q') => Query::of_xpath(value(&options, 'A')).map(ShimCall::Status),
        "cibadmin" => Err("only `--query` is supported: the configuration is in git".into()),
        "attrd_updater" => attribute_call(&options, Tool::Attrd, instance),
        "crm_master" => attribute_call(&options, Tool::Master, instance),
        _ => attribute_call(&options, Tool::Attribute, instance),
    };
    call.unwrap_or_else(|why| unsupported(format!("{tool}: {why}")))
}

/// The output of the tool for this call and answer.
pub fn render(call: &ShimCall, answer: &ShimAnswer) -> Rendered {
    let out = |stdout: String| Rendered { stdout, ..Rendered::default() };
    let err = |code, stderr: String| Rendered { stdout: String::new(), stderr: stderr + "\n", code };
    match (call, answer) {
        (ShimCall::Unsupported { what }, _) => err(USAGE, what.clone()),
        (_, ShimAnswer::Failed(why)) => err(UNAVAILABLE, why.clone()),
        (ShimCall::GetAttribute { owner, name, default, style }, ShimAnswer::Value { node, value }) => {
            attribute(owner, name, value.as_ref().or(default.as_ref()), *style, node.as_ref())
        }
        (ShimCall::Status(query), ShimAnswer::Status(status)) => {
            status.answer(query).map_or_else(|| err(NO_SUCH, "no such object".into()), out)
        }
        (_, ShimAnswer::Done | ShimAnswer::Status(_)) => out(String::new()),
        (_, ShimAnswer::Value { value, .. }) => out(value.clone().unwrap_or_default() + "\n"),
        (_, ShimAnswer::Name(name)) => out(format!("{name}\n")),
        (_, ShimAnswer::Number(number)) => out(format!("{number}\n")),
        (_, ShimAnswer::Quorate(quorate)) => out(format!("{}\n", u8::from(*quorate))),
        (ShimCall::Partition, ShimAnswer::Nodes(nodes)) => {
            let online = nodes.iter().filter(|node| node.online).map(|node| format!("{} ", node.name));
            out(online.collect::<String>() + "\n")
        }
        (_, ShimAnswer::Nodes(nodes)) => {
            let state = |node: &ShimNode| if node.online { "member" } else { "lost" };
            out(nodes.iter().map(|node| format!("{} {} {}\n", node.number, node.name, state(node))).collect())
        }
    }
}

/// Writes the tools into a folder that comes first in the agents' search path. Also adds links to programs that a few
/// agents expect in the same folder. Replaces existing files of the tools' names.
pub fn install_shims(shim_dir: &Path, hafen_binary: &Path) -> Result<(), AgentError> {
    fs::create_dir_all(shim_dir).map_err(|source| AgentError::CreateFolder { path: shim_dir.into(), source })?;
    let binary = hafen_binary.display().to_string().replace('\'', r"'\''");
    let script = |tool| {
        // Agents need the name of their node also while the daemon restarts.
        let name = "[ \"$*\" != -n ] || [ -z \"$HAFEN_NODE\" ] || { echo \"$HAFEN_NODE\"; exit; }\n";
        let first = if tool == "crm_node" { name } else { "" };
        (tool, format!("#!/bin/sh\n{first}exec '{binary}' shim {tool} \"$@\"\n"))
    };
    let others =
        [("pacemakerd", PACEMAKERD.to_owned()), (super::guest::HANDLER, super::guest::handler_script(&binary))];
    for (tool, text) in TOOLS.into_iter().map(script).chain(others) {
        let path = shim_dir.join(tool);
        // Write a new file and rename it, because an agent may be running the old one.
        let new = shim_dir.join(format!(".{tool}.new"));
        let written = fs::write(&new, text)
            .and_then(|()| fs::set_permissions(&new, fs::Permissions::from_mode(0o755)))
            .and_then(|()| fs::rename(&new, &path));
        written.map_err(|source| AgentError::Write { path, source })?;
    }
    for name in FROM_SBIN {
        let (real, link) = (Path::new("/usr/sbin").join(name), shim_dir.join(name));
        if real.exists() && !link.exists() {
            symlink(real, &link).map_err(|source| AgentError::Write { path: link, source })?;
        }
    }
    Ok(())
}

fn attribute(owner: &Owner, name: &str, value: Option<&String>, style: Style, node: Option<&NodeId>) -> Rendered {
    let missing = value.is_none();
    let stdout = match (style, value) {
        (Style::Bare, Some(value)) => format!("{value}\n"),
        (Style::CrmAttribute, value) => {
            let scope = match owner {
                Owner::Cluster => "crm_config",
                Owner::Node { lifetime: Lifetime::Reboot, .. } => "status",
                Owner::Node { lifetime: Lifetime::Forever, .. } => "nodes",
            };
            format!("scope={scope}  name={name} value={}\n", value.map_or("(null)", String::as_str))
        }
        (Style::Attrd, Some(value)) => {
            let host = node.map_or("", NodeId::as_str);
            format!("name=\"{}\" host=\"{}\" value=\"{}\"\n", quoted(name), quoted(host), quoted(value))
        }
        (Style::Bare | Style::Attrd, None) => String::new(),
    };
    let stderr = if missing { format!("no attribute `{name}`\n") } else { String::new() };
    Rendered { stdout, stderr, code: if missing { NO_SUCH } else { 0 } }
}

/// Escapes a text for use within double quotes in a shell.
fn quoted(text: &str) -> String {
    text.chars().fold(String::new(), |mut quoted, c| {
        if matches!(c, '"' | '\\' | '$' | '`') {
            quoted.push('\\');
        }
        quoted.push(c);
        quoted
    })
}

fn unsupported(what: String) -> ShimCall {
    ShimCall::Unsupported { what }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Tool {
    Attribute,
    Master,
    Attrd,
}

fn attribute_call(options: &[Parsed], tool: Tool, instance: Option<&str>) -> Result<ShimCall, String> {
    if has(options, 'z') {
        return Err("utilization is declared in git: `capacity` of nodes, `utilization` of resources".into());
    }
    if has(options, 'P') || has(options, 'A') {
        return Err("patterns and all nodes at once are not supported".into());
    }
    // For attrd_updater, `-p` means private: the attribute stays out of the CIB. hafen has no CIB, so the option has no
    // effect.
    let promotion = tool == Tool::Master || (tool == Tool::Attribute && has(options, 'p'));
    let name = match (value(options, 'n'), promotion) {
        (Some(name), false) => name.to_owned(),
        (_, true) => {
            let given = if tool == Tool::Attribute { value(options, 'p') } else { value(options, 'r') };
            let instance = given.or(instance).ok_or("no resource is named and OCF_RESOURCE_INSTANCE is not set")?;
            format!("master-{instance}")
        }
        (None, false) => return Err("no attribute is named".into()),
    };
    let owner = owner(options, tool, promotion)?;
    let (delay, default) = match (tool, value(options, 'd')) {
        (Tool::Attrd, Some(text)) => (dampening::delay(text).ok_or_else(|| format!("`{text}` is no delay"))?, None),
        (_, default) => (Duration::ZERO, default.map(str::to_owned)),
    };
    let update = ['v', 'U', 'B'].into_iter().find_map(|short| value(options, short));
    Ok(match update {
        _ if has(options, 'D') => ShimCall::SetAttribute { owner, name, value: None, delay },
        Some(value) if !has(options, 'G') => ShimCall::SetAttribute { owner, name, value: Some(value.into()), delay },
        Some(_) | None => {
            let style = match tool {
                Tool::Attrd => Style::Attrd,
                Tool::Attribute | Tool::Master if has(options, 'q') => Style::Bare,
                Tool::Attribute | Tool::Master => Style::CrmAttribute,
            };
            ShimCall::GetAttribute { owner, name, default, style }
        }
    })
}

fn owner(options: &[Parsed], tool: Tool, promotion: bool) -> Result<Owner, String> {
    let node = value(options, 'N').filter(|name| !matches!(*name, "auto" | "localhost")).map(NodeId::from);
    let owned = |lifetime| Ok(Owner::Node { node: node.clone(), lifetime });
    if tool == Tool::Attrd {
        return owned(Lifetime::Reboot);
    }
    match (value(options, 'l'), value(options, 't')) {
        (Some("reboot"), _) | (None, Some("status")) => owned(Lifetime::Reboot),
        (Some("forever"), _) | (None, Some("nodes")) => owned(Lifetime::Forever),
        (Some(other), _) => Err(format!("lifetime `{other}` is neither `reboot` nor `forever`")),
        (None, Some("crm_config")) => Ok(Owner::Cluster),
        (None, Some(other)) => Err(format!("attributes of type `{other}` are not supported")),
        (None, None) if promotion => owned(Lifetime::Reboot),
        (None, None) if has(options, 'N') => owned(Lifetime::Forever),
        (None, None) => Ok(Owner::Cluster),
    }
}

fn node_call(options: &[Parsed]) -> Result<ShimCall, String> {
    // As in Pacemaker, the last command is used: `crm_node -l -p` lists the partition.
    let command = options.iter().rev().find(|(short, _)| "nilpqNR".contains(*short));
    Ok(match command {
        Some(('n', _)) => ShimCall::NodeName,
        Some(('i', _)) => ShimCall::NodeNumber,
        Some(('l', _)) => ShimCall::Members,
        Some(('p', _)) => ShimCall::Partition,
        Some(('q', _)) => ShimCall::Quorate,
        Some(('N', Some(number))) => ShimCall::NodeNameOf {
            number: number.parse().map_err(|_| format!("`{number}` is not the number of a node"))?,
        },
        Some(_) => return Err("nodes are removed by taking their document out of git".into()),
        None => return Err("no command is given".into()),
    })
}

fn resource_call(options: &[Parsed]) -> Result<ShimCall, String> {
    // Drop the number of the copy: these calls are about all copies of a clone.
    let resource = value(options, 'r').and_then(|name| name.split(':').next());
    let resource = resource.map(ResourceId::from).ok_or("no resource is named");
    match "BWz".chars().find(|short| has(options, *short)) {
        Some('B') => Ok(ShimCall::Ban { resource: resource?, node: value(options, 'N').map(NodeId::from) }),
        Some('W') => Ok(ShimCall::Status(Query::Locate(resource?))),
        // No agent has set a utilization, so there is none to delete.
        Some(_) if has(options, 'd') => Ok(ShimCall::Nothing),
        // At the words "not connected", VirtualDomain and Xen give up without a warning.
        Some(_) => Err("agents are not connected to utilization: declare it in git, as `utilization`".into()),
        None => Err("only `--ban` and `--locate` are supported".into()),
    }
}

#[cfg(test)]
mod tests;
