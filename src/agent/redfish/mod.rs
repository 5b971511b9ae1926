//! A built-in client for Redfish: switches the power of one machine through its BMC, and reads the power state after
//! every change.
//!
//! A [`FenceAgentRequest`] for the agent `redfish` → a [`FenceReading`]. Parameters: `ip` (and `ipport`) or `url`; `system`
//! (or `targets`, or neither if the BMC has one system only); `username`; the secret `password`; for TLS `ca` (a PEM
//! file with the certificate of the CA or of the BMC itself) or `insecure: "true"`.
//!
//! Invariants: only the `PowerState` that is read after a change counts, never the BMC's answer to the change.
//! `PoweredOff` means that the system read `Off` after `ForceOff` was sent, also if the BMC refused `ForceOff` because
//! the system was off already. Every request and every wait ends with the time-out of the request. The client follows no
//! redirect or address to another host, because it would send them the password.
//!
//! Errors are texts for operators: they appear in the fencing attempt and in `status`. They never contain the password.

pub(crate) mod tls;

use super::fence::{FenceAgentAction, FenceAgentRequest, FenceReading};
use super::ocf::redact;
use super::secrets::{DecryptedSecrets, values_to_redact};
use hafen_model::{FencingDevice, NodeId};
use reqwest::{Client, Method, StatusCode, Url};
use serde_json::Value;
use std::fmt::Write;
use std::time::{Duration, Instant};

/// The name of the agent in manifests.
pub(super) const AGENT_NAME: &str = "redfish";
/// Pause between two readings while the power changes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// If a change shows no effect for this long, it is requested again, as often as the device's `retries` allow. Some
/// BMCs take ten seconds.
const POWER_CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// Pause between a failed request and the next.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Time-out of one request. BMCs answer within seconds; after a longer silence a new connection is better.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest answer that is read. A system resource has a few KiB, and so has the list of systems.
const MAX_BODY_BYTES: usize = 1 << 20;
/// How many characters of a BMC's error message are kept.
const MAX_ERROR_CHARS: usize = 200;
/// How many redirects one request follows. BMCs send one for HTTPS, and one for a trailing slash.
const MAX_REDIRECTS: usize = 5;
/// How many systems an error names.
const MAX_NAMED_SYSTEMS: usize = 8;

/// Carries out the request within its time-out. Also returns a log for the output, with one line per HTTP request.
pub(super) async fn run(request: &FenceAgentRequest, secrets: &DecryptedSecrets) -> (FenceReading, String) {
    let redacted_values = values_to_redact(secrets);
    let mut bmc = match BmcClient::new(&request.device, &request.target, secrets, Instant::now() + request.timeout) {
        Ok(bmc) => bmc,
        Err(reason) => return (FenceReading::Failed(reason), String::new()),
    };
    let reading = match request.action {
        FenceAgentAction::Off => bmc.switch_power(Power::Off).await,
        FenceAgentAction::On => bmc.switch_power(Power::On).await,
        FenceAgentAction::Status => bmc.read_power().await,
        FenceAgentAction::Monitor => bmc.read_power().await.map(|_| FenceReading::Done),
    };
    let reading = match reading {
        Ok(reading) => reading,
        Err(RedfishError::TimedOut) => FenceReading::TimedOut,
        Err(RedfishError::Refused(reason) | RedfishError::Transient(reason)) => {
            FenceReading::Failed(redact(reason, &redacted_values))
        }
    };
    (reading, redact(bmc.request_log, &redacted_values))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Power {
    On,
    Off,
}

impl Power {
    fn reset_type(self) -> &'static str {
        match self {
            Self::On => "On",
            Self::Off => "ForceOff",
        }
    }
    fn reading(self) -> FenceReading {
        match self {
            Self::On => FenceReading::PoweredOn,
            Self::Off => FenceReading::PoweredOff,
        }
    }
}

#[derive(Debug)]
enum RedfishError {
    /// The time-out of the whole request has passed.
    TimedOut,
    /// The BMC would give the same answer again.
    Refused(String),
    /// The problem may be temporary: no connection, or a busy BMC.
    Transient(String),
}

struct BmcClient {
    client: Client,
    base_url: Url,
    user: String,
    password: String,
    system_selector: Option<String>,
    retries: u32,
    deadline: Instant,
    request_log: String,
}

/// One system, as the BMC describes it.
struct RedfishSystem {
    path: String,
    power_state: String,
    /// The path to which a change of power is sent.
    reset_path: Option<String>,
    /// The allowed values of `ResetType`. Empty if the BMC does not list them.
    allowed_reset_types: Vec<String>,
}

