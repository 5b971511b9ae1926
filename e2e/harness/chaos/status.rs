//! Reads `hafen status -o json`: to compare it with what clients see, and to know when the operator may go on. No other
//! check believes it.

use super::event::{LastingFault, Service, node_name};
use super::model::{Locations, Model};
use super::violation::Finding;
use serde_json::Value;

fn list<'v>(value: &'v Value, field: &str) -> impl Iterator<Item = &'v Value> {
    value[field].as_array().into_iter().flatten()
}

pub fn has_finished_fencing(status: &Value) -> bool {
    !status["leader"].is_null()
        && list(status, "fencing").all(|attempt| attempt["outcome"] != "Open")
        && list(status, "nodes").all(|node| node["membership"] != "Suspect")
}

/// Whether hafen has done all that it can. A careful operator begins nothing new before that.
pub fn is_at_rest(status: &Value, model: &Model) -> bool {
    let is_busy = |verdict: &str| list(status, "resources").any(|row| row["verdict"]["verdict"] == verdict);
    if !model.has_quorum() {
        return true;
    }
    if status["leader"].is_null() || is_busy("Act") {
        return false;
    }
    if model.unfenceable_node().is_some() {
        return true;
    }
    let healthy_nodes = Vec::from_iter(model.healthy_nodes().into_iter().map(node_name));
    let has_settled_nodes = list(status, "nodes").all(|node| match node["membership"].as_str() {
        Some("Online") => true,
        // A lost node that ran nothing is not fenced.
        Some("Suspect") if is_busy("Wait") && model.in_maintenance.is_none() => false,
        _ => !healthy_nodes.iter().any(|name| node["name"] == name.as_str()),
    });
    let has_replica = list(&status["replication"][0], "replicas")
        .any(|replica| replica["inSync"] == true && replica["node"] != status["replication"][0]["primary"]);
    let has_voters = model.fault.is_some() || list(status, "voters").count() == healthy_nodes.len();
    has_settled_nodes && has_voters && list(status, "updates").next().is_none() && (has_replica || !model.has_replica())
}

/// What the status of one node gets wrong. `down` are the services that should answer, and do not.
pub fn errors(status: &Value, node: usize, model: &Model, locations: &Locations, down: &[Service]) -> Vec<Finding> {
    let mut findings = Vec::new();
    if status["health"] == "Healthy" {
        findings.extend(down.iter().map(|service| Finding::HealthyWithoutService(*service)));
        // After the other faults, fencing may have brought the node back.
        if let Some(LastingFault::DiesWithDevices(..) | LastingFault::CablePulled(_) | LastingFault::LinkCut(..)) =
            model.fault
        {
            findings.push(Finding::HealthyBesideFault { node });
        }
    }
    for row in list(status, "resources").filter(|row| row["phase"] == "Running" && row["lastKnownMs"].is_null()) {
        let instance = row["instance"].as_str().unwrap_or_default();
        if instance.ends_with("-address")
            && let Some(service) = Service::of_resource(instance)
            && locations.get(&service).is_some_and(|holder| row["node"] != node_name(*holder).as_str())
        {
            findings.push(Finding::WrongLocation(service));
        }
    }
    findings
}
