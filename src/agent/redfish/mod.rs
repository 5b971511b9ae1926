//! A built-in client for Redfish: switches the power of one machine through its BMC, and reads the power state after
//! every change.
//!
//! The client carries out a [`FenceAgentRequest`] for the agent `redfish`, and returns a [`FenceDeviceResult`]. The
//! device's parameters are: `ip` (and `ipport`) or `url`; `system` (or `targets`, or neither if the BMC has one system
//! only); `username`; the secret `password`; for TLS `ca` (a PEM file with the certificate of the CA or of the BMC
//! itself) or `insecure: "true"`.
//!
//! Invariants: only the `PowerState` that is read after a change counts, never the BMC's answer to the change.
//! `PoweredOff` means that the system read `Off` after `ForceOff` was sent, also if the BMC refused `ForceOff` because
//! the system was off already. Every request and every wait ends with the time-out of the request. The client follows
//! no redirect or address to another host, because it would send them the password.
//!
//! The password is removed from every error message, in case the BMC repeats it.

mod error;
pub(crate) mod tls;

use super::fence::{FenceAgentAction, FenceAgentRequest, FenceDeviceResult};
use super::redact::redact;
use super::secrets::{DecryptedSecrets, values_to_redact};
use error::{BmcErrorMessage, ConfigError, PermanentError, RedfishError, StatusError, TransientError};
use hafen_model::text::excerpt;
use hafen_model::{FencingDevice, NodeId};
use reqwest::{Client, Method, StatusCode, Url};
use serde_json::Value;
use std::fmt::Write;
use std::time::{Duration, Instant};

/// The name of the agent in manifests.
pub(super) const AGENT_NAME: &str = "redfish";
/// Pause between two queries of the power state while hafen waits for that state to change.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long hafen waits for the power state to change after a reset request. It then sends the request again, as often
/// as the device's `retries` allow. Some BMCs take ten seconds.
const POWER_CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// Pause between a failed request and the next.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Time-out of one request. BMCs answer within seconds; after a longer silence a new connection is better.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The largest HTTP response body that is read. A Redfish system or the list of systems has only a few KiB.
const MAX_BODY_BYTES: usize = 1 << 20;
/// The most characters of an error, which may quote the BMC. The error is stored in the Raft log.
const MAX_ERROR_CHARS: usize = 300;
/// How many redirects one request follows. BMCs send one for HTTPS, and one for a trailing slash.
const MAX_REDIRECTS: usize = 5;

/// Carries out a fencing request within its time-out. Returns the result, and a log with one line per HTTP request.
pub(super) async fn run(request: &FenceAgentRequest, secrets: &DecryptedSecrets) -> (FenceDeviceResult, String) {
    let redacted_values = values_to_redact(secrets);
    let mut bmc = match BmcClient::new(&request.device, &request.target, secrets, Instant::now() + request.timeout) {
        Ok(bmc) => bmc,
        Err(error) => return (FenceDeviceResult::Failed(error.to_string()), String::new()),
    };
    let reading = match bmc.execute(request.action).await {
        Ok(reading) => reading,
        Err(RedfishError::TimedOut) => FenceDeviceResult::TimedOut,
        Err(error) => {
            FenceDeviceResult::Failed(excerpt::shorten(&redact(error.to_string(), &redacted_values), MAX_ERROR_CHARS))
        }
    };
    (reading, redact(bmc.request_log, &redacted_values))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PowerState {
    On,
    Off,
}

impl PowerState {
    /// The value of `ResetType` that requests this state.
    fn reset_type(self) -> &'static str {
        match self {
            Self::On => "On",
            Self::Off => "ForceOff",
        }
    }
    /// The value that the Redfish property `PowerState` has in this state.
    fn power_state(self) -> &'static str {
        match self {
            Self::On => "On",
            Self::Off => "Off",
        }
    }

    fn to_device_result(self) -> FenceDeviceResult {
        match self {
            Self::On => FenceDeviceResult::PoweredOn,
            Self::Off => FenceDeviceResult::PoweredOff,
        }
    }
}

