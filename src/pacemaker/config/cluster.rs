//! Converts the cluster options (`crm_config`) to the Cluster of the spec.
//!
//! Some options only shape the imported state, which the manifests do not contain. Such an option is consumed only if
//! its value says what hafen does anyway.

use super::nvpairs::NvPairs;
use crate::omissions::OmissionCollector;
use crate::renames::sanitize_name;
use crate::values::{parse_bool, parse_duration_ms};
use crate::xml::Usage;
use hafen_model::{Cluster, FenceWhen, FencingAction, FencingPolicy, Placement, QuorumLoss, Scoring};
use std::time::Duration;

/// Pacemaker's default of `fencing-timeout`.
const DEFAULT_FENCING_TIMEOUT_MS: u64 = 60_000;

/// The switches that manifests cannot express, each with the value that matches hafen's behaviour.
const FIXED_SWITCHES: [(&str, bool); 10] = [
    ("maintenance-mode", false),
    ("stop-all-resources", false),
    ("shutdown-lock", false),
    ("have-watchdog", false),
    ("enable-acl", false),
    ("startup-fencing", true),
    ("enable-startup-probes", true),
    ("stop-removed-resources", true),
    ("stop-orphan-resources", true),
    ("stop-orphan-actions", true),
];

/// Reads `no-quorum-policy`. `can_fence_itself` says whether a node without quorum can take itself down.
pub(crate) fn read_quorum_loss(
    options: &NvPairs<'_>,
    can_fence_itself: bool,
    omissions: &mut OmissionCollector,
) -> QuorumLoss {
    let Some(pair) = options.pair(&["no-quorum-policy"]) else { return QuorumLoss::Stop };
    let quorum_loss = match pair.value.to_ascii_lowercase().as_str() {
        "stop" => QuorumLoss::Stop,
        "freeze" => QuorumLoss::Freeze,
        "demote" => QuorumLoss::Demote,
        "suicide" | "fence" if can_fence_itself => QuorumLoss::Fence,
        "suicide" | "fence" => {
            let message =
                "`no-quorum-policy` is imported as `stop`: fencing is disabled, or the nodes never had quorum";
            omissions.drop_harmless_element(pair.element, message);
            QuorumLoss::Stop
        }
        "ignore" => {
            let message = "`no-quorum-policy=ignore` is not supported: a node needs a majority of three voters, of which \
                one may be a witness, or `pair` and fencing";
            omissions.drop_harmless_element(pair.element, message);
            QuorumLoss::Stop
        }
        _ => {
            pair.element.mark(Usage::Invalid);
            return QuorumLoss::Stop;
        }
    };
    pair.element.consume();
    quorum_loss
}

pub(crate) fn read_cluster(options: &NvPairs<'_>, quorum_loss: QuorumLoss) -> Cluster {
    consume_fixed_switches(options);
    let action = options.parse(&["fencing-action", "stonith-action"], parse_fencing_action);
    let timeout_ms = options.parse(&["fencing-timeout", "stonith-timeout"], parse_duration_ms);
    Cluster {
        fencing: FencingPolicy {
            enabled: options.consume_bool_or(&["fencing-enabled", "stonith-enabled"], true),
            timeout: Duration::from_millis(timeout_ms.unwrap_or(DEFAULT_FENCING_TIMEOUT_MS)),
            action: action.unwrap_or(FencingAction::Reboot),
            when: FenceWhen::Always,
            ..FencingPolicy::DEFAULT
        },
        quorum_loss,
        symmetric: options.consume_bool_or(&["symmetric-cluster"], true),
        placement: options.parse(&["placement-strategy"], parse_placement).unwrap_or(Placement::Spread),
        scoring: Scoring::Pacemaker,
        ..Cluster::new(options.consume(&["cluster-name"]).map_or("imported".to_owned(), sanitize_name))
    }
}

/// Pacemaker takes a lost node to be off if fencing is disabled.
pub(crate) fn report_disabled_fencing(options: &NvPairs<'_>, cluster: &Cluster, omissions: &mut OmissionCollector) {
    if !cluster.fencing.enabled
        && let Some(pair) = options.pair(&["fencing-enabled", "stonith-enabled"])
    {
        let message = "NOTHING FAILS OVER without fencing: write `stateless: true` in each service without data, which \
            needs three nodes or a witness, and add fencing devices for the others";
        omissions.add_harmless_omission(pair.element, message);
    }
}

fn consume_fixed_switches(options: &NvPairs<'_>) {
    for (name, fixed_value) in FIXED_SWITCHES {
        let Some(pair) = options.pair(&[name]) else { continue };
        match parse_bool(pair.value) {
            Some(value) if value == fixed_value => pair.element.consume(),
            Some(_) => {}
            None => pair.element.mark(Usage::Invalid),
        }
    }
}

fn parse_fencing_action(text: &str) -> Option<FencingAction> {
    match text.to_ascii_lowercase().as_str() {
        "off" | "poweroff" => Some(FencingAction::Off),
        "reboot" => Some(FencingAction::Reboot),
        _ => None,
    }
}

fn parse_placement(text: &str) -> Option<Placement> {
    match text.to_ascii_lowercase().as_str() {
        "default" => Some(Placement::Spread),
        "utilization" => Some(Placement::Utilization),
        "balanced" => Some(Placement::Balanced),
        "minimal" => Some(Placement::Minimal),
        _ => None,
    }
}
