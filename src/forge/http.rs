//! Sends one request to a forge and reads the answer, with limits on time and size.

use super::dialect;
use super::{ForgeError, ForgeToken};
use hafen_model::Provider;
use hafen_model::text::excerpt::shorten;
use reqwest::header::{HeaderMap, HeaderValue, LOCATION, RETRY_AFTER};
use reqwest::{Client, Method, StatusCode, Url};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::Value;
use std::time::Duration;

/// The timeout for a whole request, from connecting to the last byte of the response. Forges usually answer within two
/// seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a response body. The largest expected one is a page of 100 comments of 64 KiB each.
const MAX_RESPONSE_BYTES: usize = 8 * 1024 * 1024;
/// How many characters of the forge's own message an error contains.
const MAX_ERROR_MESSAGE_CHARS: usize = 200;
/// The cap on the delay from a `Retry-After` header. hafen retries after this time at the latest, because an operator
/// may have fixed the forge's problem before the requested delay is over.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub(super) struct ForgeHttpClient {
    client: Client,
    provider: Provider,
    base_url: Url,
    token: ForgeToken,
    timeout: Duration,
}

impl ForgeHttpClient {
    pub fn new(
        provider: Provider,
        base_url: Url,
        token: ForgeToken,
        ca_file: Option<&str>,
    ) -> Result<Self, ForgeError> {
        Ok(Self { client: http_client(ca_file)?, provider, base_url, token, timeout: REQUEST_TIMEOUT })
    }

    #[cfg(test)]
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Sends a request. `path` is relative to the address of the API and may end in a query.
    pub async fn request_json(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Value, ForgeError> {
        let (status, headers, bytes) = tokio::time::timeout(self.timeout, self.send(method, path, body))
            .await
            .map_err(|_| ForgeError::TimedOut)??;
        if !status.is_success() {
            return Err(self.error_for_status(status, &headers, &bytes));
        }
        if bytes.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&bytes).map_err(|error| ForgeError::InvalidResponse { reason: error.to_string() })
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, HeaderMap, Vec<u8>), ForgeError> {
        let url = format!("{}/{path}", self.base_url.as_str().trim_end_matches('/'));
        let (name, auth_value) = dialect::auth_header(self.provider, &self.token.0);
        let mut auth_value = HeaderValue::try_from(auth_value).map_err(|_| ForgeError::BadToken)?;
        auth_value.set_sensitive(true);
        let mut request = self.client.request(method, url).header(name, auth_value);
        for (name, value) in dialect::api_request_headers(self.provider) {
            request = request.header(*name, *value);
        }
        if let Some(body) = body {
            request = request.json(body);
        }
        let mut response = request.send().await.map_err(|error| self.transport_error(&error))?;
        let status = response.status();
        let headers = response.headers().clone();
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| self.transport_error(&error))? {
            if bytes.len() + chunk.len() > MAX_RESPONSE_BYTES {
                return Err(ForgeError::ResponseTooLarge { limit: MAX_RESPONSE_BYTES });
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok((status, headers, bytes))
    }

    fn error_for_status(&self, status: StatusCode, headers: &HeaderMap, bytes: &[u8]) -> ForgeError {
        let status_code = status.as_u16();
        let retry_delay = retry_after(headers);
        // GitHub answers 403 for both of its rate limits. Only the headers distinguish a rate limit from a missing
        // permission.
        let is_rate_limit_spent =
            headers.get("x-ratelimit-remaining").is_some_and(|remaining| remaining.as_bytes() == b"0");
        match status_code {
            429 => ForgeError::Throttled { status: status_code, retry_after: retry_delay },
            403 if is_rate_limit_spent || retry_delay.is_some() => {
                ForgeError::Throttled { status: status_code, retry_after: retry_delay }
            }
            401 => ForgeError::Unauthorized { message: self.error_message(bytes) },
            403 | 404 => ForgeError::Forbidden { status: status_code, message: self.error_message(bytes) },
            300..=399 => ForgeError::Redirected { host: self.redirect_host(headers) },
            500.. => ForgeError::ServerError { status: status_code, retry_after: retry_delay },
            _ => ForgeError::Refused { status: status_code, message: self.error_message(bytes) },
        }
    }

    /// The host to which a redirect leads. The rest of the address may contain secrets, so it is left out.
    fn redirect_host(&self, headers: &HeaderMap) -> String {
        let location = headers
            .get(LOCATION)
            .and_then(|location| location.to_str().ok())
            .and_then(|location| self.base_url.join(location).ok());
        let host = location.as_ref().and_then(|location| location.host_str());
        host.map_or_else(|| "nowhere".to_owned(), |host| self.redact_token(host))
    }

    /// Extracts the forge's error message from a JSON response body, as one short line. The message is in the field
    /// `message` or `error`, and may be a string, a list or a map.
    fn error_message(&self, bytes: &[u8]) -> String {
        let Ok(value) = serde_json::from_slice::<Value>(bytes) else { return String::new() };
        let message = match value.get("message").or_else(|| value.get("error")) {
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
            None => String::new(),
        };
        let line: String = message.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
        shorten(&self.redact_token(line.trim()), MAX_ERROR_MESSAGE_CHARS)
    }

    fn redact_token(&self, text: &str) -> String {
        text.replace(&self.token.0, hafen_model::text::redact::REDACTED)
    }

    fn transport_error(&self, error: &reqwest::Error) -> ForgeError {
        if error.is_timeout() {
            return ForgeError::TimedOut;
        }
        ForgeError::Unreachable {
            reason: shorten(&self.redact_token(&root_cause_message(error)), MAX_ERROR_MESSAGE_CHARS),
        }
    }
}

/// A client for a server outside the cluster. It trusts the CAs of the machine and of `ca_file`, and follows no redirect.
pub fn http_client(ca_file: Option<&str>) -> Result<Client, ForgeError> {
    // reqwest uses the crypto provider of the process. Setting it twice is harmless.
    let _ = crate::tls::crypto_provider().install_default();

    let mut builder = Client::builder()
        .user_agent(concat!("hafen/", env!("CARGO_PKG_VERSION")))
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        // Keep no idle connections: requests are rare, so a pooled connection may be dead when it is next used.
        .pool_max_idle_per_host(0);
    if let Some(path) = ca_file {
        let config =
            crate::tls::config_trusting(read_certificates(path)?).map_err(|error| ca_file_error(path, error))?;
        builder = builder.tls_backend_preconfigured(config);
    }
    builder.build().map_err(|error| ForgeError::ClientSetupFailed { reason: root_cause_message(&error) })
}

/// Reads additional CAs from a PEM file.
fn read_certificates(path: &str) -> Result<Vec<CertificateDer<'static>>, ForgeError> {
    let bytes = std::fs::read(path).map_err(|error| ca_file_error(path, error))?;
    let certificates = CertificateDer::pem_slice_iter(&bytes)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| ca_file_error(path, error))?;
    if certificates.is_empty() {
        return Err(ca_file_error(path, "the file contains no PEM certificates"));
    }
    Ok(certificates)
}

fn ca_file_error(path: &str, reason: impl std::fmt::Display) -> ForgeError {
    ForgeError::ClientSetupFailed { reason: format!("cannot read the certificates in `{path}` (`ca`): {reason}") }
}

/// Parses the `Retry-After` header as seconds. The date form of the header is ignored, because no forge sends it.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?;
    Some(Duration::from_secs(text.trim().parse().ok()?).min(MAX_RETRY_AFTER))
}

/// The innermost cause of an error. The errors that wrap it only say that the request failed.
pub fn root_cause_message(error: &reqwest::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}