/// An HTTP client for one BMC. It exists for the duration of one [`FenceAgentRequest`].
struct BmcClient {
    client: Client,
    base_url: Url,
    user: String,
    password: String,
    system_path_id_or_name: Option<String>,
    retries: u32,
    deadline: Instant,
    request_log: String,
}

/// A machine (`ComputerSystem` in Redfish), as its BMC describes it.
struct RedfishSystem {
    path: String,
    name: Option<String>,
    power_state: String,
    /// The URL path of the system's `ComputerSystem.Reset` action, which changes the power state.
    reset_action_path: Option<String>,
    /// The allowed values of `ResetType`. Empty if the BMC does not list them.
    allowed_reset_types: Vec<String>,
}

impl BmcClient {
    fn new(
        device: &FencingDevice,
        target: &NodeId,
        secrets: &DecryptedSecrets,
        deadline: Instant,
    ) -> Result<Self, ConfigError> {
        let params = DeviceParams { device, secrets };
        // The node's entry in `targets` is more specific than the device's own parameter.
        let system_path_id_or_name = device.targets.get(target).map(String::as_str).or(params.get("system"));
        Ok(Self {
            base_url: base_url(params.get("url"), params.get("ip"), params.get("ipport"))?,
            client: tls::build_client(params.get("ca"), params.get("insecure") == Some("true"))?,
            user: params.get("username").unwrap_or_default().to_owned(),
            password: params.get("password").unwrap_or_default().to_owned(),
            system_path_id_or_name: system_path_id_or_name.map(str::to_owned),
            retries: device.retries,
            deadline,
            request_log: String::new(),
        })
    }

    async fn execute(&mut self, action: FenceAgentAction) -> Result<FenceDeviceResult, RedfishError> {
        match action {
            FenceAgentAction::Off => self.switch_power(PowerState::Off).await,
            FenceAgentAction::On => self.switch_power(PowerState::On).await,
            FenceAgentAction::Status => self.read_power().await,
            FenceAgentAction::Monitor => self.read_power().await.map(|_| FenceDeviceResult::Done),
        }
    }

    async fn read_power(&mut self) -> Result<FenceDeviceResult, RedfishError> {
        let system = self.find_system().await?;
        // Every state but `Off` counts as on: a machine that is still powering off may write to its disks.
        Ok(if system.power_state == PowerState::Off.power_state() {
            FenceDeviceResult::PoweredOff
        } else {
            FenceDeviceResult::PoweredOn
        })
    }

    /// Changes the power state, and tries again after transient errors.
    async fn switch_power(&mut self, requested_power: PowerState) -> Result<FenceDeviceResult, RedfishError> {
        let mut retries_left = self.retries;
        loop {
            match self.try_switch_power(requested_power).await {
                Ok(()) => return Ok(requested_power.to_device_result()),
                Err(RedfishError::Transient(_)) if retries_left > 0 => retries_left -= 1,
                Err(error) => return Err(error),
            }
            self.sleep(RETRY_PAUSE).await?;
        }
    }

