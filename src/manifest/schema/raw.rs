//! The types into which manifest documents are deserialized. Every field with a default is optional, and references are
//! not resolved.
//!
//! serde reads documents into these types, and the JSON Schemas are generated from the same types. The module
//! `structure` and editors check documents against those schemas, and `schemas/` holds a copy. The doc comments here
//! become the descriptions in the schemas.
//!
//! Deliberately absent: most defaults (`resolve`), and rules that involve several fields or documents (`check`).

use hafen_model::spec::defaults;
use hafen_model::{
    ConfirmedBy, Discovery, DriftPolicy, FenceWhen, FencingAction, Influence, MultipleActive, NodeRole, OnFail, OnLoss,
    OpName, OrderAction, OrderStrength, Placement, QuorumLoss, Requires, Role, Runtime, ScoresOf, Scoring,
    SignatureKind, Strength, TargetRole, Weekday,
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

pub use super::files::{RawFile, RawFiles, RawOnChange};
pub use super::guest::RawVirtualMachine;
use super::guest::{RawHosts, RawImage};
pub use super::rule::{RawCalendar, RawRule};
pub use super::scenario::{FailingOperation, RawExpectation, RawScenario, RawScenarioStep};
pub use super::source::RawSource;
pub use super::values::{
    NAME_PATTERN, RawAddress, RawDuration, RawName, RawQuantity, RawRange, RawSize, RawString, RawTimestamp, RawWeight,
    TimeOfDay, TimeZoneName,
};

macro_rules! documents {
    ($($(#[$meta:meta])* struct $name:ident { $($(#[$field_meta:meta])* $field:ident: $type:ty,)* })*) => { $(
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
        #[serde(rename_all = "camelCase", deny_unknown_fields)]
        pub struct $name { $($(#[$field_meta])* pub $field: $type,)* }
    )* };
}
pub(super) use documents;

/// Like `documents!`, but adds the fields that a Group, a Clone and the Cluster's defaults can set for their resources.
macro_rules! inheritable {
    ($($(#[$meta:meta])* struct $name:ident { $($(#[$field_meta:meta])* $field:ident: $type:ty,)* })*) => { $(
        documents! {
            $(#[$meta])*
            struct $name {
                $($(#[$field_meta])* $field: $type,)*
                /// Intervals, timeouts and reactions to failures, by operation.
                operations: Option<RawOperations>,
                /// The failure policy: after how many failures the resource leaves a node, and when failures expire.
                failure: Option<RawFailure>,
                /// How strongly the resource prefers to stay on its current node; default 1.
                #[schemars(range(min = -1_000_000, max = 1_000_000))]
                stickiness: Option<i32>,
                /// Resources with a higher priority are placed first, and keep running if there is not enough room for
                /// all; default 0.
                #[schemars(range(min = -1_000_000, max = 1_000_000))]
                priority: Option<i32>,
                /// The highest role that the resource may have; default Started.
                target_role: Option<TargetRole>,
                /// Whether hafen starts and stops the resource; default true. An unmanaged resource is only monitored.
                managed: Option<bool>,
                /// Whether the resource is in maintenance, where hafen does not start, stop or monitor it; default
                /// false.
                maintenance: Option<bool>,
                /// What must be true before a start; default Fencing if fencing is enabled, otherwise Quorum.
                requires: Option<Requires>,
                /// What a node without quorum does with the resource; default: the setting of the Cluster.
                quorum_loss: Option<QuorumLoss>,
                /// Whether the resource can move to another node while it runs; default false.
                migratable: Option<bool>,
                /// What happens when more replicas run than are allowed; default StopStart.
                multiple_active: Option<MultipleActive>,
                /// Whether this resource may cause a running resource that it is colocated with to move; default
                /// Always.
                influence: Option<Influence>,
            }
        }
        impl $name {
            /// The fields that a resource can inherit.
            pub fn inherited(&self) -> InheritableSettings<'_> {
                InheritableSettings {
                    operations: self.operations.as_ref(),
                    failure: self.failure,
                    stickiness: self.stickiness,
                    priority: self.priority,
                    target_role: self.target_role,
                    managed: self.managed,
                    maintenance: self.maintenance,
                    requires: self.requires,
                    quorum_loss: self.quorum_loss,
                    migratable: self.migratable,
                    multiple_active: self.multiple_active,
                    influence: self.influence,
                }
            }
        }
    )* };
}
pub(super) use inheritable;

/// The inheritable fields, as set in one document: a Resource, its Group, its Clone or the Cluster's defaults.
#[derive(Debug, Clone, Copy, Default)]
pub struct InheritableSettings<'a> {
    pub operations: Option<&'a RawOperations>,
    pub failure: Option<RawFailure>,
    pub stickiness: Option<i32>,
    pub priority: Option<i32>,
    pub target_role: Option<TargetRole>,
    pub managed: Option<bool>,
    pub maintenance: Option<bool>,
    pub requires: Option<Requires>,
    pub quorum_loss: Option<QuorumLoss>,
    pub migratable: Option<bool>,
    pub multiple_active: Option<MultipleActive>,
    pub influence: Option<Influence>,
}

inheritable! {
    /// Default settings for all resources.
    struct RawDefaults {}

    /// One service.
    struct RawResource {
        /// The agent: `ocf:PROVIDER:TYPE` or `systemd:UNIT`. Agents of other classes (`CLASS:TYPE`) can appear in
        /// plans, but are never run.
        #[schemars(extend("format" = "hafen-agent"))]
        agent: String,
        /// Parameters of the agent. All values are strings.
        params: Option<BTreeMap<String, RawString>>,
        /// Secret parameters of the agent. They are stored encrypted or outside the manifests.
        secrets: Option<BTreeMap<String, RawSecret>>,
        /// A floating IP address such as `192.0.2.10/24`, which comes up before the service starts, or follows a
        /// clone's primary. hafen generates a resource `NAME-address` for it, which `hafen render` shows.
        address: Option<String>,
        /// Files that are rendered on each node that may run the service, by absolute path. Their templates see
        /// `params` and `secrets`.
        files: Option<BTreeMap<String, RawFile>>,
        /// A command that validates new files before they are installed, and must succeed within 10s. Only this command
        /// sees the new files at their final paths.
        check: Option<Vec<RawString>>,
        /// How the running service picks up changed files: Restart (default), Reload, Ignore, or a command. A
        /// promotable systemd unit also changes its role in this way.
        on_change: Option<RawOnChange>,
        /// A command that succeeds if this replica has caught up with the primary. Only such a replica is promoted.
        promote_if: Option<Vec<RawString>>,
        /// A command that runs before a replica starts, if another replica was promoted since this one last ran.
        rejoin: Option<Vec<RawString>>,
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

    /// Resources that run together on one node. They start in order and stop in reverse order.
    struct RawGroup {
        /// Names of resources.
        members: Vec<RawName>,
    }

    /// Several replicas of one resource or group.
    struct RawClone {
        /// The name of a resource or a group.
        resource: RawName,
        /// The maximum number of replicas; default one per node.
        #[schemars(range(max = 10_000))]
        max: Option<u32>,
        /// The maximum number of replicas on one node; default 1.
        #[schemars(range(max = 10_000))]
        per_node: Option<u32>,
        /// Allows some of the replicas to be promoted.
        promotable: Option<RawPromotable>,
        /// The agents of all replicas are notified about operations on the other replicas; default false.
        notify: Option<bool>,
        /// Resources that depend on the clone wait only for the replica on their own node; default false.
        interleave: Option<bool>,
        /// Replicas start one after the other; default false.
        ordered: Option<bool>,
        /// Each replica is a different service, identified by its number; default false.
        globally_unique: Option<bool>,
        /// The number of running replicas after which dependent resources may start; default: they wait for all
        /// replicas that are starting.
        #[schemars(range(min = 1))]
        enough: Option<u32>,
    }
}

documents! {
    /// The name and labels of a document.
    struct RawMetadata {
        /// The name that other documents use to refer to this one.
        name: RawName,
        /// Labels. Location constraints can select nodes by their labels.
        labels: Option<BTreeMap<String, RawString>>,
        /// Notes for people and other tools. hafen ignores them.
        annotations: Option<BTreeMap<String, RawString>>,
    }

    /// Settings of the whole cluster. May be `{}`.
    struct RawCluster {
        /// When a silent node becomes suspect.
        detection: Option<RawDetection>,
        /// How lost nodes are switched off.
        fencing: Option<RawFencing>,
        /// What a node without quorum does with its resources; default Stop.
        quorum_loss: Option<QuorumLoss>,
        /// How long a known node may stay silent after the cluster starts, before it is fenced; default 2m.
        join_grace: Option<RawDuration>,
        /// A push that stops more resources than this needs the push option `-o allow-removals`; default 5. Resources
        /// stopped with `targetRole: Stopped` do not count.
        max_removals: Option<u32>,
        /// Whether resources may run on every node unless a constraint forbids it; default true. If false, they run
        /// only on nodes that a constraint allows.
        symmetric: Option<bool>,
        /// How the capacity of nodes influences the choice of a node; default Spread.
        placement: Option<Placement>,
        /// How placement scores are interpreted; default Plain. `hafen import pacemaker` sets this to Pacemaker.
        scoring: Option<Scoring>,
        /// A git repository that the cluster fetches from. Pushes to the nodes are still possible.
        source: Option<Box<RawSource>>,
        /// Lease times for nodes that are fenced by their own watchdog.
        watchdog: Option<RawWatchdog>,
        /// How many nodes, racks, links or fencing devices may fail at once; default 0. The manifests are refused
        /// unless every service still has a node to run on after any such failure, and the quorum remains.
        #[schemars(range(max = 2))]
        survive: Option<u8>,
        /// Whose signatures a commit needs, by the paths that it changes; default: no signatures are needed.
        signatures: Option<Vec<RawSignatureRule>>,
        /// Puts each new commit on trial: if the commit is not confirmed in time, the cluster returns to the last good
        /// commit. Without this field every commit counts as good.
        confirmation: Option<RawConfirmation>,
        /// What happens to an instance that runs on a node where the cluster did not start it; default Correct.
        drift_policy: Option<DriftPolicy>,
        /// When a commit may restart, move or stop services; default: at any time. Recovery from failures happens at
        /// any time.
        #[schemars(length(max = 50))]
        change_windows: Option<Vec<RawChangeWindow>>,
        /// The disk images and CD-ROM images that guests can use, by name.
        images: Option<BTreeMap<String, RawImage>>,
        /// How the hosts of guests connect to each other for DRBD replication and live migration.
        hosts: Option<RawHosts>,
        /// Default settings for all resources.
        defaults: Option<RawDefaults>,
    }

    /// A recurring time window in which commits may restart, move or stop services.
    struct RawChangeWindow {
        /// The days on which the window opens; default: every day.
        days: Option<Vec<Weekday>>,
        /// When the window opens, such as "22:00".
        from: TimeOfDay,
        /// When the window closes, such as "04:00". If this is not later than `from`, it closes on the next day.
        to: TimeOfDay,
        /// The time zone of `from` and `to`, such as Europe/Berlin; default UTC.
        time_zone: Option<TimeZoneName>,
    }

    /// The conditions under which a commit on trial is confirmed, and so not rolled back.
    struct RawConfirmation {
        /// The time within which a commit must be confirmed after it was accepted; default 10m.
        deadline: Option<RawDuration>,
        /// How long the cluster must stay healthy without interruption before the commit counts as healthy; default
        /// 10s.
        stable: Option<RawDuration>,
        /// Who confirms a commit; default Health.
        by: Option<ConfirmedBy>,
    }

    /// The timing of failure detection: either a `profile`, or `heartbeat` and `suspectAfter`.
    struct RawDetection {
        /// A preset for both times. Default sends a heartbeat every 100ms and suspects a node after 1500ms; Fast uses
        /// 50ms and 400ms.
        profile: Option<Profile>,
        /// How often each node sends a heartbeat.
        heartbeat: Option<RawDuration>,
        /// How long a node must be silent to become suspect.
        suspect_after: Option<RawDuration>,
    }

    /// How lost nodes are switched off.
    struct RawFencing {
        /// Whether lost nodes are fenced; default true. Without fencing, the resources of a lost node stay blocked
        /// until it is back or an operator confirms that it is off.
        enabled: Option<bool>,
        /// How long one fencing attempt may take, that is, one fencing level with all its devices; default 60s.
        timeout: Option<RawDuration>,
        /// What a fencing device does with a node; default Reboot.
        action: Option<FencingAction>,
        /// Ignore the result of a device that never passed a test; default false.
        require_tested: Option<bool>,
        /// A node that is fenced more often than this within one hour is left switched off; default 5.
        #[schemars(range(min = 1))]
        max_fences: Option<u32>,
        /// UNSAFE, only with `enabled: false`: a node that is silent for this long is taken to be off. Only plans use
        /// this; a running cluster waits for evidence.
        assume_off: Option<RawDuration>,
        /// Which lost nodes are fenced; default Needed.
        when: Option<FenceWhen>,
    }

    /// The timing of fencing by watchdog. These times bound how long an isolated node can keep running its resources.
    struct RawWatchdog {
        /// How long after its last acknowledged heartbeat a node counts as off; default 12s.
        lease_ttl: Option<RawDuration>,
        /// A node whose heartbeats were not acknowledged for this long stops its resources; default 1500ms.
        self_stop_after: Option<RawDuration>,
        /// How long an isolated node may take to stop its resources before it lets the watchdog reset it; default 2s.
        stop_budget: Option<RawDuration>,
        /// The timeout of the watchdog, in whole seconds; default 3s.
        timeout: Option<RawDuration>,
        /// The time from the watchdog's expiry until the machine has really stopped; default 1s.
        reset_latency: Option<RawDuration>,
        /// A safety margin that is added to the other watchdog times when `leaseTtl` is checked; default 1s.
        margin: Option<RawDuration>,
        /// The largest drift of a clock, in parts per million; default 1000.
        #[schemars(range(max = 100000))]
        drift_ppm: Option<u32>,
    }

    /// A commit that changes one of these paths must be signed by one of these signers. Otherwise it is refused.
    struct RawSignatureRule {
        /// Patterns, relative to the root of the repository. `*` and `?` match within a name, `**` matches across
        /// directories, and `prod/` stands for everything below that directory.
        paths: Vec<String>,
        /// The accepted form of signature; default Any.
        require: Option<SignatureKind>,
        signers: RawSigners,
    }

    /// The accepted signers, by their public keys.
    struct RawSigners {
        /// Lines of an `allowed_signers` file, see ssh-keygen(1): `ada@example.org ssh-ed25519 AAAA…`.
        ssh: Option<Vec<String>>,
        /// OpenPGP public keys, as `gpg --armor --export` prints them.
        gpg: Option<Vec<String>>,
        /// Files of the repository that contain such lines or keys. Paths are relative to the root of the repository.
        files: Option<Vec<String>>,
    }

    /// A machine and its role in the cluster.
    struct RawNode {
        /// The node's IP addresses, one for each network; the first network is called link 0. A running cluster needs
        /// at least one.
        addresses: Option<Vec<RawAddress>>,
        /// The role of the node; default Voter.
        role: Option<NodeRole>,
        /// Only with `role: Remote`: the resource that connects to the node. The node is available while that resource
        /// runs.
        connection: Option<RawName>,
        /// The capacity of the node, under names of your choice.
        capacity: Option<BTreeMap<String, RawQuantity>>,
        /// Fencing levels, in the order in which they are tried. Each level is a list of devices, all of which must
        /// succeed.
        fencing: Option<Vec<Vec<RawName>>>,
    }

    /// A device that switches nodes off.
    struct RawFencingDevice {
        /// A fence agent (`fence_…`), `redfish` or `watchdog`. `stonith:TYPE` is planned, but not used.
        #[schemars(extend("format" = "hafen-fence-agent"))]
        agent: String,
        /// Parameters of the agent. All values are strings.
        params: Option<BTreeMap<String, RawString>>,
        /// Secret parameters of the agent. They are stored encrypted or outside the manifests.
        secrets: Option<BTreeMap<String, RawSecret>>,
        /// For each node, the name by which the device knows it, such as a plug number; default the node's name.
        targets: Option<BTreeMap<String, RawString>>,
        /// How long one run of the agent may take; default 60s.
        timeout: Option<RawDuration>,
        /// How long to wait before the device is used; default 0s.
        delay: Option<RawDuration>,
        /// How often a failed try is repeated; default 2.
        #[schemars(range(max = 100))]
        retries: Option<u32>,
        /// The interval of the device's health check, in which each node that may need the device reads the power state
        /// of the device's targets; default 10m.
        check: Option<RawDuration>,
    }

    /// A secret, in one of three forms.
    struct RawSecret {
        /// The absolute path of a file on the node that runs the agent. The file contains the secret.
        #[schemars(extend("format" = "hafen-path"))]
        file: Option<String>,
        /// The secret, encrypted with age for the nodes that run the agent (`age --armor -r RECIPIENT`).
        age: Option<String>,
        /// A value of a SOPS file in the same repository.
        sops: Option<RawSops>,
    }

    /// A value of a SOPS file.
    struct RawSops {
        /// The path of the SOPS file, relative to this manifest: `secrets.enc.yaml`, `../db.enc.json`.
        file: String,
        /// The path of keys to the value, joined by dots: `db.password`.
        key: String,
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
        /// Failures older than this are forgotten; default 10m. `0s`: they are never forgotten.
        timeout: Option<RawDuration>,
    }

    #[derive(Copy)]
    struct RawPromotable {
        /// The maximum number of promoted replicas; default 1.
        max: Option<u32>,
        /// The maximum number of promoted replicas on one node; default 1.
        per_node: Option<u32>,
    }

    /// An ordering constraint: the action `then` happens after the action `first`. Alternatively, `sets` lists sets of
    /// resources that act one after the other.
    struct RawOrder {
        first: Option<RawOrderFirst>,
        then: Option<RawOrderEnd>,
        /// An alternative to `first` and `then`: the constraint sets act one after the other.
        sets: Option<Vec<RawOrderSet>>,
        /// How strict the order is; default Required.
        strength: Option<OrderStrength>,
        /// The opposite actions happen in the opposite order; default true.
        symmetric: Option<bool>,
    }

    struct RawOrderFirst {
        /// A resource, group or clone.
        resource: Option<RawName>,
        /// An alternative to `resource`: `then` waits for any one of these resources.
        any_of: Option<Vec<RawName>>,
        /// If `first` is a clone, one of its replicas is enough, and `then` does not wait for the others; default
        /// false.
        any_copy: Option<bool>,
        /// The action that is ordered; default Start, for `first` and `then`.
        action: Option<OrderAction>,
    }

    struct RawOrderEnd {
        /// A resource, group or clone.
        resource: RawName,
        /// The action that is ordered; default Start, for `first` and `then`.
        action: Option<OrderAction>,
    }

    struct RawOrderSet {
        /// Resources, groups or clones.
        members: Vec<RawName>,
        /// Whether the members of this constraint set act one after the other; default true.
        sequential: Option<bool>,
        /// Whether the next constraint set waits for all members of this one; default true. If false, one member is
        /// enough.
        require_all: Option<bool>,
        /// The action that is ordered; default Start.
        action: Option<OrderAction>,
    }

    /// A colocation constraint: `resource` runs on the same node as `with`, or avoids that node. Alternatively, `sets`
    /// lists sets of resources, each of which is placed with the next set.
    struct RawColocation {
        /// A resource, group or clone.
        resource: Option<RawName>,
        /// The constraint applies only in this role.
        role: Option<Role>,
        with: Option<RawColocationEnd>,
        /// An alternative to `resource` and `with`: each constraint set is placed with the next one.
        sets: Option<Vec<RawColocationSet>>,
        /// Whether the constraint is mandatory or a preference, and whether it attracts or repels; default Required.
        strength: Option<Strength>,
        /// The weight of a Preferred or Avoid constraint: 0 to 999999, or Infinite; default 100.
        weight: Option<RawWeight>,
        /// The name of a node label: the two resources then run on nodes that have the same value of this label. By
        /// default they run on the same node.
        node_label: Option<String>,
        /// Whether `resource` may cause a move of `with`; default: the setting of `resource`.
        influence: Option<Influence>,
    }

    struct RawColocationEnd {
        /// A resource, group or clone.
        resource: RawName,
        /// The constraint applies only in this role.
        role: Option<Role>,
    }

    struct RawColocationSet {
        /// Resources, groups or clones.
        members: Vec<RawName>,
        /// Whether each member is placed with the member before it (default true); Forbidden and Avoid keep all members
        /// apart. If true, only the first member is tied to the last member of the next constraint set.
        sequential: Option<bool>,
        /// The constraint applies only in this role.
        role: Option<Role>,
        /// The strength of the colocation between the members of this constraint set; default: the strength of the
        /// whole constraint.
        strength: Option<Strength>,
        /// The weight between the members of this constraint set, if their strength is Preferred or Avoid.
        weight: Option<RawWeight>,
    }

    /// The nodes on which a resource runs or does not run.
    struct RawLocation {
        /// A resource, group or clone.
        resource: RawName,
        /// The selected nodes: names, `matchLabels` or a `rule`.
        nodes: RawSelector,
        /// The constraint applies only in this role.
        role: Option<Role>,
        /// Whether the constraint is mandatory or a preference, and whether it attracts or repels; default Required.
        strength: Option<Strength>,
        /// The weight of a Preferred or Avoid constraint: 0 to 999999, or Infinite; default 100. With `0` the
        /// constraint only allows the node, which matters if the Cluster has `symmetric: false`.
        weight: Option<RawWeight>,
        /// An alternative to `weight`: the name of a label or attribute that holds each node's weight. A node that
        /// lacks it may not run the resource.
        weight_from: Option<String>,
        /// Whether the selected nodes are probed for the resource before it is started; default Always.
        discovery: Option<Discovery>,
    }

    /// Resources that may run, or be promoted, only while this site holds the ticket.
    struct RawTicket {
        /// The ticket's name, as the ticket manager knows it.
        ticket: String,
        /// Resources, groups or clones.
        resources: Vec<RawName>,
        /// The role that needs the ticket. With Promoted only promotion needs it; by default the resources need it to
        /// run at all.
        role: Option<Role>,
        /// What happens to the resources when the site loses the ticket; default Stop, or Demote if `role` is Promoted.
        on_loss: Option<OnLoss>,
    }

    /// Selects nodes by their labels or by a rule.
    struct RawNodes {
        /// A node must have all these labels with these values.
        match_labels: Option<BTreeMap<String, RawString>>,
        /// A condition on labels, on attributes that agents set, and on the time.
        rule: Option<RawRule>,
    }
}

#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum RawSelector {
    Names(Vec<RawName>),
    Nodes(Box<RawNodes>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
pub enum Profile {
    Default,
    Fast,
}

impl RawNode {
    pub fn role(&self) -> NodeRole {
        self.role.unwrap_or(defaults::NODE_ROLE)
    }
}

impl RawLocation {
    pub fn strength(&self) -> Strength {
        self.strength.unwrap_or(defaults::STRENGTH)
    }
}

impl RawContainer {
    pub fn replicas(&self) -> u32 {
        self.replicas.unwrap_or(defaults::bundle_replicas(self.promoted))
    }
}

/// Whether an optional map, such as `params` or `secrets`, has this key.
pub fn has_key<T>(map: &Option<BTreeMap<String, T>>, key: &str) -> bool {
    map.as_ref().is_some_and(|map| map.contains_key(key))
}

impl RawResource {
    pub fn is_systemd_unit(&self) -> bool {
        self.agent.starts_with("systemd:")
    }
    /// Whether the document describes a file set, even an empty one.
    pub fn has_file_set(&self) -> bool {
        self.files.is_some()
            || self.on_change.is_some()
            || [&self.check, &self.promote_if, &self.rejoin].iter().any(|command| command.is_some())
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
