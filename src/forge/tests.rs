//! Tests the client with a server that knows the expected requests and the answers to them: `recorded/*.txt`.
//!
//! In a file, lines with `>` are a request: method and path, headers that must be there, the body as JSON. Lines with
//! `<` are the answer. The server is a socket on loopback that speaks HTTP by hand, so that its answers can also be
//! slow, endless or incomplete. The files follow the documentation of the three forges.

use super::*;
use expect_test::expect;
use hafen_model::text::redact::REDACTED;
use hafen_model::{CommitState, CommitStatus, Revision};
use serde_json::Value;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

const TOKEN: &str = "s3cret-t0ken";
const REVISION: &str = "4fd2c1b9a7e04c6e8d3f5a6b7c8d9e0f1a2b3c4d";

#[derive(Debug, Default)]
struct RecordedExchange {
    request_line: String,
    headers: Vec<(String, String)>,
    body: Option<Value>,
    status: u16,
    response_headers: Vec<String>,
    response_body: String,
}

fn parse_exchanges(recording: &str) -> Vec<RecordedExchange> {
    let mut exchanges: Vec<RecordedExchange> = Vec::new();
    let mut is_in_response = true;
    for line in recording.lines().filter(|line| !line.starts_with('#')) {
        let (direction, text) = line.split_at_checked(2).expect("`> ` or `< `");
        if direction == "> " && is_in_response {
            exchanges.push(RecordedExchange { request_line: text.to_owned(), ..RecordedExchange::default() });
            is_in_response = false;
            continue;
        }
        let exchange = exchanges.last_mut().expect("a file begins with a request");
        match (direction, text.split_once(": ")) {
            ("> ", _) if text.starts_with('{') => exchange.body = Some(serde_json::from_str(text).expect("JSON")),
            ("> ", Some((name, value))) => exchange.headers.push((name.to_owned(), value.to_owned())),
            ("< ", _) if !is_in_response => {
                exchange.status = text.parse().expect("a status");
                is_in_response = true;
            }
            ("< ", Some(_)) if !text.starts_with(['{', '[', '<']) => exchange.response_headers.push(text.to_owned()),
            ("< ", _) => exchange.response_body = text.to_owned(),
            _ => panic!("not understood: {line}"),
        }
    }
    exchanges
}

/// Starts a server that answers as recorded. Its task returns the differences from the expected requests.
async fn serve_recording(recording: &'static str) -> (String, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let task = tokio::spawn(async move {
        let mut mismatches = Vec::new();
        for expected in parse_exchanges(recording) {
            let (mut stream, _) = listener.accept().await.unwrap();
            let (head, body) = read_request(&mut stream).await;
            let mut lines = head.lines();
            let request = lines.next().unwrap_or_default().trim_end_matches(" HTTP/1.1").to_owned();
            if request != expected.request_line {
                mismatches.push(format!("asked {request}, expected {}", expected.request_line));
            }
            let headers: Vec<(&str, &str)> = lines.filter_map(|line| line.split_once(": ")).collect();
            for (name, value) in &expected.headers {
                let actual =
                    headers.iter().find(|(actual, _)| actual.eq_ignore_ascii_case(name)).map(|(_, value)| *value);
                // This header ends in the version of hafen, so compare only its beginning.
                let is_match = if name == "user-agent" {
                    actual.is_some_and(|actual| actual.starts_with(value))
                } else {
                    actual == Some(value)
                };
                if !is_match {
                    mismatches.push(format!("{request}: header {name} is {actual:?}, expected {value}"));
                }
            }
            if let Some(expected) = expected.body {
                let actual: Value = serde_json::from_slice(&body).unwrap_or_default();
                if actual != expected {
                    mismatches.push(format!("{request}: body {actual}, expected {expected}"));
                }
            }
            let mut response = format!("HTTP/1.1 {} Recorded\r\nconnection: close\r\n", expected.status);
            for header in &expected.response_headers {
                response += &format!("{header}\r\n");
            }
            response += &format!("content-length: {}\r\n\r\n{}", expected.response_body.len(), expected.response_body);
            stream.write_all(response.as_bytes()).await.unwrap();
        }
        mismatches
    });
    (address, task)
}

async fn read_request(stream: &mut TcpStream) -> (String, Vec<u8>) {
    let mut bytes = Vec::new();
    let head_len = loop {
        if let Some(end) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
            break end;
        }
        assert_ne!(stream.read_buf(&mut bytes).await.unwrap(), 0, "the client hung up");
    };
    let head = String::from_utf8_lossy(&bytes[..head_len]).into_owned();
    let content_length =
        head.lines().find_map(|line| line.to_ascii_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let mut body = bytes.split_off(head_len + 4);
    while body.len() < content_length.unwrap_or(0) {
        assert_ne!(stream.read_buf(&mut body).await.unwrap(), 0, "the client hung up");
    }
    (head, body)
}