    /// Sends one request for a change of power, and reads the state until it has changed or [`POWER_CHANGE_TIMEOUT`]
    /// has passed.
    async fn try_switch_power(&mut self, requested_power: PowerState) -> Result<(), RedfishError> {
        let RedfishSystem { path, reset_action_path, allowed_reset_types, .. } = self.find_system().await?;
        let Some(reset_action_path) = reset_action_path else {
            return Err(PermanentError::NoResetAction { path }.into());
        };
        if !allowed_reset_types.is_empty()
            && !allowed_reset_types.iter().any(|reset_type| reset_type == requested_power.reset_type())
        {
            return Err(PermanentError::ResetTypeNotAllowed { path, requested_power, allowed_reset_types }.into());
        }
        let body = serde_json::json!({ "ResetType": requested_power.reset_type() });
        let refusal = match self.request_json(Method::POST, &reset_action_path, Some(&body)).await {
            Ok(_) => None,
            // Many BMCs refuse to switch off a system that is off already. So keep the refusal, and report it only if
            // the power state that is read next is not the requested one.
            Err(RedfishError::Permanent(refusal)) => Some(refusal),
            Err(error) => return Err(error),
        };
        let deadline = Instant::now() + POWER_CHANGE_TIMEOUT;
        loop {
            // Read the system by its path, because another call of `find_system` could select a different system.
            let state = self.read_system(&path).await?.power_state;
            if state == requested_power.power_state() {
                return Ok(());
            }
            if let Some(refusal) = refusal {
                return Err(PermanentError::ResetRefused { requested_power, state, cause: Box::new(refusal) }.into());
            }
            if Instant::now() >= deadline {
                return Err(TransientError::ResetHadNoEffect(requested_power).into());
            }
            self.sleep(POLL_INTERVAL).await?;
        }
    }

    /// Finds the Redfish system of the node to fence, by its configured path, id or name. If none is configured, the
    /// BMC must have exactly one system.
    async fn find_system(&mut self) -> Result<RedfishSystem, RedfishError> {
        let Some(path_id_or_name) = self.system_path_id_or_name.clone() else {
            let system_paths = self.list_systems().await?;
            return match system_paths.len() {
                0 => Err(PermanentError::NoSystems.into()),
                1 => self.read_system(&system_paths[0]).await,
                _ => Err(PermanentError::SeveralSystems { system_paths }.into()),
            };
        };
        if path_id_or_name.starts_with('/') {
            return self.read_system(&path_id_or_name).await;
        }
        let system_paths = self.list_systems().await?;
        if let Some(path) = system_paths.iter().find(|path| system_id(path) == path_id_or_name) {
            return self.read_system(path).await;
        }
        self.find_by_name(system_paths, path_id_or_name).await
    }

    /// Finds a system by its `Name`, which is what people see. Fails if several systems have this name.
    async fn find_by_name(&mut self, system_paths: Vec<String>, name: String) -> Result<RedfishSystem, RedfishError> {
        let mut matching_systems = Vec::new();
        for path in &system_paths {
            let system = self.read_system(path).await?;
            if system.name.as_ref() == Some(&name) {
                matching_systems.push(system);
            }
        }
        if matching_systems.len() > 1 {
            return Err(PermanentError::AmbiguousSystemName { name }.into());
        }
        Ok(matching_systems.pop().ok_or(PermanentError::NoSystemWithName { name, system_paths })?)
    }

    /// The paths of all systems of the BMC.
    async fn list_systems(&mut self) -> Result<Vec<String>, RedfishError> {
        let response = self.request_json(Method::GET, "/redfish/v1/Systems", None).await?;
        let members = response["Members"].as_array().ok_or(PermanentError::NotRedfish)?;
        Ok(members.iter().filter_map(|member| member["@odata.id"].as_str()).map(str::to_owned).collect())
    }

    async fn read_system(&mut self, path: &str) -> Result<RedfishSystem, RedfishError> {
        let json = match self.request_json(Method::GET, path, None).await {
            Err(RedfishError::Permanent(PermanentError::Status(error))) if error.status == StatusCode::NOT_FOUND => {
                let system_paths = self.list_systems().await?;
                return Err(PermanentError::NoSystemAtPath { path: path.to_owned(), system_paths }.into());
            }
            result => result?,
        };
        let Some(power_state) = json["PowerState"].as_str() else {
            return Err(TransientError::NoPowerState { path: path.to_owned() }.into());
        };
        let reset_action = &json["Actions"]["#ComputerSystem.Reset"];
        let allowed_reset_types = reset_action["ResetType@Redfish.AllowableValues"].as_array().into_iter().flatten();
        Ok(RedfishSystem {
            path: path.to_owned(),
            name: json["Name"].as_str().map(str::to_owned),
            power_state: power_state.to_owned(),
            reset_action_path: reset_action["target"].as_str().map(str::to_owned),
            allowed_reset_types: allowed_reset_types.filter_map(Value::as_str).map(str::to_owned).collect(),
        })
    }

