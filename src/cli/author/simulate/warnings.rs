//! Names the outages that are close to the simulated ones, but do not count for the result.

use hafen_model::scenario::ScenarioFault;
use hafen_model::{NodeId, Spec};
use hafen_whatif::{ComponentKind, SurveyOptions, addresses_by_link};

pub(super) fn of_crashes(spec: &Spec, faults: &[ScenarioFault]) -> Vec<String> {
    let mut nodes = spec.nodes_needing_their_bmc();
    nodes.retain(|&node| faults.contains(&ScenarioFault::NodeDown(node.clone())));
    nodes.into_iter().map(power_cut_warning).collect()
}

pub(super) fn of_survey(spec: &Spec, options: &SurveyOptions) -> Vec<String> {
    let mut warnings = Vec::new();
    if options.component_kinds.contains(&ComponentKind::Nodes) {
        warnings.extend(spec.nodes_needing_their_bmc().into_iter().map(power_cut_warning));
    }
    if options.component_kinds.contains(&ComponentKind::Links) {
        for (link, addresses) in addresses_by_link(spec) {
            let names = Vec::from_iter(addresses.iter().map(ToString::to_string)).join(", ");
            warnings.push(format!("while link {link} is down on all nodes, clients cannot reach {names}"));
        }
    }
    warnings
}

fn power_cut_warning(node: &NodeId) -> String {
    format!("after a power cut, {node} could not be fenced, because its BMC would be off too; see `--power-cut {node}`")
}