impl BmcClient {
    fn new(
        device: &FencingDevice,
        target: &NodeId,
        secrets: &DecryptedSecrets,
        deadline: Instant,
    ) -> Result<Self, String> {
        let param = |name: &str| {
            let configured = device.params.get(name).map(String::as_str);
            configured.or_else(|| secrets.get(name).map(|secret| secret.as_str()))
        };
        let url = base_url(param("url"), param("ip"), param("ipport"))?;
        let client = tls::build_client(param("ca"), param("insecure") == Some("true"))?;
        // The node's entry in `targets` is more specific than the device's own parameter.
        let system_selector = device.targets.get(target).map(String::as_str).or_else(|| param("system"));
        Ok(Self {
            client,
            base_url: url,
            user: param("username").unwrap_or_default().to_owned(),
            password: param("password").unwrap_or_default().to_owned(),
            system_selector: system_selector.map(str::to_owned),
            retries: device.retries,
            deadline,
            request_log: String::new(),
        })
    }

    async fn read_power(&mut self) -> Result<FenceReading, RedfishError> {
        let system = self.find_system().await?;
        // All other states count as on: a machine that is going off may still write.
        Ok(if system.power_state == "Off" { FenceReading::PoweredOff } else { FenceReading::PoweredOn })
    }

    /// Requests a change of power and reads the state until the change shows.
    async fn switch_power(&mut self, power: Power) -> Result<FenceReading, RedfishError> {
        let mut tries_left = self.retries;
        loop {
            let error = match self.try_switch_power(power).await {
                Ok(true) => return Ok(power.reading()),
                Ok(false) => RedfishError::Transient(format!(
                    "`{}` was accepted, but the system does not read `{power:?}`",
                    power.reset_type()
                )),
                Err(fatal @ (RedfishError::TimedOut | RedfishError::Refused(_))) => return Err(fatal),
                Err(transient) => transient,
            };
            if tries_left == 0 {
                return Err(error);
            }
            tries_left -= 1;
            self.sleep(RETRY_PAUSE).await?;
        }
    }

    /// Sends one request for a change of power. Returns false if it showed no effect within [`POWER_CHANGE_TIMEOUT`].
    async fn try_switch_power(&mut self, power: Power) -> Result<bool, RedfishError> {
        let system = self.find_system().await?;
        let reset_type = power.reset_type();
        let Some(reset_path) = system.reset_path else {
            return Err(RedfishError::Refused(format!("system `{}` offers no way to change its power", system.path)));
        };
        if !system.allowed_reset_types.is_empty()
            && !system.allowed_reset_types.iter().any(|allowed_type| allowed_type == reset_type)
        {
            let allowed = system.allowed_reset_types.join(", ");
            return Err(RedfishError::Refused(format!(
                "system `{}` cannot do `{reset_type}`, only {allowed}",
                system.path
            )));
        }
        let body = serde_json::json!({ "ResetType": reset_type });
        let refusal = match self.request_json(Method::POST, &reset_path, Some(&body)).await {
            Ok(_) => None,
            // Many BMCs refuse to switch off a system that is off already. The state that is read next decides.
            Err(RedfishError::Refused(reason)) => Some(reason),
            Err(other) => return Err(other),
        };
        let deadline = Instant::now() + POWER_CHANGE_TIMEOUT;
        loop {
            // Read the same path again: a new search could find another system.
            let state = self.system_at(&system.path).await?.power_state;
            if state == format!("{power:?}") {
                return Ok(true);
            }
            if let Some(reason) = refusal {
                return Err(RedfishError::Refused(format!(
                    "`{reset_type}` was refused, and the system reads `{state}`: {reason}"
                )));
            }
            if Instant::now() >= deadline {
                return Ok(false);
            }
            self.sleep(POLL_INTERVAL).await?;
        }
    }

    async fn find_system(&mut self) -> Result<RedfishSystem, RedfishError> {
        let system_selector = self.system_selector.clone();
        match system_selector {
            Some(path) if path.starts_with('/') => self.system_at(&path).await,
            Some(name) => {
                let system_paths = self.list_systems().await?;
                match system_paths.iter().find(|path| system_id(path) == name) {
                    Some(path) => self.system_at(path).await,
                    None => self.find_by_name(&system_paths, &name).await,
                }
            }
            None => match self.list_systems().await?.as_slice() {
                [] => Err(RedfishError::Refused("the BMC lists no systems".into())),
                [only_path] => self.system_at(only_path).await,
                paths => Err(RedfishError::Refused(format!(
                    "the BMC has {} systems, so `system` must name one: {}",
                    paths.len(),
                    format_system_ids(paths)
                ))),
            },
        }
    }

