//! Tests the client against a simulated BMC in this process; `e2e/tests/local/bmc` tests it against a real emulator.

use super::RedfishError::{Permanent, Transient};
use super::*;
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::response::IntoResponse;
use axum::routing::{get, post};
use axum::{Json, Router};
use expect_test::expect;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// How the simulated BMC behaves, and which requests it got.
#[derive(Default)]
struct MockBmc {
    systems: Vec<(&'static str, &'static str)>,
    power_state: &'static str,
    /// How many readings still show the old power state after a reset request. With None, the state never changes.
    readings_until_change: Option<u32>,
    /// The HTTP status of the response to a reset request.
    reset_status: u16,
    pending_change: Option<(u32, &'static str)>,
    reset_requests: Vec<String>,
    allowed_reset_types: Option<Vec<&'static str>>,
    reset_action_path: Option<String>,
    never_answers: bool,
}

type SharedMockBmc = Arc<Mutex<MockBmc>>;

fn single_system() -> MockBmc {
    MockBmc {
        systems: vec![("s1", "n2")],
        power_state: "On",
        readings_until_change: Some(0),
        reset_status: 204,
        ..MockBmc::default()
    }
}

fn is_authorized(headers: &HeaderMap) -> bool {
    use base64::Engine;
    let credentials = base64::engine::general_purpose::STANDARD.encode("admin:hunter2");
    headers.get("authorization").is_some_and(|value| value == &format!("Basic {credentials}"))
}

async fn list_systems(State(bmc): State<SharedMockBmc>, headers: HeaderMap) -> axum::response::Response {
    if !is_authorized(&headers) {
        let error_body = json!({ "error": { "message": "login required" } });
        return (StatusCode::UNAUTHORIZED, Json(error_body)).into_response();
    }
    if bmc.lock().unwrap().never_answers {
        std::future::pending::<()>().await;
    }
    let ids = bmc.lock().unwrap().systems.clone();
    let members: Vec<Value> =
        ids.iter().map(|(id, _)| json!({ "@odata.id": format!("/redfish/v1/Systems/{id}") })).collect();
    Json(json!({ "Members": members })).into_response()
}

async fn get_system(State(bmc): State<SharedMockBmc>, Path(id): Path<String>) -> axum::response::Response {
    let mut bmc = bmc.lock().unwrap();
    let Some((_, name)) = bmc.systems.iter().find(|(system_id, _)| *system_id == id).copied() else {
        return StatusCode::NOT_FOUND.into_response();
    };
    if let Some((readings_left, power_state)) = bmc.pending_change {
        match readings_left.checked_sub(1) {
            Some(readings_left) => bmc.pending_change = Some((readings_left, power_state)),
            None => {
                bmc.power_state = power_state;
                bmc.pending_change = None;
            }
        }
    }
    let target = bmc
        .reset_action_path
        .clone()
        .unwrap_or_else(|| format!("/redfish/v1/Systems/{id}/Actions/ComputerSystem.Reset"));
    let mut reset_action = json!({ "target": target });
    if let Some(allowed) = &bmc.allowed_reset_types {
        reset_action["ResetType@Redfish.AllowableValues"] = json!(allowed);
    }
    Json(json!({ "Name": name, "PowerState": bmc.power_state, "Actions": { "#ComputerSystem.Reset": reset_action } }))
        .into_response()
}

async fn reset_system(
    State(bmc): State<SharedMockBmc>,
    Path(_): Path<String>,
    Json(body): Json<Value>,
) -> axum::response::Response {
    let mut bmc = bmc.lock().unwrap();
    let reset_type = body["ResetType"].as_str().unwrap().to_owned();
    bmc.reset_requests.push(reset_type.clone());
    let power_state = if reset_type == "ForceOff" { "Off" } else { "On" };
    bmc.pending_change = bmc.readings_until_change.map(|readings| (readings, power_state));
    let error_body = json!({ "error": { "@Message.ExtendedInfo": [{ "Message": "not in this state" }] } });
    let status = StatusCode::from_u16(bmc.reset_status).unwrap();
    if status.is_success() { status.into_response() } else { (status, Json(error_body)).into_response() }
}

async fn start_bmc(behaviour: MockBmc) -> (SharedMockBmc, String) {
    let bmc = Arc::new(Mutex::new(behaviour));
    let routes = Router::new()
        .route("/redfish/v1/Systems", get(list_systems))
        .route("/redfish/v1/Systems/{id}", get(get_system))
        .route("/redfish/v1/Systems/{id}/Actions/ComputerSystem.Reset", post(reset_system))
        .with_state(bmc.clone());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, routes).await });
    (bmc, url)
}