fn forge_client(provider: Provider, url: &str, project: &str) -> ForgeClient {
    ForgeClient::new(provider, url, project, ForgeToken::new(TOKEN).unwrap(), None).unwrap()
}

fn commit_status(state: CommitState, text: &str) -> CommitStatus {
    CommitStatus { revision: Revision::from(REVISION), state, description: text.to_owned() }
}

async fn check_status(provider: Provider, project: &str, url_suffix: &str, recording: &'static str) {
    let (url, server) = serve_recording(recording).await;
    let forge = forge_client(provider, &format!("{url}{url_suffix}"), project);
    let target_url = Some("https://status.example.com/prod");
    let pending_status = commit_status(CommitState::Pending, "the cluster is on its way there");
    forge.set_status(&pending_status, "hafen/prod", target_url).await.unwrap();
    let superseded_status = commit_status(CommitState::Superseded, "0123456 came before the cluster was healthy");
    forge.set_status(&superseded_status, "hafen/prod", None).await.unwrap();
    if provider == Provider::GitLab {
        let repeated_status = commit_status(CommitState::Pending, "again");
        assert_eq!(forge.set_status(&repeated_status, "hafen/prod", None).await, Ok(()));
        let refusal = forge.set_status(&repeated_status, "hafen/prod", None).await;
        assert!(matches!(refusal, Err(ForgeError::Refused { status: 400, .. })), "{refusal:?}");
    }
    assert_eq!(server.await.unwrap(), Vec::<String>::new());
}

#[tokio::test]
async fn a_status_is_set_through_the_api_of_each_forge() {
    check_status(Provider::GitHub, "ops/cluster", "", include_str!("recorded/github-status.txt")).await;
    check_status(Provider::GitLab, "ops/ha/cluster", "/", include_str!("recorded/gitlab-status.txt")).await;
    check_status(Provider::Gitea, "ops/cluster", "/git/", include_str!("recorded/gitea-status.txt")).await;
}

async fn check_comment(provider: Provider, project: &str, url_suffix: &str, recording: &'static str) {
    let (url, server) = serve_recording(recording).await;
    let forge = forge_client(provider, &format!("{url}{url_suffix}"), project);
    let upsert_comment = async |text| forge.upsert_comment(12, "hafen/prod", text).await;
    assert_eq!(upsert_comment("## Plan\n1 to start\n").await, Ok(ForgeCommentResult::Created));
    assert_eq!(upsert_comment("## Plan\n2 to start\n").await, Ok(ForgeCommentResult::Updated));
    assert_eq!(upsert_comment("## Plan\n2 to start\n").await, Ok(ForgeCommentResult::Unchanged));
    assert_eq!(server.await.unwrap(), Vec::<String>::new());
}

#[tokio::test]
async fn a_merge_request_has_one_comment_that_is_kept_up_to_date() {
    check_comment(Provider::GitHub, "ops/cluster", "", include_str!("recorded/github-comment.txt")).await;
    check_comment(Provider::GitLab, "4711", "", include_str!("recorded/gitlab-comment.txt")).await;
    check_comment(Provider::Gitea, "ops/cluster", "/git", include_str!("recorded/gitea-comment.txt")).await;
}

#[tokio::test]
async fn every_refusal_is_classified_and_never_shows_the_token() {
    let (url, server) = serve_recording(include_str!("recorded/refusals.txt")).await;
    let forge = forge_client(Provider::GitHub, &url, "ops/cluster");
    let one_hour = Some(Duration::from_secs(3600));
    for expected in [
        ForgeError::Unauthorized { message: "Bad credentials".into() },
        ForgeError::Forbidden { status: 404, message: "Not Found".into() },
        ForgeError::Forbidden {
            status: 403,
            message: format!("Resource not accessible by personal access token {REDACTED}"),
        },
        ForgeError::Throttled { status: 403, retry_after: None },
        ForgeError::UnknownCommit { revision: Revision::from(REVISION) },
        ForgeError::Refused { status: 422, message: "Validation Failed".into() },
        ForgeError::Throttled { status: 429, retry_after: Some(Duration::from_secs(37)) },
        ForgeError::Throttled { status: 429, retry_after: one_hour },
        ForgeError::Throttled { status: 429, retry_after: None },
        ForgeError::ServerError { status: 503, retry_after: Some(Duration::from_secs(120)) },
        ForgeError::Redirected { host: "elsewhere.example.com".into() },
        ForgeError::Redirected { host: "127.0.0.1".into() },
    ] {
        let error =
            forge.set_status(&commit_status(CommitState::Success, "healthy"), "hafen/prod", None).await.unwrap_err();
        assert_eq!(error, expected);
        assert!(!format!("{error} {error:?} {forge:?}").contains(TOKEN));
    }
    let html_page_result = forge.set_status(&commit_status(CommitState::Success, "healthy"), "hafen/prod", None).await;
    assert!(
        matches!(html_page_result, Err(ForgeError::InvalidResponse { .. })),
        "a page to log in is no acknowledgement: {html_page_result:?}"
    );
    assert_eq!(server.await.unwrap(), Vec::<String>::new());
}

