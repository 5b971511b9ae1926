//! Hands messages to webhooks and commands.
//!
//! Invariant: the text of an error has no URL, no response and no output of a command. Each may contain a secret.

use super::delivery::{Delivery, Failure, deliver};
use crate::shared::Daemon;
use futures_util::future::join_all;
use hafen_agent::command::{self, CommandFailure};
use hafen_api::report::notifications::{Message, Post, PostError};
use hafen_api::transport::secrets::{SecretFileError, read_secret};
use hafen_forge::{ForgeError, http_client, root_cause_message};
use hafen_model::notify::{MessageFormat, NotificationProvider, Receiver, Webhook, WebhookUrl};
use hafen_model::{Cluster, ExecStatus};
use hafen_state::notifications::{Batch, DeliveryAttempt, NotificationOutbox};
use std::collections::BTreeMap;
use std::time::Duration;

/// The timeout of one request or command. Pacemaker gives its alert agents the same.
pub(super) const SEND_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error(transparent)]
    SecretFile(#[from] SecretFileError),
    #[error(transparent)]
    Post(#[from] PostError),
    #[error(transparent)]
    Client(#[from] ForgeError),
    #[error("the URL is not a valid HTTP or HTTPS URL")]
    BadUrl,
    #[error("cannot reach the server: {0}")]
    Unreachable(String),
    #[error("the server answered with HTTP {}{}", .0, advice_for_status(*.0))]
    Status(u16),
    #[error("no result within {} s", SEND_TIMEOUT.as_secs())]
    TimedOut,
    /// Only `hafen notify test` shows the cause.
    #[error("the command failed")]
    Command(#[source] CommandFailure),
}

fn advice_for_status(status: u16) -> &'static str {
    match status {
        401 | 403 => "; check the token and the URL",
        300..=400 | 404 => "; check the URL and `provider`",
        _ => "",
    }
}

impl SendError {
    /// Only some errors blame the message. Others may do so, and get that benefit once the receiver keeps failing.
    fn to_failure(&self, receiver: &Receiver, keeps_failing: bool) -> Failure {
        // PagerDuty gets only the newest state of each alert anyway.
        if matches!(receiver, Receiver::Webhook(webhook) if webhook.request.provider == Some(NotificationProvider::PagerDuty))
        {
            return Failure::Unavailable(self.to_string());
        }
        match self {
            Self::Post(_) | Self::Status(400 | 413 | 422 | 431) => Failure::Refused(self.to_string()),
            Self::Command(_) | Self::Status(403 | 500) if keeps_failing => Failure::Refused(self.to_string()),
            _ => Failure::Unavailable(self.to_string()),
        }
    }
}

/// Sends the messages that are due, all at the same time.
pub(super) async fn send_due(
    daemon: &Daemon,
    cluster: &Cluster,
    outbox: &NotificationOutbox,
    clock_ms: impl Fn() -> u64 + Copy,
) -> Vec<DeliveryAttempt> {
    let mut attempts = Vec::new();
    for (name, mut batch) in outbox.due_batches(clock_ms()) {
        let Some(receiver) = cluster.notify.receivers.get(&name) else { continue };
        let keeps_failing = outbox.lasting_error(&name).is_some();
        // An alert agent takes one notification. Each needs its own result, or a failure would repeat the earlier ones.
        if matches!(receiver, Receiver::Command { format: MessageFormat::Pacemaker, .. }) && !keeps_failing {
            batch.notifications.truncate(1);
        }
        let send_part = move |part: Batch| async move {
            let message = Message { cluster: &cluster.name, sender: &daemon.node_config().name, batch: &part };
            send(receiver, message).await.map_err(|error| error.to_failure(receiver, keeps_failing))
        };
        attempts.push(async move {
            let Delivery { delivered_number, error } = deliver(&batch, send_part).await;
            tracing::info!(receiver = name, count = batch.notifications.len(), error, "sending notifications");
            let attempt = batch.attempt(&name, clock_ms(), error);
            let success =
                delivered_number.map(|last_number| DeliveryAttempt { last_number, error: None, ..attempt.clone() });
            success.into_iter().chain(attempt.error.is_some().then_some(attempt))
        });
    }
    join_all(attempts).await.into_iter().flatten().collect()
}

pub(super) async fn send(receiver: &Receiver, message: Message<'_>) -> Result<(), SendError> {
    let (command, env, format) = match receiver {
        Receiver::Webhook(webhook) => return post_message(webhook, message).await,
        Receiver::Command { command, env, format } => (command, env, format),
    };
    match format {
        MessageFormat::Mail => run_command(command, env.clone(), Some(message.to_mail())).await,
        MessageFormat::Json => {
            let json = serde_json::to_string(&message.to_view()).expect("plain data always serialises");
            run_command(command, env.clone(), Some(json + "\n")).await
        }
        MessageFormat::Pacemaker => {
            for notification in &message.batch.notifications {
                let mut variables = message.alert_variables(notification);
                variables.extend(env.clone());
                run_command(command, variables, None).await?;
            }
            Ok(())
        }
    }
}

async fn post_message(webhook: &Webhook, message: Message<'_>) -> Result<(), SendError> {
    let token = match &webhook.request.token_file {
        Some(path) => Some(read_secret(path).await?),
        None => None,
    };
    for post in message.to_posts(&webhook.request, token.as_deref())? {
        call_webhook(webhook, Some(post)).await?;
    }
    Ok(())
}

/// Sends the POST, or else a GET.
pub(super) async fn call_webhook(webhook: &Webhook, post: Option<Post>) -> Result<(), SendError> {
    tokio::time::timeout(SEND_TIMEOUT, send_request(webhook, post)).await.unwrap_or(Err(SendError::TimedOut))
}

async fn send_request(webhook: &Webhook, post: Option<Post>) -> Result<(), SendError> {
    let mut url = match &webhook.url {
        WebhookUrl::Text(url) => url.clone(),
        WebhookUrl::File(path) => read_secret(path).await?,
    };
    // Discord otherwise answers before it knows whether it can store the message.
    if webhook.request.provider == Some(NotificationProvider::Discord) && !url.contains("wait=") {
        url += if url.contains('?') { "&wait=true" } else { "?wait=true" };
    }
    // Creating a client reads all CAs of the machine.
    let ca_file = webhook.ca.clone();
    let client = tokio::task::spawn_blocking(move || http_client(ca_file.as_deref())).await;
    let client = client.map_err(|error| ForgeError::ClientSetupFailed { reason: error.to_string() })??;
    let request = match post {
        Some(Post { headers, body }) => {
            let mut request = client.post(url).body(body);
            for (name, value) in headers {
                request = request.header(name, value);
            }
            request
        }
        None => client.get(url),
    };
    match request.send().await {
        Ok(response) if response.status().is_success() => Ok(()),
        Ok(response) => Err(SendError::Status(response.status().as_u16())),
        Err(error) if error.is_builder() => Err(SendError::BadUrl),
        Err(error) => Err(SendError::Unreachable(root_cause_message(&error.without_url()))),
    }
}

async fn run_command(words: &[String], env: BTreeMap<String, String>, input: Option<String>) -> Result<(), SendError> {
    let mut program = command::program_with_proxy(words, SEND_TIMEOUT);
    program.env.extend(env);
    program.stdin = input.map(Into::into);
    let result = command::run(program).await;
    match result.status {
        ExecStatus::Exited(0) => Ok(()),
        ExecStatus::TimedOut => Err(SendError::TimedOut),
        status => Err(SendError::Command(CommandFailure::new(status, result.output.expose()))),
    }
}