fn request(action: FenceAgentAction, timeout_ms: u64, params: &[(&str, &str)]) -> FenceAgentRequest {
    let params = params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let device = FencingDevice { params, retries: 1, ..FencingDevice::new(AGENT_NAME) };
    FenceAgentRequest {
        device_id: "bmc".into(),
        device,
        target: "n2".into(),
        action,
        is_saved_memory_ruled_out: false,
        boot: None,
        timeout: Duration::from_millis(timeout_ms),
    }
}

async fn run_action(
    url: &str,
    action: FenceAgentAction,
    timeout_ms: u64,
    extra_params: &[(&str, &str)],
) -> (FenceDeviceResult, String) {
    let mut params = vec![("url", url), ("username", "admin")];
    params.extend_from_slice(extra_params);
    run(&request(action, timeout_ms, &params), &BTreeMap::from([("password".into(), "hunter2".to_owned().into())]))
        .await
}

/// Like [`run_action`], for an action that fails. Returns the error instead of its message.
async fn action_error(url: &str, action: FenceAgentAction, extra_params: &[(&str, &str)]) -> RedfishError {
    let params = [&[("url", url), ("username", "admin"), ("password", "hunter2")], extra_params].concat();
    request_error(&request(action, 20_000, &params)).await
}

async fn request_error(request: &FenceAgentRequest) -> RedfishError {
    let deadline = Instant::now() + request.timeout;
    let mut client = BmcClient::new(&request.device, &request.target, &DecryptedSecrets::new(), deadline).unwrap();
    client.execute(request.action).await.unwrap_err()
}

