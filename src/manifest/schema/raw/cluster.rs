//! The fields of Cluster, Node and FencingDevice documents, before defaults are applied.

use super::{
    RawAddress, RawDefaults, RawDuration, RawName, RawQuantity, RawSecret, RawSource, RawString, TimeOfDay,
    TimeZoneName, documents,
};
use crate::schema::guest::{RawHosts, RawImage};
use crate::schema::notify::{RawDeadMansSwitch, RawReceiver};
use hafen_model::spec::defaults;
use hafen_model::{
    ConfirmedBy, DriftPolicy, FenceWhen, FencingAction, NodeRole, Placement, QuorumLoss, Scoring, SignatureKind,
    Weekday,
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

documents! {
    /// Settings of the whole cluster. May be `{}`.
    struct RawCluster {
        /// When a node that does not respond becomes suspect.
        detection: Option<RawDetection>,
        /// How lost nodes are fenced.
        fencing: Option<RawFencing>,
        /// Lets one of exactly two nodes continue alone when it has lost the other; `{}` is enough. Without this field,
        /// two nodes need a witness.
        pair: Option<RawPair>,
        /// Routers to ping; addresses and guests leave a node that reaches none of those in their subnet. A router in no
        /// subnet of the node counts for all of them.
        #[schemars(length(max = 16))]
        ping: Option<Vec<RawAddress>>,
        /// What a node without quorum does with its resources; default Stop.
        quorum_loss: Option<QuorumLoss>,
        /// How long the cluster waits at startup for a known node to respond before fencing it; default 2m.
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
        /// Verifies each new commit: if it is not confirmed in time, the cluster rolls back to the last good
        /// revision. Without this field every commit counts as good.
        confirmation: Option<RawConfirmation>,
        /// What happens to an instance that runs on a node where the cluster did not start it; default Correct.
        drift_policy: Option<DriftPolicy>,
        /// When a commit may restart, move or stop services; default: at any time. Recovery from failures happens at
        /// any time.
        #[schemars(length(max = 50))]
        change_windows: Option<Vec<RawChangeWindow>>,
        /// The webhooks and commands that get notifications of outages, other problems, fencing and a lost quorum.
        #[schemars(length(max = 100))]
        notify: Option<Vec<RawReceiver>>,
        /// A URL that the leader calls regularly, so that another service notices when the whole cluster is down.
        dead_mans_switch: Option<Box<RawDeadMansSwitch>>,
        /// Your own certificate for the console and the API. Clients get it if they use one of its DNS names.
        tls: Option<Box<RawSiteCertificate>>,
        /// The disk images and CD-ROM images that guests can use, by name.
        images: Option<BTreeMap<String, RawImage>>,
        /// How the hosts of guests connect to each other for DRBD replication and live migration.
        hosts: Option<RawHosts>,
        /// Default settings for all resources.
        defaults: Option<RawDefaults>,
    }

    /// A certificate for the console and the API. Each node reads its files again every 10s.
    struct RawSiteCertificate {
        /// The certificate and its chain, with the private key unless `key` is set.
        certificate: RawPemFile,
        /// The private key.
        key: Option<RawPemFile>,
    }

    /// A file in PEM format, which must exist on each node.
    struct RawPemFile {
        /// The absolute path of the file.
        #[schemars(extend("format" = "hafen-path"))]
        file: String,
    }

    /// How the two nodes of a pair break a tie. They take turns, so that they do not try at the same time.
    struct RawPair {
        /// How long a power-off may take before the other node's turn begins; default 10s, or 1s with `disk`.
        delay: Option<RawDuration>,
        /// Addresses of routers. A node that reaches one of them goes before a node that reaches none.
        #[schemars(length(max = 8))]
        ping: Option<Vec<RawAddress>>,
        /// A blank disk of at least 1 MiB that both nodes share, such as `/dev/disk/by-id/wwn-0x600…`. It breaks a
        /// tie instead of fencing, so watchdogs are enough to fence the nodes.
        disk: Option<String>,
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

    /// The conditions under which a new commit is confirmed instead of rolled back.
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
        /// A preset for both times. Default sends a heartbeat every 100ms and suspects a node after 3500ms; Fast uses
        /// 50ms and 400ms.
        profile: Option<Profile>,
        /// How often each node sends a heartbeat.
        heartbeat: Option<RawDuration>,
        /// How long a node may send no heartbeat before it becomes suspect.
        suspect_after: Option<RawDuration>,
    }

    /// How lost nodes are fenced.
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
        /// A node that is fenced more often than this within one hour is left powered off; default 5.
        #[schemars(range(min = 1))]
        max_fences: Option<u32>,
        /// UNSAFE, only with `enabled: false`: a node that does not respond for this long is assumed to be off. Only
        /// plans use this; a running cluster waits until the node is confirmed off.
        assume_off: Option<RawDuration>,
        /// Which lost nodes are fenced; default Needed.
        when: Option<FenceWhen>,
    }

    /// The timing of fencing by watchdog. These times bound how long an isolated node can keep running its resources.
    #[derive(Default)]
    struct RawWatchdog {
        /// How long after its last acknowledged heartbeat a node counts as off; default 19s, or what the other times
        /// need if `suspectAfter` is longer than its default.
        lease_ttl: Option<RawDuration>,
        /// A node whose heartbeats were not acknowledged for this long stops its resources; default `suspectAfter`
        /// plus 3s and at least 6500ms, or 1500ms if `leaseTtl` is set.
        self_stop_after: Option<RawDuration>,
        /// How long an isolated node may take to stop its resources before it lets the watchdog reset it; default 2s.
        stop_budget: Option<RawDuration>,
        /// The timeout of the watchdog, in whole seconds; default `suspectAfter` plus 500ms and at least 4s, or 3s if
        /// `leaseTtl` is set.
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
        #[schemars(extend("format" = "hafen-texts"))]
        ssh: Option<Vec<String>>,
        /// OpenPGP public keys, as `gpg --armor --export` prints them.
        #[schemars(extend("format" = "hafen-texts"))]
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

    /// A device that powers off nodes.
    struct RawFencingDevice {
        /// A fence agent (`fence_…`), `redfish` or `watchdog`. `stonith:TYPE` is supported only in plans.
        #[schemars(extend("format" = "hafen-fence-agent"))]
        agent: String,
        /// Parameters of the agent. All values are strings.
        params: Option<BTreeMap<String, RawString>>,
        /// Secret parameters of the agent. They are stored encrypted or outside the manifests.
        secrets: Option<BTreeMap<String, RawSecret>>,
        /// For each node, the name by which the device knows it, such as a plug number; default the node's name.
        targets: Option<BTreeMap<String, RawString>>,
        /// How long one request to the device may take, with its retries; default 60s.
        timeout: Option<RawDuration>,
        /// How long to wait before the device is used; default 0s.
        delay: Option<RawDuration>,
        /// How many times a failed agent call is retried; default 2.
        #[schemars(range(max = 100))]
        retries: Option<u32>,
        /// The interval of the device's health check, in which each node that may need the device reads the power state
        /// of the device's targets; default 10m.
        check: Option<RawDuration>,
        /// Whether a node that reads "off" may resume from saved memory, so that fencing must switch it on and off again.
        /// The default is true, which BMCs and power switches ignore.
        saved_memory: Option<bool>,
    }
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