    /// Finds a system by its `Name`, which is what people see. Fails if several systems have this name.
    async fn find_by_name(&mut self, system_paths: &[String], name: &str) -> Result<RedfishSystem, RedfishError> {
        let mut matches = Vec::new();
        for path in system_paths {
            let (system, json) = self.read_system(path).await?;
            if json.get("Name").and_then(Value::as_str) == Some(name) {
                matches.push(system);
            }
        }
        match (matches.pop(), matches.is_empty()) {
            (Some(system), true) => Ok(system),
            (Some(_), false) => {
                Err(RedfishError::Refused(format!("several systems are called `{name}`: name one by its id")))
            }
            (None, _) => Err(RedfishError::Refused(format!(
                "there is no system `{name}`; the BMC has {}",
                format_system_ids(system_paths)
            ))),
        }
    }

    async fn list_systems(&mut self) -> Result<Vec<String>, RedfishError> {
        let response = self.request_json(Method::GET, "/redfish/v1/Systems", None).await?;
        let members = response.get("Members").and_then(Value::as_array);
        let Some(members) = members else {
            return Err(RedfishError::Refused("its answer is no list of systems: is this a Redfish service?".into()));
        };
        let path = |member: &Value| member.get("@odata.id").and_then(Value::as_str).map(str::to_owned);
        Ok(members.iter().filter_map(path).collect())
    }

    async fn system_at(&mut self, path: &str) -> Result<RedfishSystem, RedfishError> {
        Ok(self.read_system(path).await?.0)
    }

    async fn read_system(&mut self, path: &str) -> Result<(RedfishSystem, Value), RedfishError> {
        let json = match self.request_json(Method::GET, path, None).await {
            Err(RedfishError::Refused(reason)) if reason.starts_with("404") => {
                let system_paths = Box::pin(self.list_systems()).await?;
                return Err(RedfishError::Refused(format!(
                    "there is no system at `{path}`; the BMC has {}",
                    format_system_ids(&system_paths)
                )));
            }
            other => other?,
        };
        let Some(state) = json.get("PowerState").and_then(Value::as_str).map(str::to_owned) else {
            return Err(RedfishError::Transient(format!("system `{path}` does not say whether it is on")));
        };
        let reset = json.pointer("/Actions/#ComputerSystem.Reset");
        let target = reset.and_then(|reset| reset.get("target")).and_then(Value::as_str);
        let allowed = reset.and_then(|reset| reset.get("ResetType@Redfish.AllowableValues")).and_then(Value::as_array);
        let allowed = allowed.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect();
        Ok((
            RedfishSystem {
                path: path.to_owned(),
                power_state: state,
                reset_path: target.map(str::to_owned),
                allowed_reset_types: allowed,
            },
            json,
        ))
    }

    /// Sends one request. Returns the answer if the status is a success.
    async fn request_json(&mut self, method: Method, path: &str, body: Option<&Value>) -> Result<Value, RedfishError> {
        if !path.starts_with('/') || path.starts_with("//") {
            return Err(RedfishError::Refused(format!("the BMC names `{path}`, which is not on itself")));
        }
        let url = self.base_url.join(path).map_err(|error| RedfishError::Refused(format!("`{path}`: {error}")))?;
        let BmcResponse { status, body, .. } = self.send_following_redirects(method, url, body).await?;
        let json = serde_json::from_slice::<Value>(&body).unwrap_or(Value::Null);
        if status.is_success() {
            return Ok(json);
        }
        let detail = redfish_error_message(&json).map(|message| format!(": {message}")).unwrap_or_default();
        let status_code = status.as_u16();
        Err(match status {
            StatusCode::UNAUTHORIZED => RedfishError::Refused(format!(
                "401: the BMC refuses the user name or the password of `{}`{detail}",
                self.user
            )),
            StatusCode::FORBIDDEN => {
                RedfishError::Refused(format!("403: `{}` may not do this on the BMC{detail}", self.user))
            }
            _ if status.is_server_error() || matches!(status_code, 408 | 409 | 423 | 425 | 429) => {
                RedfishError::Transient(format!("{status_code} for `{path}`{detail}"))
            }
            _ => RedfishError::Refused(format!("{status_code} for `{path}`{detail}")),
        })
    }