fn failure_reason(reading: FenceDeviceResult) -> String {
    match reading {
        FenceDeviceResult::Failed(reason) => reason,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn power_is_read_back_after_every_change() {
    let (bmc, url) = start_bmc(MockBmc { readings_until_change: Some(2), ..single_system() }).await;
    let mut readings = Vec::new();
    for action in [
        FenceAgentAction::Status,
        FenceAgentAction::Off,
        FenceAgentAction::Status,
        FenceAgentAction::On,
        FenceAgentAction::Status,
        FenceAgentAction::Monitor,
    ] {
        readings.push(run_action(&url, action, 20_000, &[]).await.0);
    }
    use FenceDeviceResult::{Done, PoweredOff, PoweredOn};
    assert_eq!(readings, [PoweredOn, PoweredOff, PoweredOff, PoweredOn, PoweredOn, Done]);
    assert_eq!(bmc.lock().unwrap().reset_requests, ["ForceOff", "On"]);
}

#[tokio::test]
async fn a_bmc_that_accepts_and_does_nothing_is_never_off() {
    let (_, url) = start_bmc(MockBmc { readings_until_change: None, reset_status: 200, ..single_system() }).await;
    assert_eq!(run_action(&url, FenceAgentAction::Off, 900, &[]).await.0, FenceDeviceResult::TimedOut);
    let (_, url) =
        start_bmc(MockBmc { power_state: "PoweringOff", readings_until_change: None, ..single_system() }).await;
    assert_eq!(
        run_action(&url, FenceAgentAction::Status, 900, &[]).await.0,
        FenceDeviceResult::PoweredOn,
        "it may still write"
    );
    assert_eq!(run_action(&url, FenceAgentAction::Off, 900, &[]).await.0, FenceDeviceResult::TimedOut);
}

#[tokio::test]
async fn a_refused_reset_succeeds_only_if_the_power_state_already_matches() {
    let (_, url) =
        start_bmc(MockBmc { power_state: "Off", readings_until_change: None, reset_status: 400, ..single_system() })
            .await;
    assert_eq!(run_action(&url, FenceAgentAction::Off, 9_000, &[]).await.0, FenceDeviceResult::PoweredOff);
    let (_, url) = start_bmc(MockBmc { readings_until_change: None, reset_status: 400, ..single_system() }).await;
    let error = action_error(&url, FenceAgentAction::Off, &[]).await;
    assert!(matches!(&error, Permanent(PermanentError::ResetRefused { state, .. }) if state == "On"), "{error}");
    assert!(error.to_string().contains("not in this state"), "the BMC's own words are quoted: {error}");
    let (busy_bmc, url) =
        start_bmc(MockBmc { readings_until_change: None, reset_status: 503, ..single_system() }).await;
    let reason = failure_reason(run_action(&url, FenceAgentAction::Off, 9_000, &[]).await.0);
    assert!(reason.contains("503") && busy_bmc.lock().unwrap().reset_requests.len() == 2, "tried again: {reason}");
}

#[tokio::test]
async fn a_silent_bmc_times_out_and_a_missing_one_fails() {
    let (_, url) = start_bmc(MockBmc { never_answers: true, ..single_system() }).await;
    assert_eq!(run_action(&url, FenceAgentAction::Off, 700, &[]).await.0, FenceDeviceResult::TimedOut);
    // A socket that is bound but does not listen refuses connections, and keeps other tests from taking its port.
    let closed_socket = tokio::net::TcpSocket::new_v4().unwrap();
    closed_socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed_address = closed_socket.local_addr().unwrap().to_string();
    let error = action_error(&format!("http://{closed_address}"), FenceAgentAction::Status, &[]).await;
    let Transient(TransientError::NoConnection { authority, cause }) = error else { panic!("{error}") };
    assert_eq!(authority, closed_address);
    assert!(cause.contains("refused"), "{cause}");
}

#[tokio::test]
async fn errors_name_what_would_help() {
    let (_, url) = start_bmc(single_system()).await;
    let wrong_secrets = BTreeMap::from([("password".to_owned(), "wrong-secret".to_owned().into())]);
    let fence_request = request(FenceAgentAction::Off, 5_000, &[("url", &url), ("username", "admin")]);
    let (reading, output) = run(&fence_request, &wrong_secrets).await;
    let reason = failure_reason(reading);
    expect!["the BMC rejected the user name or password of `admin` (HTTP 401): login required"].assert_eq(&reason);
    assert!(!output.contains("wrong-secret") && output.contains("GET /redfish/v1/Systems: 401"), "{output}");
    let reason = failure_reason(run_action(&url, FenceAgentAction::Off, 5_000, &[("system", "s9")]).await.0);
    expect!["there is no system `s9`; the BMC has s1"].assert_eq(&reason);
    let reason =
        failure_reason(run_action(&url, FenceAgentAction::Off, 5_000, &[("system", "/redfish/v1/Systems/s9")]).await.0);
    expect!["there is no system at `/redfish/v1/Systems/s9`; the BMC has s1"].assert_eq(&reason);
    let (_, multi_system_url) =
        start_bmc(MockBmc { systems: vec![("s1", "n1"), ("s2", "n2")], ..single_system() }).await;
    let reason = failure_reason(run_action(&multi_system_url, FenceAgentAction::Off, 5_000, &[]).await.0);
    expect!["the BMC has 2 systems; set `system` to one of them: s1, s2"].assert_eq(&reason);
    let (_, limited_url) =
        start_bmc(MockBmc { allowed_reset_types: Some(vec!["On", "GracefulShutdown"]), ..single_system() }).await;
    let reason = failure_reason(run_action(&limited_url, FenceAgentAction::Off, 5_000, &[]).await.0);
    expect!["system `/redfish/v1/Systems/s1` does not support `ForceOff`, only On, GracefulShutdown"]
        .assert_eq(&reason);
}

#[tokio::test]
async fn a_system_is_found_by_id_by_name_or_by_the_nodes_target() {
    let (bmc, url) = start_bmc(MockBmc { systems: vec![("s1", "n1"), ("s2", "n2")], ..single_system() }).await;
    for system in ["s2", "n2", "/redfish/v1/Systems/s2"] {
        assert_eq!(
            run_action(&url, FenceAgentAction::Status, 5_000, &[("system", system)]).await.0,
            FenceDeviceResult::PoweredOn,
            "{system}"
        );
    }
    let mut fence_request =
        request(FenceAgentAction::Off, 5_000, &[("url", &url), ("username", "admin"), ("system", "s1")]);
    fence_request.device.targets.insert("n2".into(), "s2".into());
    let (reading, output) =
        run(&fence_request, &BTreeMap::from([("password".into(), "hunter2".to_owned().into())])).await;
    assert_eq!(reading, FenceDeviceResult::PoweredOff);
    assert!(output.contains("POST /redfish/v1/Systems/s2/") && !output.contains("s1"), "{output}");
    assert_eq!(bmc.lock().unwrap().reset_requests, ["ForceOff"]);
}

#[tokio::test]
async fn the_password_goes_nowhere_else() {
    let (other_bmc, other_url) = start_bmc(single_system()).await;
    let reset_url = format!("{other_url}/redfish/v1/Systems/s1/Actions/ComputerSystem.Reset");
    for reset_path in [reset_url.as_str(), reset_url.trim_start_matches("http:")] {
        let (_, url) = start_bmc(MockBmc { reset_action_path: Some(reset_path.to_owned()), ..single_system() }).await;
        let error = action_error(&url, FenceAgentAction::Off, &[]).await;
        let Permanent(PermanentError::ResetRefused { cause, .. }) = error else { panic!("{error}") };
        assert!(matches!(&*cause, PermanentError::PathOnOtherHost { path } if path == reset_path), "{cause}");
    }
    assert!(other_bmc.lock().unwrap().reset_requests.is_empty());
}

/// A TLS server that presents this certificate and answers one request with an empty list of systems.
async fn tls_server(key: &rcgen::KeyPair, certificate: &rcgen::Certificate) -> u16 {
    let key = rustls::pki_types::PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(super::tls::crypto_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            let mut buffer = [0; 4096];
            let _ = stream.read(&mut buffer).await;
            let body = r#"{"Members":[]}"#;
            let response =
                format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}", body.len());
            let _ = stream.write_all(response.as_bytes()).await;
            let _ = stream.shutdown().await;
        }
    });
    port
}

