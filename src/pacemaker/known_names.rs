//! The names that a CIB may contain: which elements, attributes and settings the import reads, and which it may ignore
//! without a report.
//!
//! For each name, the tables here say how the import treats it. The names are those of Pacemaker Explained.
//!
//! Invariant: everything marked as imported has an effect (a test removes each name and looks for a difference).
//! Everything marked as harmless has its reason beside it. The module `unsupported` reports everything else as not
//! imported.

/// The expected format of a setting's value. A value in another format is reported as not imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CibValueType {
    Score,
    Boolean,
    Duration,
    Text,
}

/// How the import treats an attribute or a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ImportSupport {
    Imported(CibValueType),
    /// The import ignores the name without a report, because it cannot change a plan. A comment in the table gives the
    /// reason.
    Harmless,
    /// The name has no counterpart in hafen, and ignoring it can change a plan.
    Unsupported,
}

use CibValueType::{Boolean, Duration, Score, Text};
use ImportSupport::{Harmless, Imported, Unsupported};

type ImportSupportTable = &'static [(&'static [&'static str], ImportSupport)];

fn lookup_support(table: ImportSupportTable, name: &str) -> Option<ImportSupport> {
    table.iter().find(|(names, _)| names.contains(&name)).map(|(_, support)| *support)
}

/// How the import treats a cluster option. `None` if the option is unknown.
pub(super) fn cluster_option_support(name: &str) -> Option<ImportSupport> {
    const CLUSTER_OPTIONS: ImportSupportTable = &[
        (&["cluster-name", "no-quorum-policy", "placement-strategy", "node-health-strategy"], Imported(Text)),
        (&["fencing-action", "stonith-action"], Imported(Text)),
        (
            &["fencing-enabled", "stonith-enabled", "startup-fencing", "have-watchdog", "symmetric-cluster"],
            Imported(Boolean),
        ),
        (&["maintenance-mode", "stop-all-resources", "shutdown-lock"], Imported(Boolean)),
        (&["stop-orphan-resources", "stop-removed-resources"], Imported(Boolean)),
        (&["fencing-timeout", "stonith-timeout", "node-pending-timeout", "shutdown-lock-limit"], Imported(Duration)),
        // The watchdog timeout is typed as text, because it may be negative as well as a duration.
        (&["fencing-watchdog-timeout", "stonith-watchdog-timeout"], Imported(Text)),
        (&["node-health-red", "node-health-yellow", "node-health-green", "node-health-base"], Imported(Score)),
        // These options only describe the cluster that wrote the CIB.
        (
            &["dc-version", "cluster-infrastructure", "last-lrm-refresh", "expected-quorum-votes", "dc-deadtime"],
            Harmless,
        ),
        // These options set timing, parallelism and retries, which do not change a plan.
        (&["batch-limit", "migration-limit", "node-action-limit", "load-threshold", "cluster-ipc-limit"], Harmless),
        (
            &[
                "cluster-delay",
                "cluster-recheck-interval",
                "election-timeout",
                "transition-delay",
                "priority-fencing-delay",
            ],
            Harmless,
        ),
        (&["concurrent-fencing", "stonith-max-attempts", "fencing-max-attempts", "fence-reaction"], Harmless),
        (
            &["shutdown-escalation", "join-integration-timeout", "join-finalization-timeout", "crmd-transition-delay"],
            Harmless,
        ),
        (&["crmd-integration-timeout", "crmd-finalization-timeout", "default-action-timeout"], Harmless),
        // These options only set how many old scheduler inputs Pacemaker keeps on disk.
        (&["pe-error-series-max", "pe-warn-series-max", "pe-input-series-max"], Harmless),
        // Pacemaker's controller has already applied this option to the fail counts in the CIB.
        (&["start-failure-is-fatal"], Harmless),
        // These options control how Pacemaker cleans up leftover monitors and history entries. hafen's plans have no
        // such actions.
        (&["stop-orphan-actions", "stop-removed-actions", "remove-after-stop"], Harmless),
        // hafen always probes every resource.
        (&["enable-startup-probes"], Harmless),
        // This option only switches ACLs on. The ACLs themselves are reported as not imported.
        (&["enable-acl"], Harmless),
        // Pacemaker itself has ignored these settings since version 2.0.
        (&["default-resource-stickiness", "default-resource-failure-stickiness", "is-managed-default"], Harmless),
    ];
    lookup_support(CLUSTER_OPTIONS, name)
}

/// How the import treats a meta-attribute of a resource, group, clone or bundle. `None` if the name is unknown.
pub(super) fn meta_attribute_support(name: &str) -> Option<ImportSupport> {
    const META_ATTRIBUTES: ImportSupportTable = &[
        (&["priority", "resource-stickiness", "migration-threshold"], Imported(Score)),
        (&["clone-max", "clone-node-max", "clone-min"], Imported(Score)),
        (&["promoted-max", "master-max", "promoted-node-max", "master-node-max"], Imported(Score)),
        (&["target-role", "requires", "multiple-active", "provides", "remote-node", "container"], Imported(Text)),
        (&["container-attribute-target"], Imported(Text)),
        (&["is-managed", "maintenance", "allow-migrate", "allow-unhealthy-nodes", "critical"], Imported(Boolean)),
        (&["notify", "interleave", "ordered", "globally-unique", "promotable", "collocated"], Imported(Boolean)),
        (&["failure-timeout"], Imported(Duration)),
        // These are the network settings of the connection to a Pacemaker guest node, which do not change a plan.
        (&["remote-port", "remote-addr", "remote-connect-timeout"], Harmless),
        (&["remote-allow-migrate"], Imported(Boolean)),
        // A description is only for people.
        (&["description"], Harmless),
        // Pacemaker itself has ignored these settings since version 2.0.
        (&["resource-failure-stickiness", "resource_stickiness", "is_managed", "target_role"], Harmless),
        (&["restart-type"], Unsupported),
    ];
    lookup_support(META_ATTRIBUTES, name)
}

/// How the import treats a setting of an operation, whether it is an attribute, a meta-attribute or in `op_defaults`.
/// `None` if the name is unknown.
pub(super) fn op_setting_support(name: &str) -> Option<ImportSupport> {
    const OPERATION_SETTINGS: ImportSupportTable = &[
        (&["name", "on-fail", "role"], Imported(Text)),
        (&["interval", "timeout"], Imported(Duration)),
        (&["enabled"], Imported(Boolean)),
        // These settings say when the operation runs and what is recorded about it, which does not change a plan.
        (&["start-delay", "interval-origin", "record-pending", "prereq"], Harmless),
        (&["requires"], Unsupported),
    ];
    lookup_support(OPERATION_SETTINGS, name)
}

/// The attributes and the children that an element may have.
pub(super) struct ElementSchema {
    pub imported_attrs: &'static [&'static str],
    pub safely_ignored_attrs: &'static [&'static str],
    /// Attributes that have no counterpart in hafen and can change a plan.
    pub unsupported_attrs: &'static [&'static str],
    pub children: &'static [&'static str],
}

