//! The names that the root element and the `status` section of a CIB may contain.
//!
//! Invariant: everything marked as imported has an effect (a test removes each name and looks for a difference).
//! Everything marked as safely ignored has its reason beside it. `unsupported` reports everything else.

/// The attributes and the children that an element may have.
pub(crate) struct ElementSchema {
    pub imported_attrs: &'static [&'static str],
    pub safely_ignored_attrs: &'static [&'static str],
    pub children: &'static [&'static str],
}

impl ElementSchema {
    const fn new(imported_attrs: &'static [&'static str], children: &'static [&'static str]) -> Self {
        Self { imported_attrs, safely_ignored_attrs: &[], children }
    }
}

/// Attributes that every element may have: names, descriptions, and references to other elements.
pub(crate) const COMMON_ATTRS: [&str; 4] = ["id", "description", "id-ref", "name"];

/// The schema of an element, or `None` if the element is not checked.
pub(crate) fn element_schema(tag: &str) -> Option<ElementSchema> {
    const NVPAIR_BLOCK_TAGS: &[&str] = &["meta_attributes", "instance_attributes", "utilization"];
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
        "meta_attributes" | "instance_attributes" | "utilization" => {
            ElementSchema::new(&["score"], &["nvpair", "attributes"])
        }
        "attributes" => ElementSchema::new(&[], &["nvpair"]),
        "nvpair" => ElementSchema::new(&["value"], &[]),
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