    /// Sends one request. Returns the answer if the status is a success.
    async fn request_json(&mut self, method: Method, path: &str, body: Option<&Value>) -> Result<Value, RedfishError> {
        if !path.starts_with('/') || path.starts_with("//") {
            return Err(PermanentError::PathOnOtherHost { path: path.to_owned() }.into());
        }
        let url =
            self.base_url.join(path).map_err(|cause| PermanentError::InvalidPath { path: path.to_owned(), cause })?;
        let BmcResponse { status, body, .. } = self.send_following_redirects(method, url, body).await?;
        let json = serde_json::from_slice::<Value>(&body).unwrap_or(Value::Null);
        if status.is_success() {
            return Ok(json);
        }
        let message = BmcErrorMessage(redfish_error_message(&json));
        let path = path.to_owned();
        Err(match status {
            StatusCode::UNAUTHORIZED => PermanentError::Unauthorized { user: self.user.clone(), message }.into(),
            StatusCode::FORBIDDEN => PermanentError::Forbidden { user: self.user.clone(), message }.into(),
            _ if is_transient(status) => TransientError::Status(StatusError { status, path, message }).into(),
            _ => PermanentError::Status(StatusError { status, path, message }).into(),
        })
    }

    /// Sends a request, and follows the BMC's redirects. reqwest is not allowed to follow them, because it would turn a
    /// POST into a GET.
    async fn send_following_redirects(
        &mut self,
        mut method: Method,
        mut url: Url,
        mut body: Option<&Value>,
    ) -> Result<BmcResponse, RedfishError> {
        for _ in 0..=MAX_REDIRECTS {
            let response = self.send(&method, &url, body).await?;
            let Some(location) = response.redirect.clone() else { return Ok(response) };
            if location.host() != url.host() || ![url.scheme(), "https"].contains(&location.scheme()) {
                return Err(
                    PermanentError::RedirectToOtherHost { origin: location.origin().ascii_serialization() }.into()
                );
            }
            if response.status == StatusCode::SEE_OTHER {
                method = Method::GET;
                body = None;
            }
            url = location;
        }
        Err(PermanentError::TooManyRedirects { path: url.path().to_owned() }.into())
    }

    async fn send(&mut self, method: &Method, url: &Url, body: Option<&Value>) -> Result<BmcResponse, RedfishError> {
        let mut request =
            self.client.request(method.clone(), url.clone()).timeout(self.time_left()?.min(REQUEST_TIMEOUT));
        if !self.user.is_empty() {
            request = request.basic_auth(&self.user, Some(&self.password));
        }
        if let Some(body) = body {
            request = request.json(body);
        }
        let response = send_and_read(request).await;
        let status_or_error =
            response.as_ref().map_or_else(root_cause, |response| response.status.as_u16().to_string());
        // Writing to a String does not fail.
        let _ = writeln!(self.request_log, "{method} {}: {status_or_error}", url.path());
        response.map_err(|error| self.connection_error(&error))
    }

    fn connection_error(&self, error: &reqwest::Error) -> RedfishError {
        let authority = self.base_url.authority().to_owned();
        let cause = root_cause(error);
        if error.is_timeout() && self.time_left().is_err() {
            RedfishError::TimedOut
        } else if error.is_timeout() {
            TransientError::NoAnswer { authority }.into()
        } else if tls::is_untrusted_certificate(error) {
            PermanentError::UntrustedCertificate { authority, cause }.into()
        } else if tls::is_cipher_mismatch(error) {
            PermanentError::OutdatedTlsOnBmc { authority, cause }.into()
        } else {
            TransientError::NoConnection { authority, cause }.into()
        }
    }

