//! Parses the faults given on the command line.
//!
//! Each fault option becomes a [`ScenarioFault`]. Each node, resource or device must be defined in the manifests. An
//! unknown name is refused with a suggestion of the most similar known one.

use crate::error::{CliError, CliErrorKind};
use hafen_model::scenario::{FailedOperation, ScenarioFault};
use hafen_model::text::suggest;
use hafen_model::{NodeRole, OpName, Spec};

/// The maximum number of known names that an error hint lists.
const MAX_NAMES_IN_HINT: usize = 20;

/// The operations that `--fail` accepts.
const FAILABLE_OPERATIONS: [OpName; 5] =
    [OpName::Monitor, OpName::Start, OpName::Stop, OpName::Promote, OpName::Demote];

/// Why the value of `--attribute` or `--fail` is not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseFaultError {
    #[error("expected `NAME=VALUE@NODE`, such as `pingd=0@n1`")]
    MalformedAttribute,
    #[error("expected `RESOURCE:OPERATION@NODE`, such as `db:monitor@n1`")]
    MalformedOperation,
    #[error("cannot simulate a failure of `{0}`; expected one of: {names}", names = failable_operation_names())]
    UnknownOperation(String),
}

fn failable_operation_names() -> String {
    FAILABLE_OPERATIONS.map(|operation| operation.to_string()).join(", ")
}

/// The command-line options that inject faults. All faults happen at the same time.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct FaultArgs {
    /// Simulate a crash of this node; its BMC keeps working
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub node_down: Vec<String>,
    /// Simulate a power loss of this node, together with its BMC
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub power_cut: Vec<String>,
    /// Simulate that this node loses the networks of all floating addresses and guests
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub cable_pulled: Vec<String>,
    /// Simulate a failing operation: a monitor fails once, immediately; a start, stop, promote or demote fails whenever
    /// it is tried
    #[arg(long, value_name = "RESOURCE:OPERATION@NODE")]
    pub fail: Vec<FailingOperationArg>,
    /// Simulate that this fencing device does not respond
    #[arg(long, value_name = "DEVICE", value_delimiter = ',')]
    pub device_down: Vec<String>,
    /// Simulate a failure of this network link; link 0 connects the first address of each node, link 1 the second, and
    /// so on
    #[arg(long, value_name = "NUMBER", value_delimiter = ',')]
    pub link_down: Vec<usize>,
    /// Simulate that an agent sets this node attribute, such as `pingd=0@n1` if n1 cannot reach its gateway
    #[arg(long, value_name = "NAME=VALUE@NODE")]
    pub attribute: Vec<AttributeArg>,
}

/// A node attribute, written as `pingd=0@n1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttributeArg {
    name: String,
    value: String,
    node: String,
}

impl std::str::FromStr for AttributeArg {
    type Err = ParseFaultError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, value_and_node) = text.split_once('=').ok_or(ParseFaultError::MalformedAttribute)?;
        let (value, node) = value_and_node.rsplit_once('@').ok_or(ParseFaultError::MalformedAttribute)?;
        if name.is_empty() || node.is_empty() {
            return Err(ParseFaultError::MalformedAttribute);
        }
        Ok(Self { name: name.to_owned(), value: value.to_owned(), node: node.to_owned() })
    }
}

/// A failing operation, written as `db:monitor@n1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailingOperationArg {
    resource: String,
    operation: OpName,
    node: String,
}

impl std::str::FromStr for FailingOperationArg {
    type Err = ParseFaultError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (resource, operation_and_node) = text.split_once(':').ok_or(ParseFaultError::MalformedOperation)?;
        let (name, node) = operation_and_node.split_once('@').ok_or(ParseFaultError::MalformedOperation)?;
        let Some(operation) = FAILABLE_OPERATIONS.into_iter().find(|operation| operation.to_string() == name) else {
            return Err(ParseFaultError::UnknownOperation(name.to_owned()));
        };
        Ok(Self { resource: resource.to_owned(), operation, node: node.to_owned() })
    }
}