/// Starts a server that answers one request with what `respond` writes.
async fn serve_once<F>(respond: impl FnOnce(TcpStream) -> F + Send + 'static) -> (String, JoinHandle<()>)
where
    F: Future<Output = ()> + Send,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let task = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        read_request(&mut stream).await;
        respond(stream).await;
    });
    (address, task)
}

async fn set_status_error(url: &str) -> ForgeError {
    let mut forge = forge_client(Provider::Gitea, url, "ops/cluster");
    forge.http.set_timeout(Duration::from_millis(300));
    forge.set_status(&commit_status(CommitState::Success, "healthy"), "hafen/prod", None).await.unwrap_err()
}

#[tokio::test]
async fn silent_slow_and_endless_responses_end_in_an_error() {
    let silent_server = serve_once(|stream| async move {
        std::future::pending::<()>().await;
        drop(stream);
    });
    let (url, server) = silent_server.await;
    assert_eq!(set_status_error(&url).await, ForgeError::TimedOut);
    server.abort();

    // The timeout is for the whole request, so a server that keeps sending single bytes does not extend it.
    let slow_server = serve_once(|mut stream| async move {
        let _ = stream.write_all(b"HTTP/1.1 201 Created\r\ncontent-length: 1000\r\n\r\n{").await;
        while stream.write_all(b" ").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let (url, server) = slow_server.await;
    assert_eq!(set_status_error(&url).await, ForgeError::TimedOut);
    server.abort();

    let disconnecting_server = serve_once(|mut stream| async move {
        let _ = stream.write_all(b"HTTP/1.1 201 Created\r\ncontent-length: 1000\r\n\r\n{").await;
    });
    let (url, _server) = disconnecting_server.await;
    assert!(
        matches!(set_status_error(&url).await, ForgeError::Unreachable { .. }),
        "what was cut off is no acknowledgement"
    );

    let endless_server = serve_once(|mut stream| async move {
        let _ = stream.write_all(b"HTTP/1.1 201 Created\r\n\r\n[").await;
        while stream.write_all(&[b' '; 1 << 16]).await.is_ok() {}
    });
    let (url, _server) = endless_server.await;
    let mut forge = forge_client(Provider::Gitea, &url, "ops/cluster");
    forge.http.set_timeout(Duration::from_secs(20));
    let error =
        forge.set_status(&commit_status(CommitState::Success, "healthy"), "hafen/prod", None).await.unwrap_err();
    assert_eq!(error, ForgeError::ResponseTooLarge { limit: 8 * 1024 * 1024 });

    // Nothing listens on this port.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    drop(listener);
    let error = set_status_error(&url).await;
    assert!(matches!(error, ForgeError::Unreachable { .. }) && error.is_transient(), "{error}");
}

#[tokio::test]
async fn the_token_is_not_sent_to_where_a_redirect_leads() {
    let redirect_target = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target_address = redirect_target.local_addr().unwrap();
    let redirecting_server = serve_once(move |mut stream| async move {
        let response = format!(
            "HTTP/1.1 307 Temporary Redirect\r\nlocation: http://{target_address}/api/v1/x\r\ncontent-length: 0\r\n\r\n"
        );
        let _ = stream.write_all(response.as_bytes()).await;
    });
    let (url, server) = redirecting_server.await;
    assert_eq!(set_status_error(&url).await, ForgeError::Redirected { host: "127.0.0.1".into() });
    server.await.unwrap();
    // If the client had followed the redirect, its connection would be waiting here.
    let accept_result = tokio::time::timeout(Duration::from_millis(1), redirect_target.accept()).await;
    assert!(accept_result.is_err(), "somebody came");
}

#[tokio::test]
async fn the_comment_is_found_on_a_later_page() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let server = tokio::spawn(async move {
        let mut request_lines = Vec::new();
        for page in 1..=3 {
            let (mut stream, _) = listener.accept().await.unwrap();
            request_lines.push(read_request(&mut stream).await.0.lines().next().unwrap_or_default().to_owned());
            let marker = comment::comment_marker("c");
            let comments: Vec<Value> = match page {
                1 => (0..100).map(|id| serde_json::json!({ "id": id, "body": "hm" })).collect(),
                _ => vec![serde_json::json!({ "id": 777, "body": format!("{marker}\nold") })],
            };
            let body = serde_json::to_string(&comments).unwrap();
            let response =
                format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            stream.write_all(response.as_bytes()).await.unwrap();
        }
        request_lines
    });
    let forge = forge_client(Provider::GitHub, &url, "o/r");
    assert_eq!(forge.upsert_comment(1, "c", "new").await, Ok(ForgeCommentResult::Updated));
    let request_lines = server.await.unwrap();
    assert!(
        request_lines[1].contains("page=2")
            && request_lines[2].starts_with("PATCH")
            && request_lines[2].contains("/777 "),
        "{request_lines:?}"
    );
}

#[test]
fn api_urls_are_derived_from_forge_urls() {
    for (provider, url, expected) in [
        (Provider::GitHub, "https://github.com", "https://api.github.com/"),
        (Provider::GitHub, "https://github.com/", "https://api.github.com/"),
        (Provider::GitHub, "https://ghe.example.com", "https://ghe.example.com/api/v3"),
        (Provider::GitLab, "https://gitlab.com", "https://gitlab.com/api/v4"),
        (Provider::GitLab, "https://example.com:8443/gitlab/", "https://example.com:8443/gitlab/api/v4"),
        (Provider::Gitea, "https://git.example.com", "https://git.example.com/api/v1"),
    ] {
        assert_eq!(dialect::api_base_url(provider, url).unwrap().as_str(), expected);
    }
    for url in ["git.example.com", "ssh://git@example.com", "https://", "https://x?y", ""] {
        assert!(matches!(dialect::api_base_url(Provider::Gitea, url), Err(ForgeError::BadUrl { .. })), "{url}");
    }
}

#[test]
fn a_token_is_one_word_and_is_never_shown() {
    assert!(ForgeToken::new(" abc\n").is_ok_and(|token| !format!("{token:?}").contains("abc")));
    for invalid_token in ["", "\n", "a b", "a\nb", "ä"] {
        assert_eq!(ForgeToken::new(invalid_token).map(|_| ()), Err(ForgeError::BadToken), "{invalid_token:?}");
    }
}

#[test]
fn a_long_comment_is_cut_at_a_line_and_open_blocks_are_closed() {
    assert_eq!(comment::truncate_comment("short"), "short");
    let long_comment = format!("<details>\n```diff\n{}```\n</details>\n", "+ ä line\n".repeat(10_000));
    let truncated_comment = comment::truncate_comment(&long_comment);
    assert!(truncated_comment.len() < MAX_COMMENT_BYTES + 100, "{} bytes", truncated_comment.len());
    let last_kept_line_start = truncated_comment.rfind("+ ä").unwrap();
    expect![[r#"
        + ä line
        ```
        </details>

        (truncated; see the CI job log for the rest)
    "#]]
    .assert_eq(&truncated_comment[last_kept_line_start..]);
    // A `-->` in the context must not close the HTML comment that serves as the marker.
    assert_eq!(comment::comment_marker("a --> b").matches("-->").count(), 1);
}

#[tokio::test]
async fn no_status_stays_pending_in_a_pipeline_of_gitlab() {
    let (url, server) = serve_recording(include_str!("recorded/gitlab-pipelines.txt")).await;
    for status in [commit_status(CommitState::Pending, "on its way"), commit_status(CommitState::Success, "healthy")] {
        forge_client(Provider::GitLab, &url, "7").set_status(&status, "hafen", None).await.unwrap();
    }
    assert_eq!(server.await.unwrap(), Vec::<String>::new());
}

#[tokio::test]
async fn gitea_is_asked_whether_it_has_the_commit_that_it_failed_on() {
    let (url, server) = serve_recording(include_str!("recorded/gitea-unknown.txt")).await;
    let forge = forge_client(Provider::Gitea, &url, "ops/cluster");
    let status = commit_status(CommitState::Success, "healthy");
    for expected in [
        ForgeError::UnknownCommit { revision: REVISION.into() },
        ForgeError::ServerError { status: 500, retry_after: None },
    ] {
        assert_eq!(forge.set_status(&status, "hafen", None).await, Err(expected));
    }
    assert_eq!(server.await.unwrap(), Vec::<String>::new());
}

#[test]
fn github_with_data_residency_has_its_api_on_a_host_of_its_own() {
    assert_eq!(
        dialect::api_base_url(Provider::GitHub, "https://acme.ghe.com").unwrap().as_str(),
        "https://api.acme.ghe.com/"
    );
}
