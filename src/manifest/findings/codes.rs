//! All codes of findings, each with its severity and explanation: `hafen explain CODE`.
//!
//! Codes are stable: the code of a removed finding is never used for another one. The first two digits of a code give
//! its group: 01 syntax (from 0190 on: which files are read), 02 structure, 03 values, 04 references and names, 05
//! meaning, 06 agents, 07 guarantees (`survive`, `maxOutage`, signatures), 08 files of services, 09 the list of
//! findings itself, 10 virtual machines. A new finding takes the number after the last of its group.

use super::examples::{self, ExampleKind};
use hafen_model::Severity;
use std::fmt;

macro_rules! codes {
    ($($name:ident = $number:literal $severity:ident $title:literal $text:literal)*) => {
        /// The code of a finding, which says what is wrong.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code { $(#[doc = $title] $name = $number,)* }

        impl Code {
            /// All codes, in ascending order.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            pub fn severity(self) -> Severity {
                match self { $(Self::$name => Severity::$severity,)* }
            }
            /// Whether such a finding also prevents computing a plan. Semantic errors and agent errors do not: a
            /// cluster cannot run those manifests, but the desired state is still clear.
            pub fn prevents_planning(self) -> bool {
                !matches!(self as u16, 500..800 | 1007)
            }
            /// Whether the finding is about missing agents or their parameters.
            pub fn is_about_agents(self) -> bool {
                matches!(self as u16, 600..700)
            }
            /// Whether a `# hafen: ignore[CODE]` comment can suppress the finding. Most errors cannot be waived,
            /// because such manifests are unreadable, meaningless or unsafe. Errors based on agent metadata can be
            /// waived, because the metadata may be wrong. `LossNotSurvived` can be waived too, because a resource may
            /// be meant to wait for its node.
            pub fn can_be_waived(self) -> bool {
                match self.severity() {
                    Severity::Error => self.is_about_agents() || self == Self::LossNotSurvived,
                    Severity::Warning | Severity::Note => !matches!(self as u16, 900..1000),
                }
            }
            /// A title of one line, in lower case.
            pub fn title(self) -> &'static str {
                match self { $(Self::$name => $title,)* }
            }
            /// Why the finding matters, and what to do.
            pub fn explanation(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

codes! {
    NotText = 101 Error "the file is not text"
        "Manifests must be UTF-8, or UTF-16 with a byte order mark, and must not contain control characters. Convert the file with iconv, or remove the character."
    Syntax = 102 Error "invalid YAML syntax"
        "The finding names common mistakes: a missing `:` or a missing space after it, an unclosed quote or bracket, a string that needs quotes, or inconsistent indentation. Otherwise it shows the parser's message, and the cause may be in an earlier line. The documents after the next `---` are still read."
    TabCharacter = 103 Error "a tab where YAML requires spaces"
        "YAML indents with spaces only, and separates a key from its value with a space. Configure your editor to insert spaces, or replace the tab."
    DuplicateKey = 104 Error "duplicate key"
        "YAML requires unique keys. Most parsers silently use the last one, so one of the two settings would be lost."
    UnsupportedYaml = 105 Error "unsupported YAML feature"
        "Tags, merge keys, lists or maps as keys, and recursive aliases are refused, because YAML parsers interpret them differently. Anchors and aliases of plain values work."
    LimitExceeded = 106 Error "a size or nesting limit is exceeded"
        "hafen limits file size, nesting, aliases, the number of pairs that constraint sets expand to, and the number of syntax errors, so that a damaged or hostile file cannot stop the cluster. A file may be up to 16 MiB, and its anchors and aliases may add another 16 MiB."
    Yaml11Ambiguity = 107 Error "a value that YAML 1.1 and 1.2 read differently"
        "`no`, `on`, `0777`, `1_000` and `12:30` are a string or a decimal number in YAML 1.2, and a boolean, an octal number or seconds in YAML 1.1. Other tools that process the file may rewrite such a value. Put it in quotes if you mean a string; write `true` or `false` if you mean a boolean."
    FieldReadAsContinuation = 108 Warning "a value that continues on the next line"
        "A line that is indented deeper than the field above it, and has no space after its `:`, continues the value of that field. So `user:root` is not a field, but the end of another field's value. Add the space and fix the indentation. If you meant one string, put it in quotes."
    UnusableFile = 190 Error "a file or directory that cannot be used"
        "Manifests must be regular files in the repository. Symbolic links, submodules and Git LFS pointers refer to content elsewhere, so the cluster's configuration could change without a commit. Commit the manifests themselves instead."
    FileNotRead = 191 Warning "a file that looks like a manifest but is not read"
        "The file name of a manifest ends in `.yaml` or `.yml`, in upper or lower case. A file with another name is not read, so the cluster does not run what it describes. Rename the file. If hafen should ignore it, begin its name with a dot."
    EncryptedManifest = 192 Error "a manifest with SOPS-encrypted values outside `params`"
        "A manifest is checked and planned without any key, so only values in `params` may be encrypted. Each encrypted parameter becomes a secret with the same name. Decrypt the file, and encrypt only these values: `sops encrypt --encrypted-regex '^password$' --in-place FILE`."

    NotADocument = 201 Error "a document that is not a map"
        "A manifest is a map with apiVersion, kind, metadata and spec. Several manifests in one file are separated by a `---` line."
    UnknownApiVersion = 202 Error "an unknown apiVersion"
        "This version of hafen reads `hafen/v1alpha1`."
    UnknownKind = 203 Error "an unknown kind"
        "The kinds are Cluster, Node, FencingDevice, Resource, Group, Clone, Bundle, VirtualMachine, Files, Order, Colocation, Location, Ticket, Scenario and Overlay."
    UnknownField = 204 Error "an unknown field"
        "A misspelled field would silently have no effect, so unknown fields are refused. `hafen schema` prints all fields."
    MissingField = 205 Error "a required field is missing"
        "This field has no default. Add it to the document."
    WrongType = 206 Error "a value of the wrong type"
        "The field needs a string, a number, a boolean, a list or a map, but the value has a different type. A quoted `\"5\"` is a string; an unquoted `5` is a number."
    NoValue = 207 Error "a field without a value"
        "A field that is written but left empty is `null` in YAML. Give it a value, or remove the line to get the default."

    UnknownValue = 301 Error "a value that is not one of the allowed choices"
        "The field accepts only a fixed list of values, which are case-sensitive."
    BadDuration = 302 Error "invalid duration"
        "A duration needs a unit: `250ms`, `10s`, `1m30s`, `2h`, `1d`. A bare number is refused, because it could mean seconds or milliseconds."
    BadName = 303 Error "invalid name"
        "A name begins with a letter, a digit or `_`. It may also contain `.` and `-`, and has at most 128 characters."
    BadAddress = 304 Error "invalid node address"
        "Write an IPv4 or IPv6 address without a prefix length. Host names are refused, because the cluster must not depend on DNS to find its nodes."
    OutOfRange = 305 Error "a number out of range"
        "The message shows the allowed range."
    NotAString = 306 Error "a parameter that is not a string"
        "Agents take their parameters as strings, so a list or a map cannot reach them. The parameters of a fencing device, labels and the keys of maps need quotes if they look like a number or a boolean."
    BadAgent = 307 Error "invalid agent name"
        "Write `ocf:PROVIDER:TYPE`, such as `ocf:heartbeat:IPaddr2`, or `systemd:UNIT`. For a fencing device, write the name of a fence agent (`fence_…`), `redfish` or `watchdog`."
    ZeroDuration = 308 Error "a timeout of zero"
        "A timeout of zero would make every action fail immediately. Remove the field to get the default."
    BadPath = 309 Error "not an absolute path"
        "The daemon reads secrets on the node, so a relative path has no defined meaning. Write a path that begins with `/`."
    WrongVariableValue = 310 Error "a value that does not match the type of its variable"
        "A variable of an Overlay has a type: String, Integer, Duration, Boolean, Enum (one of its `choices`) or List (of strings). Values and defaults are checked against the type, even if the variable is unused. Values are literal: they cannot refer to other variables."
    BadVariableReference = 311 Error "a malformed variable reference"
        "In manifests with an Overlay, `${name}` is replaced by the value of a variable. It can be a whole scalar value or part of a string, but cannot be used in keys. The braces contain only the name, which begins with a letter or `_`. Write `$${` for a literal `${`."

    BadUrl = 313 Error "invalid URL"
        "The URL of a git server or a web page begins with `https://` and a host name, as in a browser."
    BadProject = 314 Error "invalid project name for the git server"
        "For GitHub and Gitea, write `OWNER/REPOSITORY`. For GitLab, write `GROUP/PROJECT` with any subgroups in between, or the project's number in quotes. Do not write a URL or the suffix `.git`."
    ConfusableCharacter = 315 Warning "an invisible or look-alike character"
        "Text copied from a web page or a word processor can contain no-break spaces, invisible characters, curly quotes and dashes. Agents receive them unchanged, so an option or a path differs from what you see. Retype the text, or suppress the finding if the character is intended."
    NonStandardDepth = 316 Warning "a monitor depth that OCF does not define"
        "OCF defines the depths 0, 10, 20 and 30; a higher depth is a more thorough check. Some agents, such as `ocf:heartbeat:Filesystem`, fail at any other number, so their service is restarted repeatedly. The agent's manual lists the supported depths (`OCF_CHECK_LEVEL`)."
    BadCheckPath = 317 Error "an invalid path in a Balancer"
        "The path begins with `/`, and that of a check may have a query. It is written into HAProxy's configuration, so spaces, quotes and other special characters must be percent-encoded."

    DuplicateName = 401 Error "duplicate name"
        "Resources, groups and clones share one namespace; every other kind has its own. The message shows where the name was first used."
    UnknownReference = 402 Error "a reference to something that does not exist"
        "No manifest defines this name. Names are case-sensitive."
    NoCluster = 403 Error "no Cluster document"
        "The manifests must contain exactly one document of kind Cluster. An empty directory is refused, because deploying it would stop every service."
    SeveralClusters = 404 Error "more than one Cluster document"
        "One directory of manifests describes one cluster. Put each cluster in its own directory, and set `source.path` in its Cluster document."
    DuplicateAddress = 405 Error "two nodes with the same address"
        "Each address must belong to exactly one node. The message shows where the address was first used."
    ResourceInTwoGroups = 406 Error "a resource in two groups"
        "A group keeps its members on one node and starts them in order. A resource can be in only one group, and only once."
    WrongReferenceKind = 407 Error "a reference to the wrong kind"
        "Group members must be resources. A clone refers to a resource or a group. A clone of a clone is refused, as are two clones of the same resource and a clone of a group member (clone the group instead)."
    UndefinedVariable = 411 Error "a variable that is not declared, or has no value"
        "Declare each variable with its type under `variables` of an Overlay, in the cluster's directory or in one of its bases. If the variable has no `default`, every cluster must set it under `values`."
    UnknownPatchTarget = 412 Error "a patch of something that does not exist"
        "A patch selects a document of the overlay's bases by kind and name, after variables are replaced. It cannot change the kind or the name. The paths under `remove` are those that `hafen diff` prints. A patch that matches nothing would silently have no effect, so it is refused."
    DuplicatePatch = 413 Error "two patches of the same field"
        "The result would depend on the order of the two patches. Keep one. An overlay that builds on this one may patch the field again."
    BadOverlayBase = 414 Error "a base that cannot be used"
        "A base is a directory in the same repository, with a path relative to the Overlay's file. It must contain manifests, may be listed only once, and must not form a cycle with other bases."
    SeveralOverlays = 415 Error "more than one Overlay"
        "A directory has at most one Overlay, and hafen reads one cluster at a time. In a repository with several clusters, select the directory of one: `hafen validate clusters/prod`. For pushes, set `source.path` in the Cluster."

    OrderCycle = 501 Error "order constraints that form a cycle"
        "Each action in the cycle would wait for the next one, so none would ever start. Remove one of the constraints in the message, or make it `Advisory`. Some orders are implicit: group members start in order, and a promotion follows the start."
    AdvisoryOrderCycle = 502 Warning "advisory order constraints that form a cycle"
        "The required orders are kept. The advisory orders in the cycle cannot all be kept, and it is undefined which one is ignored."
    SelfReference = 503 Error "a constraint between a resource and itself"
        "Both sides of the constraint are the same resource, or one side contains the other."
    ContradictingConstraints = 504 Error "constraints that contradict each other"
        "The constraints cannot all be satisfied, so the resource would have no eligible node. Weaken one to `Preferred` or `Avoid`, or remove it."
    NoFencing = 505 Error "a node that cannot be fenced"
        "If this node stops responding, its services may still be running. A service that must run only once cannot start elsewhere until the node is confirmed off, and that needs a fencing device. Give the node `fencing` levels, write `stateless: true` in a service whose second copy destroys nothing, restrict the resource to one node, or set `fencing.enabled: false` and accept that an operator must confirm each lost node."
    FencingDisabled = 506 Warning "fencing is disabled"
        "When a node is lost, its resources start elsewhere only after the node has rebooted and returned, or an operator has confirmed that it is off. Only services with `stateless: true` do not wait for that."
    AssumeOff = 507 Warning "unresponsive nodes are assumed to be off"
        "UNSAFE: a node that is running but does not respond is treated as off, so its resources run twice. Data on shared storage will be damaged."
    TwoVoters = 508 Warning "two voters without a witness"
        "If either voter is lost, the other has no majority and stops the services that need quorum. With `pair: {}` in the Cluster, it fences the lost voter and continues alone. Or add a third voter, or a node with `role: Witness`, which runs no services and can be a very small machine."
    EvenVoters = 509 Warning "an even number of voters"
        "An even number of voters tolerates no more failures than the odd number below it, and can split into two halves that both lack quorum. Give one voter `role: Agent`, or add a voter."
    NoVoters = 510 Warning "no voters"
        "Without a voter the cluster cannot make decisions, so a running cluster refuses these manifests."
    TooManyVoters = 511 Warning "more than seven voters"
        "Every decision waits for a majority, so more than seven voters make the cluster slower but not safer. Give the other nodes `role: Agent`."
    FencingCannotProveOff = 512 Error "a fencing device that cannot confirm that a node is off"
        "Some fence agents leave the node running, with its services and addresses. They only cut off storage (`fence_scsi`, `fence_mpath`), close switch ports (`fence_brocade`, `fence_cisco_mds`, `fence_ifmib`, `fence_sanbox2`), move virtual machines (`fence_compute`, `fence_evacuate`), block the network (`fence_azure_arm` with `network-fencing`), write a message that the node may never read (`fence_sbd`) or observe (`fence_crosslink`, `fence_heuristics_ping`, `fence_kdump`, `fence_ack_manual`). An agent without the `status` action may cut power, but cannot verify the result. Neither kind confirms that the node is off, so hafen does not run them, alone or with other devices in a level. Use a device that powers off the node and reports its power state."
    NotPromotable = 513 Error "a promoted role for a resource that is not promotable"
        "Only a Clone with `promotable` has promoted replicas. Refer to the clone, and give it `promotable: { max: 1 }`."
    NoEffect = 514 Warning "a setting that has no effect"
        "The field is valid, but it is ignored in combination with the other settings."
    ContradictingFields = 515 Error "fields that cannot be combined"
        "Remove one of the two fields."
    SuspectAfterWithinHeartbeat = 516 Error "failure detection that cannot work"
        "`suspectAfter` must be longer than `heartbeat`, or every node would always be suspect."
    SuspectAfterTooShort = 517 Warning "failure detection with too little margin"
        "With this timing, one or two lost packets make a node suspect, and a suspect node is fenced. Make `suspectAfter` at least three times `heartbeat`."
    SecretInParams = 518 Warning "a secret in plain text"
        "Manifests are stored in git and in every backup of it. Write the secret to a file on the nodes with mode 0600, and refer to it: `secrets: { password: { file: /etc/hafen/secrets/NAME } }`. Or encrypt it for the nodes with age or SOPS: `secrets: { password: { age: … } }`."
    RunsNowhere = 519 Warning "a resource with no eligible node"
        "The Locations in the message exclude every node that can run resources. `Forbidden` excludes the nodes that it selects, and `Required` excludes all other nodes. So two `Required` Locations with no node in common exclude every node."
    LabelsMatchNoNode = 520 Warning "labels that no node has"
        "The constraint applies to no node. Labels must match exactly."
    UnusedDevice = 521 Note "a fencing device that no node uses"
        "The device is not listed in any fencing level. Add it to `fencing` of a Node, or remove it."
    EmptyList = 522 Error "a list that must not be empty"
        "A group needs members, a fencing level needs devices, a node needs addresses, and a constraint needs nodes."
    QuorumLossConflictsWithWatchdog = 523 Error "a resource that keeps running without quorum on a node with only watchdog fencing"
        "Watchdog fencing is safe only because a node that loses quorum stops its resources or is reset. A resource that is frozen or demoted instead would keep running. Set `quorumLoss` to `Stop` or `Fence`, or give the node another fencing device."
    TooFewVotersForWatchdog = 524 Warning "watchdog fencing with too few voters"
        "An expired watchdog confirms that a node is off only if a majority of the voters agrees without that node. This needs at least three voters; a witness counts as one. Two nodes need `pair` with a shared `disk` instead."

    NoAddress = 525 Error "a node without addresses"
        "The other nodes cannot reach this node. Add one address per network: `addresses: [192.0.2.1]`. Imported manifests have no addresses, because a CIB does not contain them. You can still compute a plan (`hafen plan DIR --state FILE`)."
    SupportedOnlyInPlans = 526 Warning "a feature that is supported only in plans"
        "Remote nodes (`role: Remote`), resources inside other resources (`inside`) and Bundles appear in the plans of imported clusters, placed and ordered as in Pacemaker. A running cluster never starts them, and places nothing on a remote node. Replace them before you deploy: run hafen on the remote machine (`role: Agent`), and run the service without the container around it."
    RemoteWithoutConnection = 527 Error "a remote node without a connection"
        "A remote node is available while its connection resource (`ocf:pacemaker:remote`) is running. Set `connection: RESOURCE`. Other nodes cannot have a connection."

    UnsupportedTicket = 529 Error "a ticket, which is supported only in plans"
        "This version cannot grant a ticket to a running cluster. Resources that need the ticket would never run, and `onLoss: Fence` would power off their nodes immediately. Tickets work only in plans (`hafen plan DIR --state FILE`). Remove the document before you push."

    WatchdogLeaseTooShort = 532 Error "a watchdog lease that can expire before the node has stopped"
        "When the lease (`leaseTtl`) of an unresponsive node expires, other nodes start its services. By then the node must have noticed that it is isolated (`selfStopAfter`) and stopped its services (`stopBudget`), or its watchdog must have reset it (twice the driver's timeout, plus `resetLatency`). Clock drift and a `margin` are added. The message shows the sum. Increase `leaseTtl`, or reduce one of the other times."
    UnsupportedUnfencing = 533 Warning "unfencing, which is supported only in plans"
        "`requires: Unfencing` waits until a device has restored the node's access to storage. hafen does not run such devices (HA0512), so a running cluster treats it as `requires: Fencing`."
    UnverifiedBmc = 534 Warning "a BMC whose identity is not verified"
        "The power state that a BMC reports decides whether the node's services start elsewhere. Without TLS, or with `insecure: \"true\"`, an attacker on the network can read the password and report a running node as `Off`. Copy the certificate of the BMC or of its CA to the nodes, and set `ca` to its path."
    FencingDelayTooLong = 535 Error "a fencing delay that is as long as the fencing timeout"
        "The Cluster's `fencing.timeout` limits one fencing attempt, including all its devices and their `delay`. With this delay, every attempt would time out before the node is powered off."

    NoMonitor = 536 Warning "a resource that is never monitored"
        "`interval: 0s` disables the monitor. hafen then notices only that the service's processes have exited, not that the service hangs or gives wrong answers. Set an interval that is much shorter than the downtime you can accept. The default is 10s."
    UnreachableFailureThreshold = 537 Warning "failures that expire before the threshold is reached"
        "A resource leaves a node after `failure.threshold` failures there, and failures expire after `failure.timeout`. If the monitor runs so rarely that the first failure expires before the threshold is reached, the resource is restarted on the broken node forever."
    DeviceTimeoutTooLong = 538 Warning "a device timeout that is longer than the fencing timeout"
        "The Cluster's `fencing.timeout` limits one fencing attempt, including all its devices and retries. After that time the attempt has failed, so a longer `timeout` of a device has no effect."
    ImpossibleColocation = 539 Warning "a colocation that cannot be satisfied on any node"
        "The constraints in the message restrict where the two resources may run, and no remaining node satisfies this colocation. The dependent resource would never run."
    InsufficientCapacity = 540 Warning "a resource that does not fit on any node"
        "The resource's `utilization` exceeds the `capacity` of every eligible node, so it would never run. If a node does not list a capacity, that capacity is 0."

    NodesFenceSameMachine = 541 Error "a fencing device that powers off the wrong node"
        "The fencing of two nodes points to the same machine: they have the same address and plug, or share a device that controls only one machine, such as a BMC. Fencing one node would power off the other, and the services of the first node would then run twice. The message shows both places. Fix the address or the plug. A device that serves several nodes identifies each by its node name or by its entry in `targets`."
    UnknownNodeReportedOff = 542 Error "a device that reports unknown nodes as off"
        "With `missing_as_off`, the agent reports `off` for every virtual machine that the hypervisor does not list, for example because it was migrated or renamed, or its name is misspelled here. That machine may still be running. Remove the parameter."

    TokenOverPlainHttp = 545 Warning "a token that is sent unencrypted"
        "Anyone who can read the traffic between a node and the git server gets the token and its permissions. Use `https://`. If the server's certificate is from your own CA, set `ca` to the CA's file. Accept this finding only if the git server is on the same machine."
    FencingStub = 546 Warning "a fencing device that is not filled in"
        "`hafen new cluster` writes a device for each node, with an address that ends in `.invalid`. Until it names a real device, the services of a lost node stay down, because nothing confirms that the node is off."
    BadAgeSecret = 561 Error "an encrypted secret that no node can decrypt"
        "The value must be an age file in ASCII armor, complete and encrypted for the keys of the nodes that run the agent (`hafen keygen` on a node prints its recipient, `age1…`). Nodes have no passphrases, and no SSH keys."
    BadSopsReference = 562 Error "a SOPS file or value that cannot be used"
        "`file` is a SOPS file (YAML, or JSON named `NAME.enc.json` or `NAME.sops.json`) stored with the manifests. Its path is relative to the manifest that refers to it. `key` is the path of keys to the value, joined by dots. The file must have age recipients, because nodes have only age keys."
    SopsNotEncrypted = 563 Error "an unencrypted secret in a SOPS file"
        "Manifests are stored in git and in every backup of it, so treat a committed secret as leaked. Encrypt the file (`sops encrypt --in-place FILE`), and change the secret itself. Files named `NAME.enc.yaml` or `NAME.sops.yaml` are treated as SOPS files."
    ImplicitlyRequiredLocation = 564 Warning "a Location that implicitly pins a resource to one node"
        "The default `strength` of a Location is `Required`: the resource runs only on the selected nodes, so it is down while its one node is lost or drained. Write `strength: Required` if you intend that. With `strength: Preferred`, the resource runs on that node when it can, and fails over otherwise."
    TakesWhatNodeNeeds = 565 Error "a service that controls something that a node needs"
        "hafen stops a service on every node where it is not assigned. If the service is the address of a node, a unit that the node or hafen needs, or a file system that holds hafen's own files, that stop disconnects the node or stops its daemon. The same applies to the address of a fencing device, and for blocking hafen's port. Give the service an address, unit or directory of its own. To only monitor it, write `managed: false`."
    PairCannotBreakTie = 566 Error "a pair that could not break a tie"
        "A node of a pair continues alone only after it has switched its peer off, or has won their shared `disk`. So `pair` needs exactly two nodes, each with a vote and a fencing level, and fencing must be enabled. Watchdogs need the `disk`. The commit that adds a witness removes `pair`."
    OnlyBmc = 567 Warning "a node that only its BMC can fence"
        "A BMC that loses power together with its node cannot confirm that the node is off. Its services then stay down until an operator runs `hafen fence confirm`. A power switch as a second level avoids that, and so does a watchdog with three voters or with `pair.disk`. `hafen simulate --power-cut NODE` shows the difference."
    PairMayLoseWrites = 568 Warning "replicated data whose outdated copy can be promoted"
        "While the two nodes of a pair have no contact, nobody can record that a replica falls behind, and its node may still win the tie. So after 20s either the primary stops, or its replica counts as out of sync. `quorumLoss: Freeze` prevents both. In any cluster, `ocf:linbit:drbd` loses no write if it has a `promoteIf`, and DRBD has the settings `fencing resource-and-stonith` and `fence-peer \"sh /run/hafen/shims/hafen-fence-peer\"`. Suppress the finding if you use the quorum of DRBD 9 instead. The disks of a VirtualMachine are not affected."
    ShortSelfStop = 569 Warning "a watchdog lease that a short network gap can outlast"
        "Beside a written `leaseTtl`, the default of `selfStopAfter` is 1.5s. After a network gap of that length, a node stops its services, although the others would still wait for it. The default times avoid that."
    PortTaken = 571 Error "a port that two services need"
        "A gate closes its port on all addresses of its node, and most services listen on all of them. So on the nodes of a backend, no Balancer and no other service with a gate may have the same port. Choose another port, or give them different `nodes`."
    AtLeastAboveMax = 572 Error "an `atLeast` above the number of instances"
        "`atLeast` is the number of instances that must keep running during an update or a drain. A clone runs at most `max` instances, and at most `perNode` on each eligible node."
    UpdateCannotBegin = 573 Warning "an `atLeast` that allows no update"
        "An instance is updated only while `atLeast` other instances run. If that is the number of all instances, every change waits, and `hafen drain` refuses each of their nodes."
    NoSpareBackend = 574 Warning "a Balancer whose backends all restart together"
        "A Balancer hides the restart of a backend by sending the requests to the others. That needs a Clone with more instances than its `update` takes down at once."
    BalancedReplicas = 575 Warning "a Balancer in front of a promotable clone"
        "A Balancer sends its clients to every instance, whatever its role, so writes would reach the replicas. To reach only the primary, give the Resource an `address`. For clients that only read, waive this finding."
    UnsuitableBalancerTemplate = 576 Warning "a `template` that does not suit its Balancer"
        "The template replaces `haproxy.cfg`, so it must listen at the Balancer's `port`; hafen's health check does not notice if it does not. HAProxy first reads hafen's own section `global`, so a template must not set `user`, `group`, `maxconn` or `hard-stop-after` there."
    UnusableValue = 577 Warning "a value that does not work in its field"
        "The value is well-formed, but will fail on the nodes: a link-local address without an interface, a network or broadcast address, a template expression in `health`, a loopback address in the `health` of a guest, or a CPU model of another tool."
    StatelessWithData = 578 Error "a stateless service that has data"
        "A stateless service starts on another node while its previous copy may still run. Two copies of a service with a volume, a disk or a promoted role would destroy data, so such a service needs fencing. The exception is a synchronous PostgreSQL with hafen's own commands, whose `database` may have `waitForFencing: false`."
    StatelessWithoutMajority = 579 Error "a stateless service in a cluster of two voters"
        "The addresses of a stateless service stay only while a majority of the voters renews the lease of their node. With two voters, the loss of either would remove them. A witness can be any small machine, because it runs no services."
    UnusualProtocol = 580 Warning "a protocol that contradicts a well-known port"
        "A Balancer speaks plain HTTP unless it has `tls` or `mode: Tcp`, and its connections to the backends are never encrypted. With the wrong protocol, all backends pass their check while every client fails. If the port is right for HTTP, write `mode: Http`."

    UnknownAgent = 601 Error "an agent that is not installed"
        "This agent is not installed on the machine that checked the manifests, but other agents of the same provider are. The name is probably misspelled."
    UnknownFenceAgent = 602 Warning "a fence agent that is not installed"
        "This fence agent is not installed on the machine that checked the manifests, but other fence agents are. It must be installed on the nodes that use it for fencing."
    UnknownParameter = 603 Error "a parameter that the agent does not have"
        "Agents ignore unknown parameters, so a misspelled parameter silently has no effect."
    MissingParameter = 604 Error "a required parameter is missing"
        "The agent's metadata marks this parameter as required."
    ShortDefaultTimeout = 605 Note "the agent recommends longer timeouts"
        "No timeout is set, so the default of 20s applies. The agent's metadata recommends more. Set the timeout explicitly."
    DuplicateUniqueParam = 606 Warning "two resources with the same value for a unique parameter"
        "The agent says that no two resources may have the same value for this parameter."

    UnsupportedAgentClass = 607 Warning "an agent that is supported only in plans"
        "hafen runs only `ocf:` and `systemd:` agents, and fence agents (`fence_…`) for fencing devices. Resources of other classes (`lsb:`, `service:`, `stonith:` …) are placed and ordered in plans, but never started. Before you push, use `systemd:UNIT` for a service, and a FencingDevice for a fence device."

    AgentNotInDebianPackages = 608 Warning "an agent that is not in Debian's packages"
        "No agent of this provider is installed on the machine that checked the manifests, and this agent is not in hafen's built-in list of Debian's agents. It must be installed on the nodes. Its parameters were not checked."
    WrongParameterValue = 609 Error "an invalid value for an agent parameter"
        "According to the agent's metadata, the parameter is a number, a boolean, or one of a list of values. Shell agents treat an invalid value as `no` or 0."
    ShortExplicitTimeout = 610 Note "a timeout that is shorter than the agent recommends"
        "The agent's metadata recommends more time for this operation. An operation that times out is killed and counts as failed, and after a failed `stop` the node is fenced. If you have measured the time, suppress this finding."

    NotMigratable = 611 Warning "an agent or a node that does not support live migration"
        "`migratable: true` needs the actions `migrate_to` (on the source node) and `migrate_from` (on the destination), but the agent's metadata does not list them. Every migration would fail and end in a stop and a start. Remove `migratable`; the resource then moves by a regular stop and start. A node whose only fencing is a watchdog takes no part in live migrations either."
    NeedsPacemaker = 612 Error "an agent that works only with Pacemaker"
        "hafen answers the calls that agents make to `crm_attribute`, `attrd_updater`, `crm_mon` and similar tools. This agent needs more of Pacemaker or Corosync than that, and would fail or silently do nothing. The finding says what to use instead. Suppress it if your version of the agent works."
    ConflictingResources = 613 Error "two resources that can use one address, device or service at the same time"
        "hafen keeps each resource from running twice, but would start these two independently. An address would then be up on two nodes, and a file system would be destroyed. This often happens when a service is copied. The two are accepted if they cannot conflict: one has `targetRole: Stopped`, two mounts of a device always share a node, or two users of a local path never do. Suppress the finding if the value names different things, such as a local disk of each node."
    ClonedLocalFileSystem = 614 Error "a clone of a file system that only one node may mount"
        "ext4, XFS and other local file systems are destroyed if two nodes mount one device. Even a read-only mount replays the journal. Remove the Clone, or use NFS, CephFS or OCFS2. If each node has a disk of its own under this path, set the parameter `force_clones`."
    FileSystemNeedsLockManager = 615 Warning "GFS2, which needs Corosync's lock manager"
        "GFS2 cannot be mounted without `dlm_controld`, which needs Corosync, and hafen runs neither. Mount a local file system on one node at a time, or use NFS, CephFS or OCFS2. Suppress the finding if you run the lock manager yourself."
    UnstableDeviceName = 616 Error "a device whose name can change"
        "The kernel numbers /dev/sdX, /dev/vdX and /dev/nvmeX in the order in which it finds them. The names in /dev/disk/by-id and /dev/mapper are the same on every node, and after every boot."

    LossNotSurvived = 701 Error "the cluster does not survive the failures that `survive` requires"
        "The Cluster's `survive` sets how many nodes, racks (nodes with the same `rack` label), links or fencing devices may fail at once while every service keeps an eligible node and the cluster keeps quorum. The message names a failure that the cluster does not survive, and the cause. Allow the resource on more nodes, add capacity, voters or another fencing level, or lower `survive`. If one service is meant to wait for its node, write `# hafen: ignore[HA0701] REASON` above its document; `survive` then still applies to all other services. `hafen simulate --survive K` shows every failure."
    MaxOutageExceeded = 702 Error "a service whose downtime can exceed `maxOutage`"
        "`maxOutage` is compared with the worst case: every operation takes its full `timeout`, every fencing level except the last fails, and all dependencies of the service must start first. Some failures are detected only by `monitorDeep`, so its interval and timeout count if they are longer than those of `monitor`. The message shows the sum. Shorten timeouts that are longer than needed (`hafen output` and the events show how long operations take), use fewer fencing levels or a shorter `fencing.timeout`, or increase `maxOutage`."

    BadSignatureRule = 711 Error "a signature rule that cannot be satisfied"
        "`paths` are patterns relative to the repository root: `*` and `?` match within a name, and `**` matches any directories. `signers.ssh` lists lines of an `allowed_signers` file: the key's owner, then the public key (`ada@example.org ssh-ed25519 AAAA…`, as `ssh-keygen -Y verify` reads them). `signers.gpg` lists armored public keys (`gpg --armor --export ada@example.org`). `signers.files` lists files in the repository that contain either form."
    UnprotectedSignatureRules = 712 Warning "signature rules that anyone can change"
        "No signature rule covers the file that contains the rules or their signers, so anyone who can push could replace the signers. Such a push is refused. Add the file to the `paths` of the rule whose signers may change the rules. Paths are relative to the repository root; if you validate only a part of the repository, suppress this finding."

    UnreadableTemplate = 801 Error "a template that cannot be read"
        "A template is a text file in the same repository, with a path relative to the manifest. Symbolic links are not followed. A name that ends in `.yaml` is read as a manifest: use `.yaml.j2`."
    BadTemplate = 802 Error "a template that cannot be rendered"
        "Each template is rendered for each node and role. An undefined name is an error, even in `if`; use `is defined` or `default()`. A value with a line break is also an error, unless it passes through `safe` or an escaping filter. docs/templates.md lists the names and the limits."
    FilePathConflict = 803 Error "two documents that manage the same path"
        "The config files of a service are written to all its eligible nodes. Two documents that write the same path on the same node would overwrite each other's file."
    ForbiddenFilePath = 804 Error "a path that hafen does not write to"
        "Paths must be absolute, without `.` or `..`. hafen does not write below /proc, /sys, /dev, /boot or its own directories."
    IneffectivePromotionSetup = 805 Warning "a promotion setup that cannot work"
        "A systemd unit learns its role from its config files, so a template must depend on `promoted`. With `promoteIf`, only a replica that is in sync with a primary is promoted, so a Location must select the first primary."
    ExposedSecret = 806 Error "a secret in a world-readable file"
        "A file whose template uses `secrets` has mode 0600 by default. Instead of making it world-readable, set its owner or group to that of the service."
    ContainerStartsAtBoot = 807 Error "a container that starts at boot"
        "The config files of a service are written to all its eligible nodes. With an `[Install]` section, podman starts the container on each of these nodes at the next boot."
    UnsignedTemplate = 808 Error "a template that needs fewer signatures than its document"
        "Anyone who can change a template controls a file that is written as root. Every signature rule that covers a document must also cover its templates."
    RestartsWhenOtherMoves = 810 Warning "a restart whenever another service moves"
        "The template uses the current node of another service, and `onChange` is Restart. So each failover of that service also interrupts this one."
    FileBelowMount = 811 Error "a file on a file system that may not be mounted"
        "Such a file is written just before its service starts, so an Order or a group must mount the file system first. The file needs `adopt: true`, and is left in place when its document is removed."
    ClientsAdmitReplicationRole = 812 Warning "rules for clients that admit PostgreSQL's replication role"
        "The role `replication` can read every file of the database, so only the nodes should be able to use it. hafen adds `host all replication all reject` after the last rule that names the role, but only if such rules admit each address of the nodes to the database `postgres`. If your rules use host names or `samenet`, add that line yourself."

    ErrorListTruncated = 901 Error "more findings than shown"
        "The number of findings shown is limited. Fix these and validate again."
    FindingListTruncated = 902 Note "more findings than shown"
        "The number of findings shown is limited. Fix these and validate again."
    UnusedWaiver = 903 Warning "an unused suppression"
        "The suppressed finding no longer occurs here, so the comment would only hide a future mistake. A suppression at the end of a line applies to that line. On its own line, it applies to what begins on the next line. Above the first line of a document, it applies to the whole document."
    WaiverWithoutReason = 904 Warning "a suppression without a reason"
        "Without a reason, the next reader cannot tell whether the suppression is still justified, so it has no effect. Write the reason after the closing bracket."
    BadWaiver = 905 Warning "a suppression that is malformed or not allowed"
        "The form is `# hafen: ignore[CODE] reason`, or `ignore[HA0518, HA0605]` for several codes. You can suppress warnings, notes, HA0701 for single services, and errors based on agent metadata (HA06…). Other errors cannot be suppressed, because such manifests are unreadable or unsafe."
    UnknownImage = 1001 Error "an image that is not defined in the Cluster"
        "Disks are created only from the Cluster's `images`, so that the signers of the Cluster control which images exist, and `sha256` verifies their content."
    BadDiskStorage = 1002 Error "a disk without exactly one storage location"
        "A disk is stored in a `folder`, in a `volume` on one or two `nodes`, in an `rbd` pool or on a `device`. A guest runs only on nodes that have all its volumes."
    BadSize = 1003 Error "invalid size"
        "Sizes are whole numbers with a unit: `512MiB`, `20GiB`, `2TiB`."
    NoMemoryCapacity = 1004 Warning "guests on nodes without `capacity.memory`"
        "The memory of guests counts against `capacity.memory` of the nodes, in MiB. Without it, hafen can give a node more guests than fit, and `survive` cannot tell whether all guests still fit after a node is lost."
    TpmWithoutSharedDir = 1005 Error "a TPM without a shared directory"
        "The state of a TPM is a set of files. They are stored next to the guest's first disk that has a `folder`, because no other storage type shares files between all nodes."
    DuplicateGuestId = 1006 Error "a MAC, address, UUID or disk that is used twice"
        "Two machines with the same MAC or IP address disrupt each other's network, two guests with the same UUID are mistaken for each other, and two with the same disk corrupt it."
    DrbdWithoutFencing = 1007 Error "a disk on two nodes without fencing"
        "A copy of the disk is promoted without its peer only after the peer's node is confirmed off, and a live migration briefly has two primaries. Both need fencing."
    UndeclaredDiskFormat = 1008 Warning "an image file without its `format`"
        "hafen never guesses the format of a `device`, because a guest could write a header that makes QEMU open other files of the host. Without `format` the file is a raw disk, and the guest would see the image's own structure instead of its data."
    DomainDiffersFromDocument = 1009 Warning "a `domain` that differs from its document"
        "libvirt runs the guest as its `domain` says, but the cluster places, moves and protects it as its document says. If they differ, a failover can exhaust a host's memory, or two guests can open one disk."
    IgnoredUserData = 1010 Warning "user data that cloud-init ignores"
        "cloud-init recognises user data by their first line, and gives `password` only to the image's default user. It skips anything else with a line in the guest's log, and nobody may be able to log in and read that."
    GatewayOutsideNetwork = 1011 Warning "a gateway outside of the guest's network"
        "A guest reaches its gateway directly. If that is outside of its network, the cloud-init of Debian 12 sets no default route. Newer versions assume that the gateway is on the same link, as some hosting providers have it."
    XenDomain = 1012 Error "a VirtualMachine with a Xen domain"
        "hafen recognises a running guest by its QEMU process. A Xen guest has none, so it would count as stopped, and could be started twice. The example `xen` runs one with `ocf:heartbeat:VirtualDomain`."

    BadVolume = 1101 Error "a volume or reservation that cannot work"
        "A volume is a logical `volume` on one or two nodes, a shared `device`, an `rbd` image, or the network file system in `source`. Only the last can be used on several nodes at once. docs/storage.md helps to choose."
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HA{:04}", *self as u16)
    }
}

/// Parses a finding code such as `HA0302`, ignoring case.
pub fn parse_code(text: &str) -> Option<Code> {
    Code::ALL.iter().copied().find(|code| code.to_string().eq_ignore_ascii_case(text))
}

/// The output of `hafen explain CODE`. Returns `None` for an unknown code.
pub fn explain(text: &str) -> Option<String> {
    let code = parse_code(text)?;
    let mut text = format!("{code} ({}): {}\n\n{}\n", code.severity(), code.title(), code.explanation());
    for (label, kind) in [("Wrong", ExampleKind::Wrong), ("Right", ExampleKind::Right)] {
        if let Some(example) = examples::find(code, kind) {
            text += &format!("\n{label}:\n\n{}", example.format_indented());
        }
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_ascend_and_each_is_explained() {
        assert!(Code::ALL.windows(2).all(|pair| pair[0] < pair[1]));
        for code in Code::ALL {
            let text = explain(&code.to_string().to_lowercase()).expect("it is in the table");
            assert!(text.contains(code.title()) && code.explanation().ends_with('.'), "{code}");
        }
        assert_eq!(explain("HA9999"), None);
    }
}
