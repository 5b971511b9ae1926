//! Decides from which nodes `hafen logs` reads: those on which a service runs, or else ran last. This module does no
//! I/O.

use crate::{ApiError, ErrorCode};
use hafen_model::{AgentRef, InstanceId, NodeId, ResourceId};
use hafen_state::{ClaimKey, Event, EventKind, State};
use std::collections::{BTreeMap, BTreeSet};

/// The logs to read for one name.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LogSelection {
    /// One instance for each resource and node.
    pub sources: Vec<ClaimKey>,
    /// The other nodes on which one of the resources has a recorded failure.
    pub also_failed_on: BTreeSet<NodeId>,
}

/// Selects the logs of a resource, group, clone or replica. With `node`, only that node is read. `events` are the
/// events that this node remembers, the oldest first.
pub fn select_logs(
    state: &State,
    events: &[Event],
    name: &InstanceId,
    node: Option<&NodeId>,
) -> Result<LogSelection, ApiError> {
    let resource = &name.resource;
    let members = state.spec().map_or_else(|| vec![resource], |spec| spec.primitives_of(resource));
    let mut selection = LogSelection::default();
    for member in members {
        let is_selected =
            |id: &InstanceId| id.resource == *member && (name.number.is_none() || id.number == name.number);
        let mut instances_by_node = match node {
            Some(node) => BTreeMap::from([(node.clone(), InstanceId::plain(member.clone()))]),
            None => last_places(state, events, is_selected),
        };
        if let Some(run) = state
            .job_record(member)
            .and_then(|record| record.last_run.as_ref())
            .filter(|run| node.is_none() && state.is_online(&run.node))
        {
            instances_by_node.insert(run.node.clone(), InstanceId::plain(member.clone()));
        }
        for (key, history) in &state.history {
            if is_selected(&key.instance) && history.fail_count > 0 && !instances_by_node.contains_key(&key.node) {
                selection.also_failed_on.insert(key.node.clone());
            }
        }
        selection.sources.extend(instances_by_node.into_iter().map(|(node, instance)| ClaimKey { instance, node }));
    }
    if selection.sources.is_empty() {
        return Err(ApiError::new(
            ErrorCode::NoSuchObject,
            format!("there is no record that {name} has run on any node"),
        )
        .hint(format!("`hafen why {resource}` shows why it is not running"))
        .hint(format!("`hafen logs {name} --node NODE` reads the log on a specific node")));
    }
    Ok(selection)
}

/// The systemd unit of a resource on a node: the one that runs there, or else the one that the manifests name.
pub fn unit_of<'a>(state: &'a State, resource: &ResourceId, node: &NodeId) -> Option<&'a str> {
    let running_definition = state.claim_on(resource, node).and_then(|claim| state.definitions.get(&claim.definition));
    let agent = match running_definition {
        Some(definition) => &definition.resource.agent,
        None => &state.spec()?.resources.get(resource)?.agent,
    };
    match agent {
        AgentRef::Systemd { unit } => Some(unit),
        AgentRef::Ocf { .. } | AgentRef::Foreign { .. } => None,
    }
}

/// The nodes on which the selected instances run. For an instance that runs nowhere, the node on which it ran last.
fn last_places(
    state: &State,
    events: &[Event],
    is_selected: impl Fn(&InstanceId) -> bool,
) -> BTreeMap<NodeId, InstanceId> {
    let mut last_nodes: BTreeMap<&InstanceId, &NodeId> = BTreeMap::new();
    let mut records: Vec<_> = state.history.iter().filter(|(key, _)| is_selected(&key.instance)).collect();
    records.sort_by_key(|(_, history)| history.at_ms);
    last_nodes.extend(records.into_iter().map(|(key, _)| (&key.instance, &key.node)));
    // A cleanup or a reboot deletes the records of the state, so the events take precedence.
    for event in events {
        if matches!(event.kind, EventKind::Started | EventKind::Failed | EventKind::Found)
            && let (Some(instance), Some(node)) = (&event.instance, &event.node)
            && is_selected(instance)
        {
            last_nodes.insert(instance, node);
        }
    }
    let claimed_keys: Vec<&ClaimKey> = state.claims.keys().filter(|key| is_selected(&key.instance)).collect();
    last_nodes.retain(|instance, _| claimed_keys.iter().all(|key| key.instance != **instance));
    let places = last_nodes.into_iter().chain(claimed_keys.into_iter().map(|key| (&key.instance, &key.node)));
    places.map(|(instance, node)| (node.clone(), instance.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::{Digest, LogIndex, Revision};
    use hafen_state::Target;
    use hafen_state::testing::TestCluster;
    use std::sync::Arc;

    #[test]
    fn logs_come_from_where_a_service_runs_or_ran_last() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["ip", "db", "web", "cleaned", "new"]).add_group("shop", &["ip", "db"]);
        cluster.add_clone("webs", "web");
        cluster.add_running(&["ip@n2", "web:0@n1", "web:1@n3"]);
        cluster.add_history("db@n3", 1).at_ms = 1;
        cluster.add_history("db@n1", 1).at_ms = 2;
        let mut state = cluster.state.clone();
        state.specs.insert(Digest::default(), Arc::new(cluster.spec.clone()));
        state.target = Some(Target {
            revision: Revision::new("a".repeat(40)),
            spec: Digest::default(),
            accepted_at: LogIndex(1),
            accepted_ms: 0,
            by: "ann".into(),
        });
        let events = [Event {
            index: LogIndex(1),
            at_ms: 0,
            kind: EventKind::Failed,
            node: Some("n3".into()),
            instance: Some(InstanceId::plain("cleaned")),
            reason: None,
            text: String::new(),
            details: None,
            bookkeeping: false,
        }];
        let select = |name: &str, node: Option<&str>| {
            select_logs(&state, &events, &name.parse().unwrap(), node.map(NodeId::from).as_ref())
        };
        for (name, node, expected) in [
            ("shop", None, Ok("ip@n2 db@n1")),
            ("shop", Some("n3"), Ok("ip@n3 db@n3")),
            ("webs", None, Ok("web:0@n1 web:1@n3")),
            ("web:1", None, Ok("web:1@n3")),
            ("cleaned", None, Ok("cleaned@n3")),
            ("new", None, Err(ErrorCode::NoSuchObject)),
        ] {
            let sources = select(name, node)
                .map(|selection| selection.sources.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "));
            assert_eq!(sources.map_err(|error| error.code), expected.map(str::to_owned), "{name} {node:?}");
        }
        assert_eq!(select("db", None).unwrap().also_failed_on, BTreeSet::from(["n3".into()]));
    }
}
