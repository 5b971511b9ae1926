//! Parses the faults given on the command line.
//!
//! Input → output: arguments → [`ScenarioFault`]s of things that the manifests define. An unknown name is refused with a
//! suggestion of the most similar known one.

use crate::error::{CliError, CliErrorKind};
use hafen_model::scenario::{FailedOperation, ScenarioFault};
use hafen_model::text::suggest;
use hafen_model::{NodeRole, OpName, Spec};

/// The options for faults. All faults happen at the same time.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct FaultArgs {
    /// This node loses its power
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub node_down: Vec<String>,
    /// An operation fails: a monitor fails once, immediately; a start, stop, promote or demote fails whenever it is
    /// tried
    #[arg(long, value_name = "RESOURCE:OPERATION@NODE")]
    pub fail: Vec<FailingOperationArg>,
    /// This fencing device no longer answers
    #[arg(long, value_name = "DEVICE", value_delimiter = ',')]
    pub device_down: Vec<String>,
    /// The network of the nodes' addresses with this number is down; 0 is the network of their first addresses
    #[arg(long, value_name = "NUMBER", value_delimiter = ',')]
    pub link_down: Vec<usize>,
    /// An agent sets this node attribute, such as `pingd=0@n1` for a gateway that n1 does not reach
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
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('=').and_then(|(name, rest)| Some((name, rest.rsplit_once('@')?)));
        match parts {
            Some((name, (value, node))) if !name.is_empty() && !node.is_empty() => {
                Ok(Self { name: name.to_owned(), value: value.to_owned(), node: node.to_owned() })
            }
            Some(_) | None => Err("write `NAME=VALUE@NODE`, such as `pingd=0@n1`".into()),
        }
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
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once(':').and_then(|(resource, rest)| Some((resource, rest.split_once('@')?)));
        let Some((resource, (operation, node))) = parts else {
            return Err("write `RESOURCE:OPERATION@NODE`, such as `db:monitor@n1`".into());
        };
        const OPERATIONS: [(&str, OpName); 5] = [
            ("monitor", OpName::Monitor),
            ("start", OpName::Start),
            ("stop", OpName::Stop),
            ("promote", OpName::Promote),
            ("demote", OpName::Demote),
        ];
        let Some((_, operation)) = OPERATIONS.iter().find(|(name, _)| *name == operation) else {
            let valid_names = OPERATIONS.map(|(name, _)| name).join(", ");
            return Err(format!("`{operation}` is no operation that can fail here: {valid_names}"));
        };
        Ok(Self { resource: resource.to_owned(), operation: *operation, node: node.to_owned() })
    }
}

impl FaultArgs {
    /// The faults, with devices and links before nodes. Fails if the manifests do not define a name.
    pub fn to_faults(&self, spec: &Spec) -> Result<Vec<ScenarioFault>, CliError> {
        let mut faults = Vec::new();
        for device in &self.device_down {
            ensure_known("fencing device", device, spec.devices.keys().map(|name| name.as_str()))?;
            faults.push(ScenarioFault::DeviceDown(device.as_str().into()));
        }
        let link_count = spec.nodes.values().map(|node| node.addresses.len()).max().unwrap_or(0);
        for &link in &self.link_down {
            if link >= link_count {
                let existing_links = match link_count {
                    0 => "no node has an address".to_owned(),
                    1 => "the only one is 0, that of the first addresses".to_owned(),
                    _ => format!("they are 0 to {}", link_count - 1),
                };
                return Err(CliError::new(
                    CliErrorKind::NoSuchObject,
                    format!("there is no link {link}: {existing_links}"),
                ));
            }
            faults.push(ScenarioFault::LinkDown(link));
        }
        for AttributeArg { name, value, node } in &self.attribute {
            ensure_member(spec, node)?;
            let (node, name, value) = (node.as_str().into(), name.clone(), value.clone());
            faults.push(ScenarioFault::Attribute { node, name, value });
        }
        for node in &self.node_down {
            ensure_member(spec, node)?;
            faults.push(ScenarioFault::NodeDown(node.as_str().into()));
        }
        for failing in &self.fail {
            ensure_known("resource", &failing.resource, spec.resources.keys().map(|name| name.as_str())).map_err(
                |error| {
                    let name = failing.resource.as_str().into();
                    let members = spec.primitives_of(&name);
                    let is_group = members.iter().any(|member| spec.resources.contains_key(*member));
                    let names: Vec<&str> = members.iter().map(|member| member.as_str()).collect();
                    let hint = || format!("{} stands for {}: name one of these", failing.resource, names.join(", "));
                    if is_group { error.hint(hint()) } else { error }
                },
            )?;
            ensure_member(spec, &failing.node)?;
            faults.push(ScenarioFault::Fail(FailedOperation {
                resource: failing.resource.as_str().into(),
                operation: failing.operation,
                node: failing.node.as_str().into(),
            }));
        }
        Ok(faults)
    }
}

/// Checks that a node exists and is a member of the cluster, not a remote node.
fn ensure_member(spec: &Spec, name: &str) -> Result<(), CliError> {
    let members = spec.nodes.iter().filter(|(_, node)| node.role != NodeRole::Remote);
    ensure_known("node", name, members.map(|(name, _)| name.as_str()))
}

fn ensure_known<'a>(noun: &str, name: &str, names: impl Iterator<Item = &'a str>) -> Result<(), CliError> {
    let names: Vec<&str> = names.collect();
    if names.contains(&name) {
        return Ok(());
    }
    let error = CliError::new(CliErrorKind::NoSuchObject, format!("the manifests have no {noun} `{name}`"));
    Err(match suggest::closest_match(name, names.iter().copied()) {
        Some(suggestion) => error.hint(format!("did you mean `{suggestion}`?")),
        None if names.is_empty() => error,
        None => error.hint(format!("there are {}", names.iter().take(20).copied().collect::<Vec<_>>().join(", "))),
    })
}
