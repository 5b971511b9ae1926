//! The fields of Resource, Group, Clone and Bundle documents, before defaults are applied.

use super::{
    AnyParam, InheritableSettings, RawAddress, RawDuration, RawFile, RawGate, RawName, RawOnChange, RawQuantity,
    RawSecret, RawSelector, RawString, RawUpdate, documents, inheritable,
};
use crate::address::parse_cidr;
use crate::schema::files::command_line;
use crate::schema::volume::RawVolume;
use hafen_model::spec::defaults;
use hafen_model::{
    HealthCheckMethod, Influence, MultipleActive, OnFail, OpName, QuorumLoss, Requires, Runtime, ScoresOf, TargetRole,
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::IpAddr;

inheritable! {
    /// Default settings for all resources.
    struct RawDefaults {}

    /// One service.
    struct RawResource {
        /// `ocf:PROVIDER:TYPE`, `systemd:UNIT`, or `ocf:hafen:External` for a service that hafen only watches. Agents
        /// of other classes (`CLASS:TYPE`) can appear in plans, but are never run.
        #[schemars(extend("format" = "hafen-agent"))]
        agent: String,
        /// The only nodes that may run it: names or `matchLabels`. hafen generates a required Location `NAME-nodes`.
        nodes: Option<RawSelector>,
        /// Parameters of the agent, which gets each as it is written, and of the templates, which get their types.
        /// Those of a systemd unit are only for its templates, and may be lists and maps.
        #[schemars(with = "Option<BTreeMap<String, AnyParam>>")]
        params: Option<BTreeMap<String, RawString>>,
        /// Secret parameters of the agent. They are stored encrypted or outside the manifests.
        secrets: Option<BTreeMap<String, RawSecret>>,
        /// A floating IP address such as `192.0.2.10/24` or `{ ip: …, interface: … }`, or a list of those. Each
        /// comes up before the service starts, or follows a clone's primary.
        address: Option<RawServiceAddresses>,
        /// A second copy of this service destroys nothing, so it fails over without fencing; default false. It needs
        /// three voters, and also applies to `address`.
        stateless: Option<bool>,
        /// Data that follows the service, by name. Each entry becomes a resource `SERVICE-NAME` that starts before it.
        volumes: Option<BTreeMap<String, RawVolume>>,
        /// Files that are rendered on each node that may run the service, by absolute path. Their templates see
        /// `params` and `secrets`.
        files: Option<BTreeMap<String, RawFile>>,
        /// A command that validates new files before they are installed, and must succeed within 10s. Only this command
        /// sees the new files at their final paths.
        check: Option<Vec<RawString>>,
        /// How the running service picks up changed files: Restart (default), Reload, Ignore, or a command. A
        /// promotable systemd unit also changes its role in this way.
        on_change: Option<RawOnChange>,
        /// A test of whether the running service works. A start or reload waits for it, and each monitor repeats it.
        health: Option<RawHealth>,
        /// Takes each instance out of a balancer's rotation while it starts, reloads or stops. A Balancer sets it.
        gate: Option<RawGate>,
        /// A command that succeeds if this replica is in sync with the primary. Only such a replica is promoted.
        promote_if: Option<Vec<RawString>>,
        /// A command that runs before a replica starts, if another replica was promoted since this one last ran.
        rejoin: Option<Vec<RawString>>,
        /// Commands for synchronous replication, and for promoting the most advanced replica.
        replication: Option<RawReplication>,
        /// Runs a replicated database with hafen's own program. It sets the commands and adds the files that you have not
        /// written.
        database: Option<RawDatabase>,
        /// How much of a node's capacity the resource needs.
        utilization: Option<BTreeMap<String, RawQuantity>>,
        /// The virtual machine or container resource inside which this resource runs; supported in plans only. This
        /// resource starts after the outer one on the same node, and its failure restarts the outer one.
        inside: Option<RawName>,
        /// The longest acceptable downtime after the resource fails or its node is lost; validation reports an error if
        /// the worst case is longer. With `monitorDeep`, the worst case includes the wait for that monitor.
        max_outage: Option<RawDuration>,
    }

    /// Replicated containers. Each replica has its own address, its own connection and one replica of the resource
    /// inside. Bundles can appear in plans, but are never run. The settings here apply to the address, the container
    /// and the connection; the resource inside has its own settings.
    struct RawBundle {
        container: RawContainer,
        /// The addresses of the containers, and how the cluster connects to them.
        network: Option<RawBundleNetwork>,
        /// Directories and files of the host that are mounted in each container.
        storage: Option<Vec<RawMount>>,
        /// The name of the resource that runs inside the container; default: only the image's own command runs.
        resource: Option<RawName>,
        /// Resources that depend on the bundle wait only for the replica on their own node; default false.
        interleave: Option<bool>,
        /// Which node's attributes hold the promotion scores of the inner resource: the container's or its host's;
        /// default Inside.
        scores_of: Option<ScoresOf>,
    }

    /// Resources that run together on one node. They start in order and stop in reverse order. A group starts only if
    /// all members can run, apart from one that is stopped on purpose and those after it.
    struct RawGroup {
        /// Names of resources.
        members: Vec<RawName>,
        /// The only nodes that may run it: names or `matchLabels`. hafen generates a required Location `NAME-nodes`.
        nodes: Option<RawSelector>,
    }

    /// Several instances of one resource or group. The instances of a promotable clone are called replicas.
    struct RawClone {
        /// The name of a resource or a group.
        resource: RawName,
        /// The only nodes that may run it: names or `matchLabels`. hafen generates a required Location `NAME-nodes`.
        nodes: Option<RawSelector>,
        /// The maximum number of instances; default one per node.
        #[schemars(range(max = 10_000))]
        max: Option<u32>,
        /// The maximum number of instances on one node; default 1.
        #[schemars(range(max = 10_000))]
        per_node: Option<u32>,
        /// Allows some of the instances to be promoted.
        promotable: Option<RawPromotable>,
        /// The agents of all instances are notified about operations on the other instances; default false.
        notify: Option<bool>,
        /// Resources that depend on the clone wait only for the instance on their own node; default false.
        interleave: Option<bool>,
        /// Instances start one after the other; default false.
        ordered: Option<bool>,
        /// Each instance is a different service, identified by its number; default false.
        globally_unique: Option<bool>,
        /// The number of running instances after which dependent resources may start; default: they wait for all
        /// instances that are starting.
        #[schemars(range(min = 1))]
        enough: Option<u32>,
        /// Changes reach one instance after the other, and a failure halts them; the default behind a Balancer. Without
        /// it, changed parameters of an agent restart all instances at once.
        update: Option<RawUpdate>,
    }
}

documents! {
    /// A replicated database that hafen's own program controls.
    struct RawDatabase {
        /// The server: PostgreSQL, MariaDB or Redis.
        engine: hafen_model::DatabaseEngine,
        /// The data directory.
        data: String,
        /// The TCP port; default: the usual one of the engine.
        #[schemars(range(min = 1))]
        port: Option<u16>,
        /// Each commit waits for the replicas that are in sync; default true. Redis is always asynchronous.
        synchronous: Option<bool>,
        /// A floating address for readers, such as `192.0.2.11/24`. It is on a replica that keeps up with the primary, or
        /// else on the primary.
        read_address: Option<String>,
        /// With false, a replica that is in sync takes over from a lost primary that could not be fenced; default true.
        /// Only for synchronous PostgreSQL.
        wait_for_fencing: Option<bool>,
    }

    /// How hafen controls the replication of a promotable resource.
    struct RawReplication {
        /// A command that makes the primary's commits wait for the nodes in its arguments, and prints the lag of each
        /// replica. It replaces `promoteIf`.
        sync: Option<Vec<RawString>>,
        /// A command that prints how much a replica has received, as a number. The highest one is promoted.
        position: Option<Vec<RawString>>,
        /// Writes are blocked while fewer replicas are in sync; default 0, so that a primary continues alone.
        min_in_sync: Option<u32>,
        /// The nodes whose replicas no commit waits for. Only `hafen promote --accept-loss` promotes one.
        async_nodes: Option<Vec<RawName>>,
    }

    /// A floating address on a certain network interface.
    struct RawInterfaceAddress {
        /// The address, such as `192.0.2.10/24`.
        ip: String,
        /// The interface; default: the one that is already in the network of the address.
        interface: Option<String>,
    }

    /// A health check. It has one of `command`, `http` and `tcp`, and runs on the node of the service. The host in
    /// `http` and `tcp` may be `{{ node.address }}`.
    struct RawHealth {
        /// A command that succeeds if the service works.
        command: Option<Vec<RawString>>,
        /// A URL that must answer a GET request with a status from 200 to 399. Certificates are not verified.
        #[schemars(extend("format" = "hafen-url"))]
        http: Option<String>,
        /// A `HOST:PORT` that must accept a connection.
        #[schemars(extend("format" = "hafen-host-port"))]
        tcp: Option<String>,
        /// The time between two checks. By default the check runs with each monitor, and that of an external service
        /// every second.
        interval: Option<RawDuration>,
        /// On how many nodes the check of an external service passes; default `AllNodes`.
        passes_on: Option<PassesOn>,
        /// How long one check may take; default 5s.
        timeout: Option<RawDuration>,
        /// The number of failed checks in a row at which the monitor fails; default 3.
        #[schemars(range(min = 1, max = 1_000))]
        failures: Option<u32>,
    }

    /// The containers of a bundle.
    struct RawContainer {
        runtime: Runtime,
        /// The name of the container image.
        image: String,
        /// The number of replicas; default 1, or the value of `promoted`.
        #[schemars(range(min = 1, max = 1_000))]
        replicas: Option<u32>,
        /// The maximum number of replicas on one node; default 1.
        #[schemars(range(min = 1))]
        per_host: Option<u32>,
        /// The maximum number of promoted replicas of the resource inside. By default that resource is not promotable.
        #[schemars(range(min = 1))]
        promoted: Option<u32>,
        /// Extra options for the command that runs the container.
        run_options: Option<String>,
        /// The command to run in the container instead of the image's own command.
        command: Option<String>,
    }

    struct RawBundleNetwork {
        /// The address of the first replica. The other replicas get the addresses after it.
        address: Option<RawAddress>,
        /// Prefix length of the addresses.
        #[schemars(range(min = 1, max = 128))]
        prefix: Option<u32>,
        /// The network interface that gets the addresses; default: the interface that is already in their network.
        interface: Option<String>,
        /// The port of the connection into each container; default 3121.
        #[schemars(range(min = 1, max = 65_535))]
        port: Option<u32>,
        /// The network mode of the container runtime, such as `host`.
        mode: Option<String>,
        /// The ports that are forwarded from each replica's address into its container: `"80"`, or `"8080:80"` if the
        /// container's port differs.
        publish: Option<Vec<RawString>>,
    }

    struct RawMount {
        /// The path on the host.
        from: String,
        /// The path in the container.
        to: String,
        /// Each replica mounts its own directory below `from`, named after the replica; default false.
        per_replica: Option<bool>,
        /// Mount options for the container runtime.
        options: Option<String>,
    }

    struct RawOperations {
        start: Option<RawOperation>,
        stop: Option<RawOperation>,
        monitor: Option<RawOperation>,
        /// The monitor for promoted instances, if they need a different one.
        monitor_promoted: Option<RawOperation>,
        /// A second monitor that is more thorough and runs less often. The regular monitor waits while it runs, and its
        /// failure counts as a failure of `monitor`.
        monitor_deep: Option<RawOperation>,
        promote: Option<RawOperation>,
        demote: Option<RawOperation>,
        notify: Option<RawOperation>,
        migrate_to: Option<RawOperation>,
        migrate_from: Option<RawOperation>,
        reload: Option<RawOperation>,
    }

    struct RawOperation {
        /// How often a monitor runs; default 10s, or 5m for `monitorDeep`. `0s` disables the monitor, and other
        /// operations ignore this field.
        interval: Option<RawDuration>,
        /// How long the operation may take; default 20s. The stop of a systemd unit gets 100s, or 10s more than the
        /// unit's `TimeoutStopSec` if that is longer.
        timeout: Option<RawDuration>,
        /// What happens after the operation fails; default Restart. Default for `stop`: Fence if fencing is enabled,
        /// otherwise Block.
        on_fail: Option<OnFail>,
        /// How thorough a monitor is: 0, 10, 20 or 30, passed to an OCF agent as `OCF_CHECK_LEVEL`; other operations
        /// ignore it. The default is 10 for `monitorDeep`, and otherwise the agent's own (usually 0).
        depth: Option<u32>,
    }

    #[derive(Copy)]
    struct RawFailure {
        /// The number of failures on one node after which the resource leaves it; default 3. 0: it never leaves.
        #[schemars(range(max = 1_000_000))]
        threshold: Option<u32>,
        /// Failures older than this expire; default 10m. `0s`: they never expire.
        timeout: Option<RawDuration>,
    }

    #[derive(Copy)]
    struct RawPromotable {
        /// The maximum number of promoted replicas; default 1.
        max: Option<u32>,
        /// The maximum number of promoted replicas on one node; default 1.
        per_node: Option<u32>,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
pub enum PassesOn {
    /// Each node can serve. If the check fails on all of them, the address stays where it is.
    AllNodes,
    /// Only the primary passes. No other node ever keeps the address.
    OneNode,
}

#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum RawServiceAddresses {
    One(String),
    OnInterface(RawInterfaceAddress),
    List(Vec<RawServiceAddress>),
}

#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum RawServiceAddress {
    Ip(String),
    OnInterface(RawInterfaceAddress),
}

impl RawServiceAddress {
    fn ip(&self) -> &String {
        match self {
            Self::Ip(ip) | Self::OnInterface(RawInterfaceAddress { ip, .. }) => ip,
        }
    }
}

impl RawContainer {
    pub fn replicas(&self) -> u32 {
        self.replicas.unwrap_or(defaults::bundle_replicas(self.promoted))
    }
}

impl RawResource {
    pub fn is_systemd_unit(&self) -> bool {
        self.agent.starts_with("systemd:")
    }

    /// The valid IP addresses in `address`.
    pub fn ip_addresses(&self) -> Vec<IpAddr> {
        let addresses = match &self.address {
            None => Vec::new(),
            Some(RawServiceAddresses::One(ip) | RawServiceAddresses::OnInterface(RawInterfaceAddress { ip, .. })) => {
                vec![ip]
            }
            Some(RawServiceAddresses::List(items)) => items.iter().map(RawServiceAddress::ip).collect(),
        };
        addresses.into_iter().filter_map(|text| Some(parse_cidr(text)?.0)).collect()
    }

    pub fn has_sync_command(&self) -> bool {
        self.replication.as_ref().is_some_and(|replication| replication.sync.is_some())
    }

    pub fn tracks_replicas(&self) -> bool {
        self.promote_if.is_some() || self.has_sync_command()
    }

    /// Whether the document describes a file set, even an empty one.
    pub fn has_file_set(&self) -> bool {
        self.files.is_some()
            || self.on_change.is_some()
            || self.health.is_some()
            || self.replication.is_some()
            || [&self.check, &self.promote_if, &self.rejoin].iter().any(|command| command.is_some())
    }
}

impl RawHealth {
    /// The methods that are set. A valid health check has exactly one.
    pub fn methods(&self) -> Vec<HealthCheckMethod> {
        let command = self.command.as_deref().map(command_line).map(HealthCheckMethod::Command);
        let http = self.http.clone().map(HealthCheckMethod::Http);
        let tcp = self.tcp.clone().map(HealthCheckMethod::Tcp);
        [command, http, tcp].into_iter().flatten().collect()
    }
}

impl RawOperations {
    /// The configured operations, each with its name. `monitor_deep` is not included, because it has no [`OpName`].
    pub fn configured(&self) -> impl Iterator<Item = (OpName, &RawOperation)> {
        [
            (OpName::Start, &self.start),
            (OpName::Stop, &self.stop),
            (OpName::Monitor, &self.monitor),
            (OpName::MonitorPromoted, &self.monitor_promoted),
            (OpName::Promote, &self.promote),
            (OpName::Demote, &self.demote),
            (OpName::Notify, &self.notify),
            (OpName::MigrateTo, &self.migrate_to),
            (OpName::MigrateFrom, &self.migrate_from),
            (OpName::Reload, &self.reload),
        ]
        .into_iter()
        .filter_map(|(name, operation)| operation.as_ref().map(|operation| (name, operation)))
    }
}

impl RawResource {
    pub fn is_stateless(&self) -> bool {
        self.stateless == Some(true)
    }

    /// False if it fails over when the lease of its node has expired.
    pub fn waits_for_fencing(&self) -> bool {
        !self.is_stateless() && self.database.as_ref().is_none_or(|database| database.wait_for_fencing != Some(false))
    }
}