    async fn sleep(&self, duration: Duration) -> Result<(), RedfishError> {
        let time_left = self.time_left()?;
        tokio::time::sleep(duration.min(time_left)).await;
        self.time_left().map(drop)
    }

    fn time_left(&self) -> Result<Duration, RedfishError> {
        let time_left = self.deadline.saturating_duration_since(Instant::now());
        if time_left.is_zero() { Err(RedfishError::TimedOut) } else { Ok(time_left) }
    }
}

/// The parameters of a device. Each may also be given as a secret.
struct DeviceParams<'a> {
    device: &'a FencingDevice,
    secrets: &'a DecryptedSecrets,
}

impl DeviceParams<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        match self.device.params.get(name) {
            Some(value) => Some(value),
            None => self.secrets.get(name).map(|secret| secret.as_str()),
        }
    }
}

/// Whether an HTTP status is a temporary error, so that a retry may succeed.
fn is_transient(status: StatusCode) -> bool {
    status.is_server_error()
        || matches!(
            status,
            StatusCode::REQUEST_TIMEOUT
                | StatusCode::CONFLICT
                | StatusCode::LOCKED
                | StatusCode::TOO_EARLY
                | StatusCode::TOO_MANY_REQUESTS
        )
}

struct BmcResponse {
    status: StatusCode,
    redirect: Option<Url>,
    body: Vec<u8>,
}

async fn send_and_read(request: reqwest::RequestBuilder) -> Result<BmcResponse, reqwest::Error> {
    let mut response = request.send().await?;
    let status = response.status();
    let redirect = redirect_target(&response);
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        let remaining_capacity = MAX_BODY_BYTES - body.len();
        body.extend_from_slice(&chunk[..chunk.len().min(remaining_capacity)]);
        if chunk.len() > remaining_capacity {
            // A truncated body is not valid JSON, so the caller treats it like an empty body.
            break;
        }
    }
    Ok(BmcResponse { status, redirect, body })
}

fn redirect_target(response: &reqwest::Response) -> Option<Url> {
    if !response.status().is_redirection() {
        return None;
    }
    let location = response.headers().get(reqwest::header::LOCATION)?.to_str().ok()?;
    response.url().join(location).ok()
}

/// The BMC's address: `url`, or HTTPS to `ip`. Only scheme, host and port are used.
fn base_url(url: Option<&str>, ip: Option<&str>, port: Option<&str>) -> Result<Url, ConfigError> {
    let text = match (url, ip) {
        (Some(url), _) => url.to_owned(),
        (None, Some(ip)) => {
            let host = match ip.parse::<std::net::Ipv6Addr>() {
                Ok(ipv6_address) => format!("[{ipv6_address}]"),
                Err(_) => ip.to_owned(),
            };
            format!("https://{host}{}", port.map(|port| format!(":{port}")).unwrap_or_default())
        }
        (None, None) => return Err(ConfigError::NoAddress),
    };
    let parsed_url = Url::parse(&text).map_err(|cause| ConfigError::InvalidUrl { url: text.clone(), cause })?;
    match parsed_url.scheme() {
        "https" | "http" if parsed_url.has_host() => Ok(parsed_url),
        _ => Err(ConfigError::NotHttp { url: text }),
    }
}

fn system_id(path: &str) -> &str {
    path.trim_end_matches('/').rsplit('/').next().unwrap_or(path)
}

/// The message of a Redfish error (DSP0266, "Error responses"), as one line.
fn redfish_error_message(body: &Value) -> Option<String> {
    let error = body.get("error")?;
    let message =
        error.pointer("/@Message.ExtendedInfo/0/Message").or_else(|| error.get("message")).and_then(Value::as_str)?;
    Some(message.chars().map(|c| if c.is_control() { ' ' } else { c }).collect())
}

/// The innermost cause of an error, which says more than the error itself.
fn root_cause(error: &reqwest::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests;
