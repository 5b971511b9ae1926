//! Bundles: replicated containers. Each replica has its own IP address, its own Pacemaker Remote connection, and one
//! instance of a resource that runs in the container.
//!
//! The planner does not know bundles: a bundle expands to a Clone of a Group, with one clone replica for each bundle
//! replica. Both builders of a [`Spec`] (`manifest::load` and the importer) call this module for that. The spec also
//! keeps the bundle itself, because it gives the parts their names. Pacemaker Explained, "Bundles".
//!
//! [`Spec`]: crate::Spec

use crate::{AgentRef, CloneSpec, Group, Promotable, Resource, ResourceId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

/// The largest number of replicas in one bundle. Each replica adds up to four instances to every plan, so a larger
/// number is surely a mistake. Manifests with more replicas are refused.
pub const MAX_BUNDLE_REPLICAS: u32 = 1_000;

/// A bundle, as its document describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bundle {
    pub runtime: Runtime,
    pub image: String,
    /// The number of containers. At least 1.
    pub replicas: u32,
    /// The maximum number of replicas on one node. At least 1.
    pub per_host: u32,
    /// The maximum number of promoted instances of the resource inside the containers. None: that resource is not
    /// promotable.
    pub promoted: Option<u32>,
    /// Extra options for the command that runs the container. Usually empty.
    pub run_options: String,
    /// The command to run in the container instead of the image's own command.
    pub command: Option<String>,
    pub network: BundleNetwork,
    pub storage: Vec<BundleMount>,
    /// The resource inside each container. None: the container runs only the command of its image.
    pub resource: Option<ResourceId>,
    /// Resources that depend on the bundle wait only for the replica on their own node.
    pub interleave: bool,
    /// Where the promotion scores of the resource in the containers are stored: with each container, or with its host.
    pub scores: ScoresOf,
    /// The position of the document among all documents. It breaks ties in the order of placement, like
    /// [`Resource::rank`].
    pub rank: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub enum Runtime {
    Docker,
    Podman,
    Rkt,
}

impl fmt::Display for Runtime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
            Self::Rkt => "rkt",
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BundleNetwork {
    /// The address of the first replica; the other replicas get the addresses after it. None: the containers have no
    /// address of their own.
    pub address: Option<IpAddr>,
    /// Prefix length of the addresses.
    pub prefix: Option<u8>,
    /// The network interface that gets the addresses. None: the interface that is already in their network.
    pub interface: Option<String>,
    /// The TCP port on which the cluster connects to each container.
    pub port: Option<u16>,
    /// The network mode of the container runtime, such as `host`.
    pub mode: Option<String>,
    /// The ports that are forwarded from each replica's address into its container, as `80` or `8080:80`.
    pub publish: Vec<String>,
}

/// A directory or file of the host that is mounted in each container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BundleMount {
    pub from: String,
    pub to: String,
    /// Each replica mounts its own directory below `from`. The directory is named after the replica.
    pub per_replica: bool,
    /// Mount options for the container runtime. Usually empty.
    pub options: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub enum ScoresOf {
    /// The resource inside each container sets the promotion score of its own replica.
    #[default]
    Inside,
    /// The scores are attributes of the node on which the container runs.
    Host,
}

/// The parts of a replica, in the order in which they start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BundlePart {
    Address,
    Container,
    Connection,
    /// The resource inside the container.
    Inner,
}

/// The group, clone and resources that the planner uses for a bundle.
#[derive(Debug, Clone)]
pub struct ExpandedBundle {
    /// The generated resources for the address, the container and the connection. The resource that runs in the
    /// container is not listed, because it has its own document.
    pub parts: Vec<(ResourceId, Resource)>,
    pub group: (ResourceId, Group),
    pub clone: CloneSpec,
}

impl Bundle {
    /// Whether the cluster can connect into the containers. Only then can it run a resource in them.
    pub fn is_reachable(&self) -> bool {
        self.network.address.is_some() || self.network.port.is_some()
    }

    /// The resources that make up one replica of the bundle, in the order in which they start.
    pub fn parts(&self, name: &ResourceId) -> Vec<(BundlePart, ResourceId)> {
        let mut parts = Vec::new();
        if self.network.address.is_some() {
            parts.push((BundlePart::Address, format!("{name}-ip").into()));
        }
        parts.push((BundlePart::Container, format!("{name}-{}", self.runtime).into()));
        if let Some(inner_resource) = &self.resource
            && self.is_reachable()
        {
            parts.push((BundlePart::Connection, format!("{name}-remote").into()));
            parts.push((BundlePart::Inner, inner_resource.clone()));
        }
        parts
    }