#[tokio::test]
async fn a_self_signed_bmc_is_trusted_by_its_file_or_on_request_and_never_by_default() {
    let dir = tempfile::tempdir().unwrap();
    let make_certificate = |name: &str| {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(vec!["bmc.invalid".to_owned()]).unwrap();
        // `openssl req -x509` and most BMCs create such certificates.
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap();
        let file = dir.path().join(name);
        std::fs::write(&file, certificate.pem()).unwrap();
        (key, certificate, file.display().to_string())
    };
    let (key, certificate, file) = make_certificate("own.pem");
    let (_, _, other_certificate_file) = make_certificate("other.pem");
    let port = tls_server(&key, &certificate).await.to_string();
    let address_params = [("ip", "127.0.0.1"), ("ipport", port.as_str()), ("username", "admin")];
    let status_request = |extra_params: &[(&str, &str)]| {
        request(FenceAgentAction::Status, 5_000, &[&address_params, extra_params].concat())
    };
    for extra_params in [&[][..], &[("ca", other_certificate_file.as_str())], &[("insecure", "false")]] {
        let error = request_error(&status_request(extra_params)).await;
        assert!(matches!(error, Permanent(PermanentError::UntrustedCertificate { .. })), "{extra_params:?}: {error}");
        assert!(error.to_string().contains("`ca`"), "{error}");
    }
    for extra_params in [[("ca", file.as_str())], [("insecure", "true")]] {
        let error = request_error(&status_request(&extra_params)).await;
        assert!(matches!(error, Permanent(PermanentError::NoSystems)), "{extra_params:?}: {error}");
    }
    let reason = failure_reason(run(&status_request(&[("ca", "/nowhere/ca.pem")]), &BTreeMap::new()).await.0);
    assert!(reason.contains("/nowhere/ca.pem") && reason.contains("`ca`"), "{reason}");
}