impl FaultArgs {
    /// Converts the options to faults. Device and link faults come before node faults. Fails if an option names
    /// something that the manifests do not define.
    pub fn to_faults(&self, spec: &Spec) -> Result<Vec<ScenarioFault>, CliError> {
        let mut faults = Vec::new();
        for device in &self.device_down {
            ensure_name_in_manifests("fencing device", device, spec.devices.keys().map(|name| name.as_str()))?;
            faults.push(ScenarioFault::DeviceDown(device.as_str().into()));
        }
        for &link in &self.link_down {
            ensure_link_exists(spec, link)?;
            faults.push(ScenarioFault::LinkDown(link));
        }
        for AttributeArg { name, value, node } in &self.attribute {
            ensure_cluster_member(spec, node)?;
            faults.push(ScenarioFault::Attribute {
                node: node.as_str().into(),
                name: name.clone(),
                value: value.clone(),
            });
        }
        for node in &self.node_down {
            ensure_cluster_member(spec, node)?;
            faults.push(ScenarioFault::NodeDown(node.as_str().into()));
        }
        for node in &self.power_cut {
            ensure_cluster_member(spec, node)?;
            faults.push(ScenarioFault::PowerCut(node.as_str().into()));
        }
        for node in &self.cable_pulled {
            ensure_cluster_member(spec, node)?;
            faults.push(ScenarioFault::CablePulled(node.as_str().into()));
        }
        for failing_operation in &self.fail {
            ensure_not_group_or_clone(spec, &failing_operation.resource)?;
            ensure_cluster_member(spec, &failing_operation.node)?;
            faults.push(ScenarioFault::Fail(FailedOperation {
                resource: failing_operation.resource.as_str().into(),
                operation: failing_operation.operation,
                node: failing_operation.node.as_str().into(),
            }));
        }
        Ok(faults)
    }
}

/// Checks that a network link exists. Link N exists if some node has an entry at index N of its `addresses`.
fn ensure_link_exists(spec: &Spec, link: usize) -> Result<(), CliError> {
    let link_count = spec.nodes.values().map(|node| node.addresses.len()).max().unwrap_or(0);
    if link < link_count {
        return Ok(());
    }
    let existing_links = match link_count {
        0 => "no node has an address".to_owned(),
        1 => "the only link is 0, which connects the first address of each node".to_owned(),
        _ => format!("the links are 0 to {}", link_count - 1),
    };
    Err(CliError::new(CliErrorKind::NoSuchObject, format!("there is no link {link}: {existing_links}")))
}

/// Checks that `name` is a single resource, not a group or a clone. For a group or a clone, the error hint lists its
/// members.
fn ensure_not_group_or_clone(spec: &Spec, name: &str) -> Result<(), CliError> {
    let Err(error) = ensure_name_in_manifests("resource", name, spec.resources.keys().map(|id| id.as_str())) else {
        return Ok(());
    };
    let id = name.into();
    let members = spec.primitives_of(&id);
    if !members.iter().any(|member| spec.resources.contains_key(*member)) {
        return Err(error);
    }
    let member_names: Vec<&str> = members.iter().map(|member| member.as_str()).collect();
    Err(error.hint(format!("{name} is a group or clone; use one of its members: {}", member_names.join(", "))))
}

/// Checks that a node exists and is a member of the cluster, not a remote node.
fn ensure_cluster_member(spec: &Spec, name: &str) -> Result<(), CliError> {
    let members = spec.nodes.iter().filter(|(_, node)| node.role != NodeRole::Remote);
    ensure_name_in_manifests("node", name, members.map(|(name, _)| name.as_str()))
}

fn ensure_name_in_manifests<'a>(noun: &str, name: &str, names: impl Iterator<Item = &'a str>) -> Result<(), CliError> {
    let names: Vec<&str> = names.collect();
    if names.contains(&name) {
        return Ok(());
    }
    let error = CliError::new(CliErrorKind::NoSuchObject, format!("the manifests have no {noun} `{name}`"));
    Err(match suggest::closest_match(name, names.iter().copied()) {
        Some(suggestion) => error.hint(format!("did you mean `{suggestion}`?")),
        None if names.is_empty() => error,
        None => error.hint(format!("known names: {}", names[..names.len().min(MAX_NAMES_IN_HINT)].join(", "))),
    })
}
