//! `--outages`: shows how long each service is down at worst.

use crate::print::term;
use hafen_api::types::{OutagesView, WorstOutageView, WorstView};
use hafen_model::{Kind, Spec, duration};
use hafen_whatif::{self as whatif, OutageBound};
use std::time::Duration;

/// The worst-case outage of each service, compared with its `maxOutage`.
pub fn outages_view(spec: &Spec) -> OutagesView {
    let mut outages = Vec::new();
    for outage in whatif::worst_case_outages(spec) {
        let max_outage = spec.resources.get(&outage.resource).and_then(|resource| resource.max_outage);
        let node_lost = worst_case_outage_view(&outage.after_node_loss);
        let on_failure = worst_case_outage_view(&outage.after_failure);
        let is_within_max_outage = max_outage.is_none_or(|limit| {
            is_outage_within_limit(&node_lost, limit) && is_outage_within_limit(&on_failure, limit)
        });
        outages.push(WorstOutageView {
            at: spec.origin(Kind::Resource, outage.resource.as_str()).map(ToString::to_string),
            resource: outage.resource.to_string(),
            most_ms: max_outage.map(|max_outage| max_outage.as_millis() as u64),
            allowed: !outage.is_unplaced && is_within_max_outage,
            node_lost,
            fails: on_failure,
        });
    }
    OutagesView { outages, ..OutagesView::default() }
}

fn worst_case_outage_view(bound: &OutageBound) -> WorstView {
    let total_ms = match bound {
        OutageBound::Bounded(outage_terms) => Some(outage_terms.total().as_millis() as u64),
        OutageBound::Unbounded(_) => None,
    };
    WorstView { total_ms, sum: bound.to_string() }
}

fn is_outage_within_limit(worst_case: &WorstView, limit: Duration) -> bool {
    worst_case.total_ms.is_some_and(|total| u128::from(total) <= limit.as_millis())
}

pub fn format_text(view: &OutagesView) -> String {
    let mut text = String::new();
    for outage in &view.outages {
        let limit_note = match outage.most_ms.map(|ms| duration::format(Duration::from_millis(ms))) {
            Some(max_outage) if outage.allowed => {
                term::style_success(&format!("  within its maxOutage of {max_outage}"))
            }
            Some(max_outage) => term::style_error(&format!("  does not meet its maxOutage of {max_outage}")),
            None => String::new(),
        };
        text += &format!("{}{limit_note}\n", term::bold(&outage.resource));
        text +=
            &format!("  if its node is lost: {}\n  if the service fails: {}\n", outage.node_lost.sum, outage.fails.sum);
    }
    text
}
