//! `--outages`: shows how long each service is down at worst.

use crate::print::term;
use hafen_api::types::{OutagesView, WorstOutageView, WorstView};
use hafen_model::{Kind, Spec, duration};
use hafen_whatif::{self as whatif, OutageBound};
use std::time::Duration;

pub fn outages_view(spec: &Spec) -> OutagesView {
    let worst_view = |worst_case: &OutageBound| WorstView {
        total_ms: match worst_case {
            OutageBound::Bounded(sum) => Some(sum.total().as_millis() as u64),
            OutageBound::Unbounded(_) => None,
        },
        sum: worst_case.to_string(),
    };
    let outages = whatif::worst_case_outages(spec).into_iter().map(|outage| {
        let max_outage = spec.resources.get(&outage.resource).and_then(|resource| resource.max_outage);
        let (node_lost, on_failure) = (worst_view(&outage.after_node_loss), worst_view(&outage.after_failure));
        let is_within = |max_outage: Duration| {
            [&node_lost, &on_failure]
                .iter()
                .all(|case| case.total_ms.is_some_and(|total| u128::from(total) <= max_outage.as_millis()))
        };
        WorstOutageView {
            at: spec.origin(Kind::Resource, outage.resource.as_str()).map(ToString::to_string),
            resource: outage.resource.to_string(),
            most_ms: max_outage.map(|max_outage| max_outage.as_millis() as u64),
            allowed: !outage.is_unplaced && max_outage.is_none_or(is_within),
            node_lost,
            fails: on_failure,
        }
    });
    OutagesView { outages: outages.collect(), ..OutagesView::default() }
}

pub fn format_text(view: &OutagesView) -> String {
    let mut text = String::new();
    for outage in &view.outages {
        let limit_note = match outage.most_ms.map(|ms| duration::format(Duration::from_millis(ms))) {
            Some(max_outage) if outage.allowed => {
                term::style_success(&format!("  within its maxOutage of {max_outage}"))
            }
            Some(max_outage) => term::style_error(&format!("  its maxOutage is {max_outage}")),
            None => String::new(),
        };
        text += &format!("{}{limit_note}\n", term::bold(&outage.resource));
        text += &format!("  its node is lost: {}\n  it fails: {}\n", outage.node_lost.sum, outage.fails.sum);
    }
    text
}