impl ElementSchema {
    const fn new(imported_attrs: &'static [&'static str], children: &'static [&'static str]) -> Self {
        Self { imported_attrs, safely_ignored_attrs: &[], unsupported_attrs: &[], children }
    }
}

/// Attributes that every element may have: names, descriptions, and references to other elements.
pub(super) const COMMON_ATTRS: [&str; 4] = ["id", "description", "id-ref", "name"];

/// The schema of an element, or `None` if the element is unknown.
pub(super) fn element_schema(tag: &str) -> Option<ElementSchema> {
    const NVPAIR_BLOCK_TAGS: &[&str] = &["meta_attributes", "instance_attributes", "utilization"];
    const RULE_CHILD_TAGS: &[&str] = &["rule", "expression", "date_expression", "rsc_expression", "op_expression"];
    Some(match tag {
        "cib" => ElementSchema {
            // These attributes only record versions, and who last changed the CIB.
            safely_ignored_attrs: &[
                "crm_feature_set",
                "validate-with",
                "epoch",
                "num_updates",
                "admin_epoch",
                "cib-last-written",
                "update-origin",
                "update-client",
                "update-user",
                "remote-tls-port",
                "remote-clear-port",
                "execution-date",
                "cib_feature_revision",
                "cib_feature_revision_max",
                "generated",
                "ignore_dtd",
                "ccm_transition",
                "num_peers",
                "have_quorum",
                "request-rate",
                "debug_source",
                "transition-key",
                "verbose",
                "crm-debug-origin",
                "remote_access_port",
                "no-quorum-panic",
            ],
            ..ElementSchema::new(&["have-quorum", "dc-uuid"], &["configuration", "status"])
        },
        "configuration" => ElementSchema::new(
            &[],
            &[
                "crm_config",
                "nodes",
                "resources",
                "constraints",
                "rsc_defaults",
                "op_defaults",
                "fencing-topology",
                "tags",
                "acls",
                "alerts",
            ],
        ),
        "crm_config" => ElementSchema::new(&[], &["cluster_property_set"]),
        "rsc_defaults" | "op_defaults" => ElementSchema::new(&[], &["meta_attributes"]),
        "nodes" => ElementSchema::new(&[], &["node"]),
        "node" => ElementSchema::new(&["uname", "type"], &["instance_attributes", "utilization"]),
        "cluster_property_set" | "meta_attributes" | "instance_attributes" | "utilization" => {
            ElementSchema::new(&["score"], &["nvpair", "rule", "attributes"])
        }
        "attributes" => ElementSchema::new(&[], &["nvpair"]),
        "nvpair" => ElementSchema::new(&["value"], &[]),
        // The code that reads the resources reports their unknown children.
        "resources" => ElementSchema::new(&[], &["primitive", "group", "clone", "master", "bundle", "template"]),
        "primitive" | "template" => ElementSchema::new(
            &["class", "provider", "type", "template"],
            &["meta_attributes", "instance_attributes", "utilization", "operations"],
        ),
        "group" => ElementSchema::new(&[], &["meta_attributes", "instance_attributes", "primitive"]),
        "clone" | "master" => {
            ElementSchema::new(&[], &["meta_attributes", "instance_attributes", "primitive", "group"])
        }
        "bundle" => {
            ElementSchema::new(&[], &["meta_attributes", "docker", "podman", "rkt", "network", "storage", "primitive"])
        }
        "docker" | "podman" | "rkt" => ElementSchema {
            safely_ignored_attrs: &["image", "network", "run-command", "options"],
            ..ElementSchema::new(&["replicas", "replicas-per-host", "promoted-max", "masters"], &[])
        },
        "network" => ElementSchema {
            safely_ignored_attrs: &["host-interface", "host-netmask", "add-host"],
            ..ElementSchema::new(&["ip-range-start", "control-port"], &["port-mapping"])
        },
        "port-mapping" => {
            ElementSchema { safely_ignored_attrs: &["port", "internal-port", "range"], ..ElementSchema::new(&[], &[]) }
        }
        "storage" => ElementSchema::new(&[], &["storage-mapping"]),
        "storage-mapping" => ElementSchema {
            safely_ignored_attrs: &["source-dir", "source-dir-root", "target-dir", "options"],
            ..ElementSchema::new(&[], &[])
        },
        "operations" => ElementSchema::new(&[], &["op"]),
        "op" => ElementSchema::new(&[], &["meta_attributes", "instance_attributes"]),
        "constraints" => ElementSchema::new(&[], &["rsc_location", "rsc_order", "rsc_colocation", "rsc_ticket"]),
        "rsc_location" => ElementSchema::new(
            &["rsc", "rsc-pattern", "node", "score", "role", "resource-discovery"],
            &["rule", "resource_set", "lifetime"],
        ),
        "lifetime" => ElementSchema::new(&[], &["rule"]),
        "rsc_order" => ElementSchema {
            unsupported_attrs: &["first-instance", "then-instance"],
            ..ElementSchema::new(
                &["first", "then", "first-action", "then-action", "kind", "score", "symmetrical", "require-all"],
                &["resource_set"],
            )
        },
        "rsc_colocation" => ElementSchema {
            unsupported_attrs: &["score-attribute", "score-attribute-mangle", "rsc-instance", "with-rsc-instance"],
            ..ElementSchema::new(
                &["rsc", "with-rsc", "rsc-role", "with-rsc-role", "score", "node-attribute", "influence"],
                &["resource_set"],
            )
        },
        "rsc_ticket" => ElementSchema::new(&["rsc", "rsc-role", "ticket", "loss-policy"], &["resource_set"]),
        "resource_set" => ElementSchema {
            unsupported_attrs: &["ordering", "score-attribute", "score-attribute-mangle"],
            ..ElementSchema::new(&["sequential", "require-all", "action", "role", "score"], &["resource_ref"])
        },
        "resource_ref" | "obj_ref" => ElementSchema::new(&[], &[]),
        "tags" => ElementSchema::new(&[], &["tag"]),
        "tag" => ElementSchema::new(&[], &["obj_ref"]),
        "fencing-topology" => ElementSchema::new(&[], &["fencing-level"]),
        "fencing-level" => ElementSchema::new(
            &["target", "target-pattern", "target-attribute", "target-value", "index", "devices"],
            &[],
        ),
        "rule" => ElementSchema::new(&["score", "score-attribute", "role", "boolean-op"], RULE_CHILD_TAGS),
        "expression" => ElementSchema::new(&["attribute", "operation", "value", "type", "value-source"], &[]),
        "date_expression" => ElementSchema::new(&["operation", "start", "end"], &["duration", "date_spec"]),
        "duration" => ElementSchema::new(&["seconds", "minutes", "hours", "days", "weeks", "months", "years"], &[]),
        "date_spec" => ElementSchema {
            // Pacemaker itself ignores the `moon` attribute.
            safely_ignored_attrs: &["moon"],
            ..ElementSchema::new(
                &[
                    "seconds",
                    "minutes",
                    "hours",
                    "monthdays",
                    "weekdays",
                    "yeardays",
                    "months",
                    "weeks",
                    "years",
                    "weekyears",
                ],
                &[],
            )
        },
        "rsc_expression" => ElementSchema::new(&["class", "provider", "type"], &[]),
        "op_expression" => ElementSchema::new(&["interval"], &[]),
        "status" => ElementSchema::new(&[], &["node_state", "tickets"]),
        "tickets" => ElementSchema::new(&[], &["ticket_state"]),
        "ticket_state" => ElementSchema {
            // Only the ticket manager (booth) uses these attributes.
            safely_ignored_attrs: &["last-granted", "owner", "expires", "term", "booth-cfg-name"],
            ..ElementSchema::new(&["granted", "standby"], &[])
        },
        "node_state" => ElementSchema {
            // These attributes are debugging information, or are older forms of attributes that the import reads.
            safely_ignored_attrs: &[
                "ha",
                "crm-debug-origin",
                "shutdown",
                "standby",
                "replace",
                "remote_node",
                "node_fenced",
                "resource-agents",
                "reap",
                "unhealthy",
                "clear_shutdown",
            ],
            ..ElementSchema::new(&["uname", "in_ccm", "crmd", "join", "expected"], &["lrm", "transient_attributes"])
        },
        "transient_attributes" => ElementSchema::new(&[], NVPAIR_BLOCK_TAGS),
        "lrm" => ElementSchema::new(&[], &["lrm_resources", "lrm_agents"]),
        // Operation histories are by far the largest part of a CIB. The import reads their results, parameter digests
        // and migration peers. Their other attributes, such as durations and agent output, cannot change a plan.
        "lrm_resources" => ElementSchema::new(&[], &["lrm_resource"]),
        "lrm_resource" => ElementSchema {
            safely_ignored_attrs: &["container", "version"],
            ..ElementSchema::new(&["class", "provider", "type", "shutdown-lock"], &["lrm_rsc_op"])
        },
        _ => return None,
    })
}