    /// Sends a request, and again to where the BMC redirects it. reqwest would turn a POST into a GET on the way.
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
                let location = location.origin().ascii_serialization();
                return Err(RedfishError::Refused(format!(
                    "the BMC redirects to {location}; if that may get the password, set `url` to it"
                )));
            }
            if response.status == StatusCode::SEE_OTHER {
                (method, body) = (Method::GET, None);
            }
            url = location;
        }
        Err(RedfishError::Refused(format!(
            "the BMC redirects more than {MAX_REDIRECTS} times, last to `{}`",
            url.path()
        )))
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
        let message = response.as_ref().map_or_else(root_cause, |response| response.status.as_u16().to_string());
        // Writing to a String does not fail.
        let _ = writeln!(self.request_log, "{method} {}: {message}", url.path());
        response.map_err(|error| match error.is_timeout() && self.time_left().is_err() {
            true => RedfishError::TimedOut,
            false => self.connection_error(&error),
        })
    }

    fn connection_error(&self, error: &reqwest::Error) -> RedfishError {
        let authority = self.base_url.authority();
        let message = root_cause(error);
        match error.is_timeout() {
            true => RedfishError::Transient(format!("{authority} does not answer")),
            false if tls::is_untrusted_certificate(error) => RedfishError::Refused(format!(
                "the certificate of {authority} is not trusted ({message}); name its file in `ca`, or set `insecure: \"true\"`"
            )),
            false if tls::is_cipher_mismatch(error) => RedfishError::Refused(format!(
                "{authority} offers only old ciphers or versions of TLS ({message}); update its firmware, or use `agent: fence_redfish`"
            )),
            false => RedfishError::Transient(format!("no connection to {authority}: {message}")),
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

struct BmcResponse {
    status: StatusCode,
    redirect: Option<Url>,
    body: Vec<u8>,
}

async fn send_and_read(request: reqwest::RequestBuilder) -> Result<BmcResponse, reqwest::Error> {
    let mut response = request.send().await?;
    let status = response.status();
    let location = response.headers().get(reqwest::header::LOCATION).filter(|_| status.is_redirection());
    let redirect = location.and_then(|header| response.url().join(header.to_str().ok()?).ok());
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        let remaining_capacity = MAX_BODY_BYTES - body.len();
        body.extend_from_slice(&chunk[..chunk.len().min(remaining_capacity)]);
        if chunk.len() > remaining_capacity {
            // A cut answer is not valid JSON, so it is treated like an answer without content.
            break;
        }
    }
    Ok(BmcResponse { status, redirect, body })
}

/// The BMC's address: `url`, or HTTPS to `ip`. Only scheme, host and port are used.
fn base_url(url: Option<&str>, ip: Option<&str>, port: Option<&str>) -> Result<Url, String> {
    let text = match (url, ip) {
        (Some(url), _) => url.to_owned(),
        (None, Some(ip)) => {
            let host = match ip.parse::<std::net::Ipv6Addr>() {
                Ok(v6) => format!("[{v6}]"),
                Err(_) => ip.to_owned(),
            };
            format!("https://{host}{}", port.map(|port| format!(":{port}")).unwrap_or_default())
        }
        (None, None) => return Err("neither `ip` nor `url` says where the BMC is".into()),
    };
    let parsed = Url::parse(&text).map_err(|error| format!("`{text}` is no address of a BMC: {error}"))?;
    match parsed.scheme() {
        "https" | "http" if parsed.has_host() => Ok(parsed),
        _ => Err(format!("`{text}` is no address of a BMC: write `https://HOST`")),
    }
}

fn system_id(path: &str) -> &str {
    path.trim_end_matches('/').rsplit('/').next().unwrap_or(path)
}

fn format_system_ids(paths: &[String]) -> String {
    let mut text = paths.iter().take(MAX_NAMED_SYSTEMS).map(|path| system_id(path)).collect::<Vec<_>>().join(", ");
    if paths.is_empty() {
        text = "none".into();
    }
    if paths.len() > MAX_NAMED_SYSTEMS {
        let _ = write!(text, " and {} more", paths.len() - MAX_NAMED_SYSTEMS);
    }
    text
}

/// The message of a Redfish error (DSP0266, "Error responses"), as one short line.
fn redfish_error_message(body: &Value) -> Option<String> {
    let error = body.get("error")?;
    let message =
        error.pointer("/@Message.ExtendedInfo/0/Message").or_else(|| error.get("message")).and_then(Value::as_str)?;
    Some(message.chars().take(MAX_ERROR_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect())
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