#[test]
fn the_base_url_is_built_from_url_or_ip_and_port() {
    let url_of = |url, ip, port| base_url(url, ip, port).map(|url| url.to_string());
    assert_eq!(url_of(None, Some("192.0.2.7"), None).unwrap(), "https://192.0.2.7/");
    assert_eq!(url_of(None, Some("2001:db8::7"), Some("8443")).unwrap(), "https://[2001:db8::7]:8443/");
    assert_eq!(url_of(Some("http://bmc:8000/x"), None, None).unwrap(), "http://bmc:8000/x");
    assert!(matches!(url_of(Some("ftp://bmc"), None, None), Err(ConfigError::NotHttp { .. })));
    assert!(matches!(url_of(None, Some("a b"), None), Err(ConfigError::InvalidUrl { .. })));
    assert!(matches!(url_of(None, None, None), Err(ConfigError::NoAddress)));
}

/// A server that redirects every request to the same path at `to`.
async fn start_redirect_server(to: String) -> String {
    let redirect = move |uri: axum::http::Uri| async move {
        (StatusCode::MOVED_PERMANENTLY, [("location", format!("{to}{uri}"))])
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, Router::new().fallback(redirect)).await });
    url
}

#[tokio::test]
async fn redirects_are_followed_on_the_same_host_only() {
    let (bmc, url) = start_bmc(single_system()).await;
    let redirect_to_other_host = start_redirect_server(url.replace("127.0.0.1", "localhost")).await;
    let error = action_error(&redirect_to_other_host, FenceAgentAction::Off, &[]).await;
    let Permanent(PermanentError::RedirectToOtherHost { origin }) = error else { panic!("{error}") };
    assert!(origin.starts_with("http://localhost"), "{origin}");

    let redirect_to_itself = start_redirect_server(String::new()).await;
    let error = action_error(&redirect_to_itself, FenceAgentAction::Off, &[]).await;
    expect!["the BMC redirects more than 5 times, last to `/redfish/v1/Systems`"].assert_eq(&error.to_string());

    let redirect_to_bmc = start_redirect_server(url).await;
    assert_eq!(run_action(&redirect_to_bmc, FenceAgentAction::Off, 20_000, &[]).await.0, FenceDeviceResult::PoweredOff);
    assert_eq!(bmc.lock().unwrap().reset_requests, ["ForceOff"]);
}

#[tokio::test]
async fn a_bmc_with_old_ciphers_gets_the_name_of_an_agent_that_has_them() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    /// The TLS alert of a server that has no cipher in common with its client (RFC 5246, 7.2).
    const HANDSHAKE_FAILURE: [u8; 7] = [21, 3, 3, 0, 2, 2, 40];
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(&HANDSHAKE_FAILURE).await.unwrap();
        stream.read_to_end(&mut Vec::new()).await
    });
    let error = action_error(&url, FenceAgentAction::Status, &[("insecure", "true")]).await;
    assert!(matches!(error, Permanent(PermanentError::OutdatedTlsOnBmc { .. })), "{error}");
    assert!(error.to_string().contains("fence_redfish"), "{error}");
}
