//! Implements `hafen logs`: collects the logs of a service from the nodes on which it runs or last ran.
//!
//! The log of a systemd unit is its journal. For any other resource it is the last output of its agent, because hafen
//! does not know where the service itself writes. Each node removes its secrets before it answers.

use super::outputs;
use crate::peer::{self, PeerCall, PeerError, PeerMethod};
use crate::shared::Daemon;
use futures_util::future::join_all;
use hafen_api::client::escape;
use hafen_api::report::logs::{select_logs, unit_of};
use hafen_api::types::{LogLine, LogsView, ResourceLog};
use hafen_api::{ApiError, ErrorCode, operate};
use hafen_model::{InstanceId, NodeId, ResourceId};
use hafen_state::ClaimKey;
use hafen_state::port::Log;
use std::time::Duration;

/// The most logs that one request reads, because each one runs `journalctl`.
const MAX_LOGS_PER_REQUEST: usize = 64;

/// The logs of a resource, group or clone. A log that cannot be read has an error, and does not fail the others.
pub(crate) async fn logs(
    daemon: &Daemon,
    name: InstanceId,
    node: Option<NodeId>,
    line_count: u16,
) -> Result<LogsView, ApiError> {
    let state = daemon.log().state();
    operate::resolve_resource(&state, name.resource.as_str())?;
    if let Some(node) = &node {
        operate::resolve_node(&state, node.as_str())?;
    }
    let selection = select_logs(&state, &daemon.event_store.newest(usize::MAX), &name, node.as_ref())?;
    if selection.sources.len() > MAX_LOGS_PER_REQUEST {
        let message = format!("{name} has {} logs, and the limit is {MAX_LOGS_PER_REQUEST}", selection.sources.len());
        return Err(ApiError::new(ErrorCode::Usage, message).hint("name one resource, or add `--node`"));
    }
    let reads = selection
        .sources
        .iter()
        .map(|key| read_log(daemon, key, unit_of(&state, &key.instance.resource, &key.node), line_count));
    Ok(LogsView {
        logs: join_all(reads).await,
        also_failed_on: selection.also_failed_on.iter().map(ToString::to_string).collect(),
        ..LogsView::default()
    })
}

/// The journal of a resource's unit on this node. The error is the answer to another node, so it is only a message.
pub(crate) struct ReadJournal;

impl PeerCall for ReadJournal {
    const PATH: &str = "/node/journal/{resource}/{lines}";
    const METHOD: PeerMethod = PeerMethod::Get;
    /// Each of two links gets half of this, and the client's timeout is 10 s.
    const TIMEOUT: Duration = Duration::from_secs(8);
    type Request = (ResourceId, u16);
    type Response = Result<Vec<LogLine>, String>;

    fn path((resource, line_count): &Self::Request) -> String {
        Self::PATH.replace("{resource}", &escape(resource.as_str())).replace("{lines}", &line_count.to_string())
    }

    fn parse_request(parameters: &[String], _body: &[u8]) -> serde_json::Result<Self::Request> {
        Ok((parameters[0].as_str().into(), serde_json::from_str(&parameters[1])?))
    }

    async fn answer(daemon: &Daemon, (resource, line_count): Self::Request) -> Self::Response {
        let state = daemon.log().state();
        let node = &daemon.node_config().name;
        let unit =
            unit_of(&state, &resource, node).ok_or_else(|| format!("{resource} is not a systemd unit on {node}"))?;
        let line_count = usize::from(line_count.min(LogsView::MAX_LINE_COUNT));
        let entries = daemon.runner().unit_log(unit, line_count).await.map_err(|error| error.to_string())?;
        Ok(entries
            .into_iter()
            .map(|entry| LogLine { at_ms: entry.at_ms, source: entry.process, text: entry.message })
            .collect())
    }
}

async fn read_log(daemon: &Daemon, key: &ClaimKey, unit: Option<&str>, line_count: u16) -> ResourceLog {
    let result = match unit {
        Some(unit) => peer::ask::<ReadJournal>(daemon, &key.node, &(key.instance.resource.clone(), line_count))
            .await
            .unwrap_or_else(|error| Err(peer_failure_message(&error, &key.node, unit))),
        None => agent_output_lines(daemon, key, line_count).await.map_err(|error| error.message),
    };
    ResourceLog {
        resource: key.instance.resource.to_string(),
        node: key.node.to_string(),
        unit: unit.map(str::to_owned),
        error: result.as_ref().err().cloned(),
        lines: result.unwrap_or_default(),
    }
}

fn peer_failure_message(error: &PeerError, node: &NodeId, unit: &str) -> String {
    let cause = if error.is_unsupported() {
        format!("{node} runs an older version of hafen that cannot send logs")
    } else {
        error.to_string()
    };
    format!("{cause}; run `journalctl -u {unit}` on {node}")
}

async fn agent_output_lines(daemon: &Daemon, key: &ClaimKey, line_count: u16) -> Result<Vec<LogLine>, ApiError> {
    let view = outputs::agent_output_on(daemon, key.instance.clone(), &key.node).await?;
    let lines: Vec<&str> = view.output.lines().collect();
    let last_lines = &lines[lines.len().saturating_sub(line_count.into())..];
    let log_line = |text: &&str| LogLine { at_ms: view.at_ms, source: view.action.clone(), text: (*text).to_owned() };
    Ok(last_lines.iter().map(log_line).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn a_node_without_the_route_is_called_older() {
        let error = PeerError::Net(hafen_net::NetError::Status { code: 404, body: Vec::new() });
        expect!["n2 runs an older version of hafen that cannot send logs; run `journalctl -u app.service` on n2"]
            .assert_eq(&peer_failure_message(&error, &"n2".into(), "app.service"));
    }
}
