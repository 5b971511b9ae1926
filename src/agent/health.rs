//! Runs one health check. `runner::health` decides when, and what follows from the result.

use crate::command::{self, CommandFailure};
use hafen_model::{ExecStatus, HealthCheck, HealthCheckMethod, duration};
use nix::errno::Errno;
use serde::{Deserialize, Serialize};
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;

/// The pause between two checks while an action waits for the service to become healthy.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How many checks a node runs at once, beside those of its actions.
pub const MAX_PARALLEL_HEALTH_CHECKS: usize = 16;

/// Many services reload in the background. Without this delay, the check would still test their previous configuration.
pub const DELAY_AFTER_RELOAD: Duration = Duration::from_secs(1);
/// The exit statuses with which a shell says that a program is not executable or does not exist (POSIX).
const SHELL_CANNOT_RUN_STATUSES: [i32; 2] = [126, 127];
const MAX_PLAIN_WORD_LEN: usize = "healthcheck".len();
/// The errors that show a lack of resources on this node, and not a fault of the service.
const LOCAL_ERRORS: [Errno; 4] = [Errno::EMFILE, Errno::ENFILE, Errno::ENOMEM, Errno::ENOBUFS];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HealthCheckResult {
    Passed,
    /// Holds the reason, which may quote the output of a command.
    Failed(String),
    /// The check says nothing about the service.
    NotRun(WhyNotRun),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum WhyNotRun {
    #[error("a program that it needs is missing or not executable")]
    NoProgram,
    #[error("its host name cannot be resolved")]
    UnknownHost,
    #[error("{0}")]
    Local(String),
}

pub async fn run(method: &HealthCheckMethod, timeout: Duration) -> HealthCheckResult {
    // A name server that is down must not make healthy services fail on every node.
    if let Some(host) = method.host()
        && !matches!(tokio::time::timeout(timeout, tokio::net::lookup_host((host, 0))).await, Ok(Ok(_)))
    {
        return HealthCheckResult::NotRun(WhyNotRun::UnknownHost);
    }
    let result = match method {
        HealthCheckMethod::Command(command) => return run_command(command, timeout).await,
        HealthCheckMethod::Http(url) => tokio::time::timeout(timeout, get(url)).await,
        HealthCheckMethod::Tcp(address) => tokio::time::timeout(timeout, connect(address)).await,
    };
    result.unwrap_or_else(|_| HealthCheckResult::Failed(format!("no answer within {}", duration::format(timeout))))
}

/// Tests a service that a command has just told to load new files. Returns the reason if the check keeps failing for as
/// long as one check may take.
pub async fn failure_after_reload(check: &HealthCheck) -> Option<String> {
    tokio::time::sleep(DELAY_AFTER_RELOAD).await;
    let started_at = tokio::time::Instant::now();
    loop {
        let HealthCheckResult::Failed(reason) = run(&check.method, check.timeout).await else { return None };
        if started_at.elapsed() >= check.timeout {
            return Some(reason);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn run_command(command: &[String], timeout: Duration) -> HealthCheckResult {
    let result = command::run(command::program(command, timeout)).await;
    match result.status {
        ExecStatus::Exited(0) => HealthCheckResult::Passed,
        ExecStatus::Exited(code) if SHELL_CANNOT_RUN_STATUSES.contains(&code) => {
            HealthCheckResult::NotRun(WhyNotRun::NoProgram)
        }
        ExecStatus::NotInstalled => HealthCheckResult::NotRun(WhyNotRun::NoProgram),
        ExecStatus::NotRun => HealthCheckResult::NotRun(WhyNotRun::Local(result.output.into_exposed())),
        ExecStatus::Exited(_) | ExecStatus::TimedOut | ExecStatus::Failed | ExecStatus::Lingering => {
            HealthCheckResult::Failed(CommandFailure::new(result.status, result.output.expose()).to_string())
        }
    }
}

async fn connect(address: &str) -> HealthCheckResult {
    match TcpStream::connect(address).await {
        Ok(_) => HealthCheckResult::Passed,
        Err(error) => result_of_network_error(&error),
    }
}

async fn get(url: &str) -> HealthCheckResult {
    // A service's certificate rarely names the address that the check uses, and an expired certificate is not cured by
    // a restart. So any certificate is accepted.
    let client = match crate::redfish::tls::build_client(None, true) {
        Ok(client) => client,
        Err(error) => return HealthCheckResult::NotRun(WhyNotRun::Local(error.to_string())),
    };
    match client.get(url).send().await {
        Ok(response) if response.status().is_success() || response.status().is_redirection() => {
            HealthCheckResult::Passed
        }
        Ok(response) if response.status() == reqwest::StatusCode::NOT_FOUND && is_plain_path(response.url().path()) => {
            HealthCheckResult::Failed(format!("HTTP status {} for {}", response.status(), response.url().path()))
        }
        Ok(response) => HealthCheckResult::Failed(format!("HTTP status {}", response.status())),
        Err(error) => result_of_network_error(&error.without_url()),
    }
}

/// Any other path may have a token in it.
fn is_plain_path(path: &str) -> bool {
    let mut words = path.split(['/', '-', '_', '.']);
    words.all(|word| word.len() <= MAX_PLAIN_WORD_LEN && word.chars().all(|c| c.is_ascii_lowercase()))
}

fn result_of_network_error(mut error: &(dyn std::error::Error + 'static)) -> HealthCheckResult {
    while let Some(cause) = error.source() {
        error = cause;
    }
    let Some(errno) = error.downcast_ref::<io::Error>().and_then(io::Error::raw_os_error).map(Errno::from_raw) else {
        return HealthCheckResult::Failed(error.to_string());
    };
    let reason = describe_errno(errno);
    if LOCAL_ERRORS.contains(&errno) {
        return HealthCheckResult::NotRun(WhyNotRun::Local(reason));
    }
    HealthCheckResult::Failed(reason)
}

fn describe_errno(errno: Errno) -> String {
    errno.desc().to_lowercase()
}

/// Whether this reason of a failed check says that nothing listens on its port.
pub(crate) fn is_connection_refused(reason: &str) -> bool {
    reason == describe_errno(Errno::ECONNREFUSED)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::StatusCode;
    use axum::routing::get;
    use expect_test::expect;

    #[tokio::test]
    async fn a_check_passes_fails_or_says_nothing() {
        let routes = axum::Router::new()
            .route("/", get(async || "fine"))
            .route("/moved", get(async || axum::response::Redirect::to("/broken")))
            .route("/broken", get(async || StatusCode::SERVICE_UNAVAILABLE))
            .route("/hangs", get(std::future::pending::<()>));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = listener.local_addr().unwrap().to_string();
        tokio::spawn(axum::serve(listener, routes).into_future());
        let bound_socket = tokio::net::TcpSocket::new_v4().unwrap();
        bound_socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let closed_port = bound_socket.local_addr().unwrap().to_string();

        let http = |path: &str| HealthCheckMethod::Http(format!("http://{server}{path}"));
        let shell = |script: &str| HealthCheckMethod::Command(vec!["sh".into(), "-c".into(), script.into()]);
        let mut results = String::new();
        for (name, method) in [
            ("200", http("/")),
            ("303", http("/moved")),
            ("503", http("/broken")),
            ("hanging server", http("/hangs")),
            ("http, closed", HealthCheckMethod::Http(format!("http://{closed_port}/"))),
            ("tcp, open", HealthCheckMethod::Tcp(server.clone())),
            ("tcp, closed", HealthCheckMethod::Tcp(closed_port.clone())),
            ("exit 0", shell("true")),
            ("exit 7", shell("echo no reply; exit 7")),
            ("hanging command", shell("sleep 60")),
            ("missing in a script", shell("no-such-program")),
            ("missing", HealthCheckMethod::Command(vec!["no-such-program".into()])),
        ] {
            let timeout = Duration::from_millis(if name.starts_with("hanging") { 100 } else { 30_000 });
            results += &format!("{name}: {:?}\n", run(&method, timeout).await);
        }
        expect![[r#"
            200: Passed
            303: Passed
            503: Failed("HTTP status 503 Service Unavailable")
            hanging server: Failed("no answer within 100ms")
            http, closed: Failed("connection refused")
            tcp, open: Passed
            tcp, closed: Failed("connection refused")
            exit 0: Passed
            exit 7: Failed("no reply")
            hanging command: Failed("the command timed out")
            missing in a script: NotRun(NoProgram)
            missing: NotRun(NoProgram)
        "#]]
        .assert_eq(&results);
    }
}
