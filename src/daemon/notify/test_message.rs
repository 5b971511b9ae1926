//! `hafen notify test`. Every node sends a message, because any node may have to report a lost quorum.

use super::leader::commit_while_leader;
use super::send::{self, SEND_TIMEOUT, SendError};
use crate::peer::{self, PeerCall, PeerMethod};
use crate::shared::Daemon;
use futures_util::future::join_all;
use hafen_api::report::notifications::Message;
use hafen_api::transport::backend::ClusterBackend;
use hafen_api::types::{NotifyTestResult, NotifyTestView};
use hafen_api::{ApiError, ErrorCode};
use hafen_model::Cluster;
use hafen_model::text::error::error_chain;
use hafen_net::RequestRetryPolicy;
use hafen_state::notifications::{Batch, Notification, NotificationCommand, NotificationKind};
use std::time::Duration;

pub(crate) async fn test_on_all_nodes(daemon: &Daemon) -> Result<NotifyTestView, ApiError> {
    let state = daemon.state();
    if state.spec().is_none_or(|spec| spec.cluster.notify.is_empty()) {
        return Err(ApiError::new(ErrorCode::NoSuchObject, "the Cluster has neither `notify` nor `deadMansSwitch`")
            .hint("add `notify: [{ command: [sendmail, root] }]` to its `spec`, and push"));
    }
    let mut answers = peer::ask_all::<SendTestMessages>(daemon, state.admitted.keys().collect(), &()).await;
    let mut view = NotifyTestView::default();
    for node in state.admitted.keys() {
        match answers.remove(node).flatten() {
            Some(results) => view.results.extend(results),
            None => view.silent_nodes.push(node.to_string()),
        }
    }
    Ok(view)
}

/// The answer is None if the node does not know the receivers yet.
pub(crate) struct SendTestMessages;

impl PeerCall for SendTestMessages {
    const PATH: &str = "/node/notify/test";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Never);
    const TIMEOUT: Duration = SEND_TIMEOUT.saturating_add(Duration::from_secs(15));
    type Request = ();
    type Response = Option<Vec<NotifyTestResult>>;

    async fn answer(daemon: &Daemon, (): ()) -> Option<Vec<NotifyTestResult>> {
        let state = daemon.state();
        let cluster = &state.spec().filter(|spec| !spec.cluster.notify.is_empty())?.cluster;
        let receiver_tests = join_all(cluster.notify.receivers.keys().map(|name| test_receiver(daemon, cluster, name)));
        let (mut results, switch_result) = tokio::join!(receiver_tests, test_dead_mans_switch(daemon, cluster));
        results.extend(switch_result);
        Some(results)
    }
}

async fn test_receiver(daemon: &Daemon, cluster: &Cluster, name: &str) -> NotifyTestResult {
    let node = daemon.node();
    let notification = Notification {
        number: 0,
        at_ms: daemon.wall_ms(),
        kind: NotificationKind::Test,
        node: Some(node.clone()),
        text: "sent by `hafen notify test`".to_owned(),
        services: Default::default(),
    };
    let batch = Batch { notifications: vec![notification], dropped_count: 0 };
    let message = Message { cluster: &cluster.name, sender: &node, batch: &batch };
    let result = send::send(&cluster.notify.receivers[name], message).await;
    if result.is_ok() {
        commit_while_leader(daemon, [NotificationCommand::RetryNow { receiver: name.to_owned() }]).await;
    }
    test_result(daemon, Some(name), result)
}

async fn test_dead_mans_switch(daemon: &Daemon, cluster: &Cluster) -> Option<NotifyTestResult> {
    let switch = cluster.notify.dead_mans_switch.as_ref()?;
    Some(test_result(daemon, None, send::call_webhook(&switch.webhook, None).await))
}

fn test_result(daemon: &Daemon, receiver: Option<&str>, result: Result<(), SendError>) -> NotifyTestResult {
    let error = result.err().map(|error| error_chain(&error));
    NotifyTestResult { node: daemon.node().to_string(), receiver: receiver.map(str::to_owned), error }
}