    /// The names of all parts that hafen generates for a bundle: the generated resources, the group and the clone. The
    /// clone has the bundle's name.
    pub fn generated_ids(&self, name: &ResourceId) -> Vec<ResourceId> {
        let parts = self.parts(name).into_iter().filter(|(part, _)| *part != BundlePart::Inner).map(|(_, id)| id);
        parts.chain([self.group_id(name), name.clone()]).collect()
    }

    fn group_id(&self, name: &ResourceId) -> ResourceId {
        ResourceId::new(format!("{name}-replica"))
    }

    /// The name that Pacemaker gives to this part of one replica. Messages for people use it too.
    pub fn pacemaker_name(&self, name: &ResourceId, part: BundlePart, replica_number: u32) -> String {
        match part {
            BundlePart::Address => match self.network.address {
                Some(first_address) => format!("{name}-ip-{}", offset_address(first_address, replica_number)),
                None => format!("{name}-ip-{replica_number}"),
            },
            BundlePart::Container => format!("{name}-{}-{replica_number}", self.runtime),
            BundlePart::Connection => format!("{name}-{replica_number}"),
            BundlePart::Inner => {
                format!("{}:{replica_number}", self.resource.as_ref().map_or(name.as_str(), ResourceId::as_str))
            }
        }
    }

    /// Expands the bundle into the resources, the group and the clone that the planner uses. `settings` holds the
    /// settings that all generated resources share.
    pub fn expand(&self, name: &ResourceId, settings: &Resource) -> ExpandedBundle {
        let group = self.group_id(name);
        let parts = self.parts(name);
        let container = parts.iter().find(|(part, _)| *part == BundlePart::Container).map(|(_, id)| id.clone());
        let mut generated_parts = Vec::new();
        for (part, id) in &parts {
            let (provider, agent_type) = match part {
                BundlePart::Address => ("heartbeat", "IPaddr2".to_owned()),
                BundlePart::Container => ("heartbeat", self.runtime.to_string()),
                BundlePart::Connection => ("pacemaker", "remote".to_owned()),
                BundlePart::Inner => continue,
            };
            let resource = Resource {
                agent: AgentRef::Ocf { provider: provider.into(), name: agent_type },
                params: self.params(*part),
                secrets: BTreeMap::new(),
                utilization: BTreeMap::new(),
                rank: self.rank,
                inside: if *part == BundlePart::Connection { container.clone() } else { None },
                migratable: false,
                ..settings.clone()
            };
            generated_parts.push((id.clone(), resource));
        }
        let clone = CloneSpec {
            max: Some(self.replicas),
            per_node: self.per_host,
            promotable: self.promoted.map(|max| Promotable { max, per_node: 1 }),
            interleave: self.interleave,
            globally_unique: true,
            rank: self.rank,
            ..CloneSpec::new(group.clone())
        };
        ExpandedBundle {
            parts: generated_parts,
            group: (group, Group { members: parts.into_iter().map(|(_, id)| id).collect(), rank: self.rank }),
            clone,
        }
    }

    /// The parameters of a generated part's agent. Addresses are those of the first replica.
    fn params(&self, part: BundlePart) -> BTreeMap<String, String> {
        let optional_params = match part {
            BundlePart::Address => vec![
                ("ip", self.network.address.map(|ip| ip.to_string())),
                ("cidr_netmask", self.network.prefix.map(|prefix| prefix.to_string())),
                ("nic", self.network.interface.clone()),
            ],
            BundlePart::Container => vec![
                ("image", Some(self.image.clone())),
                ("run_opts", Some(self.run_options.clone())),
                ("run_cmd", self.command.clone()),
            ],
            BundlePart::Connection => vec![("port", self.network.port.map(|port| port.to_string()))],
            BundlePart::Inner => Vec::new(),
        };
        let mut params = BTreeMap::new();
        for (name, value) in optional_params {
            if let Some(value) = value
                && !value.is_empty()
            {
                params.insert(name.to_owned(), value);
            }
        }
        params
    }
}

fn offset_address(address: IpAddr, replica_number: u32) -> IpAddr {
    match address {
        IpAddr::V4(v4) => IpAddr::V4(u32::from(v4).wrapping_add(replica_number).into()),
        IpAddr::V6(v6) => IpAddr::V6(u128::from(v6).wrapping_add(replica_number.into()).into()),
    }
}
