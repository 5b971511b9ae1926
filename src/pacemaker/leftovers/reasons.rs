//! Explains a part of the configuration that no reader consumed, and says whether its loss can change a plan.
//!
//! These tables never decide whether something is reported. A name that is missing here gets a general explanation. The
//! names are those of Pacemaker Explained.

use super::Place;
use crate::config::runnable::REMOTE_NODE_MESSAGE;

pub(super) struct Reason {
    pub text: &'static str,
    pub changes_plan: bool,
}

const fn harmless(text: &'static str) -> Reason {
    Reason { text, changes_plan: false }
}

const fn plan_changing(text: &'static str) -> Reason {
    Reason { text, changes_plan: true }
}

const NO_COUNTERPART: &str = "hafen has no equivalent";
const UNKNOWN: Reason = harmless("hafen has no equivalent, or it has no effect here");
const DESCRIPTION: Reason = harmless("write it as a comment");

pub(super) fn for_element(tag: &str, place: Place<'_>) -> Reason {
    match (place.parent_tag, tag) {
        ("acls", _) => harmless("hafen distinguishes only between read and write access"),
        ("alerts", _) => harmless("alerts do not change a plan"),
        ("alert", "select") => harmless("every receiver gets all notifications"),
        ("resources", "template") | ("tags", "tag") => harmless("no imported element refers to it"),
        ("tag", "obj_ref") => harmless("it does not refer to any imported element"),
        ("operations", "op") => harmless("it is disabled or overridden, or hafen does not run this operation"),
        ("fencing-topology", "fencing-level") => harmless("it selects no node"),
        ("constraints", "rsc_location" | "rsc_colocation") => harmless("it has no score, or selects no node"),
        (_, "rule") if place.is_in_settings_block() => harmless("its settings apply to nothing"),
        _ => plan_changing("hafen has no equivalent in this position"),
    }
}

pub(super) fn for_attr(tag: &str, name: &str) -> Reason {
    match (tag, name) {
        (_, "description") => DESCRIPTION,
        (_, "id-ref") => {
            plan_changing("the import does not follow this reference: replace it with the content that it refers to")
        }
        ("op", _) => for_operation_setting(name),
        ("rsc_order", "first-instance" | "then-instance" | "require-all")
        | ("rsc_colocation", "rsc-instance" | "with-rsc-instance")
        | ("rsc_colocation" | "resource_set", "score-attribute" | "score-attribute-mangle")
        | ("resource_set", "ordering" | "kind") => plan_changing(NO_COUNTERPART),
        _ => UNKNOWN,
    }
}

pub(super) fn for_setting(name: &str, place: Place<'_>) -> Reason {
    match (place.block_tag, place.owner_tag) {
        ("cluster_property_set", _) => for_cluster_option(name),
        ("utilization", _) => harmless("utilization applies only to nodes and primitives, with a `placement-strategy`"),
        (_, "op" | "op_defaults") => for_operation_setting(name),
        ("meta_attributes", _) => for_meta_attribute(name),
        _ => UNKNOWN,
    }
}

fn for_cluster_option(name: &str) -> Reason {
    match name {
        "stop-all-resources" => harmless("it is a manual override: use `hafen stop` for each resource"),
        "fencing-watchdog-timeout" | "stonith-watchdog-timeout" | "have-watchdog" => {
            harmless("a watchdog is a FencingDevice with `agent: watchdog`, which has its own timeouts")
        }
        "start-failure-is-fatal" => harmless("set `onFail` of the operation `start`"),
        "priority-fencing-delay" => harmless("in a pair, the node that serves more goes first by `pair.delay`"),
        "startup-fencing"
        | "node-pending-timeout"
        | "shutdown-lock"
        | "shutdown-lock-limit"
        | "stop-orphan-resources"
        | "stop-removed-resources" => {
            harmless("it affects plans of this CIB, but has no equivalent in a running cluster")
        }
        _ if name.starts_with("hana_") => plan_changing(
            "HANA's agent reads it: run `hafen shim crm_attribute -t crm_config -n NAME -v VALUE` at the cut-over",
        ),
        _ if name.starts_with("node-health-") => harmless("a running cluster does not use node health attributes"),
        _ => UNKNOWN,
    }
}

fn for_meta_attribute(name: &str) -> Reason {
    match name {
        "description" => DESCRIPTION,
        "timestamp-format" => harmless("`CRM_alert_timestamp` always has the format of RFC 3339"),
        "restart-type" => plan_changing(NO_COUNTERPART),
        "remote-node" => plan_changing(REMOTE_NODE_MESSAGE),
        _ => UNKNOWN,
    }
}

fn for_operation_setting(name: &str) -> Reason {
    match name {
        "requires" => plan_changing(NO_COUNTERPART),
        _ => UNKNOWN,
    }
}
