//! The client of the API, for the command line, git's hooks and the agents' tools.
//!
//! Every call has a time-out. [`ClientError`] says whether a failed call may still have had an effect.

mod remote;

pub use remote::{Connection, Connector};

use super::error::{ApiError, ErrorView};
use crate::transport::endpoints::Endpoint;
use crate::transport::endpoints::body::NoBody;
use crate::transport::socket;
use hafen_model::text::error;
use remote::RemoteTransport;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Time-out for read requests, which the daemon answers from memory.
pub const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Time-out for requests that write to the Raft log or plan many manifests. It leaves time for a leader election.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No daemon listens on the socket.
    #[error("the daemon is not running on this node ({})", socket.display())]
    Unreachable { socket: PathBuf },
    #[error("no permission to use {}", socket.display())]
    Denied { socket: PathBuf },
    /// The request was sent, but its result is unknown.
    #[error("the daemon did not answer within {} s", after.as_secs())]
    TimedOut { after: Duration },
    #[error("the connection to the daemon was lost")]
    Broken(#[source] reqwest::Error),
    /// The response cannot be parsed, probably because the daemon is another version of hafen.
    #[error("cannot parse the daemon's response: {0}")]
    BadAnswer(String),
    #[error(transparent)]
    Refused(#[from] ApiError),
    /// No node of a remote cluster was reached, so the request was not sent.
    #[error("{reason}")]
    NotConnected { reason: String, hint: String },
    /// Like [`Self::Broken`], for a remote cluster.
    #[error("the connection to the node was lost")]
    Disconnected(#[source] hyper::Error),
}

/// A connection to the daemon of this machine, or to any node of a remote cluster.
#[derive(Debug, Clone)]
pub struct Client {
    http: reqwest::Client,
    socket: PathBuf,
    /// If this is set, `http` only builds the requests.
    remote: Option<Arc<RemoteTransport>>,
}

impl Client {
    /// Creates a client. It connects at its first request.
    pub fn new(data_dir: &Path) -> Result<Self, ClientError> {
        Self::at(socket::path_for_current_user(data_dir))
    }

    /// Creates a client for a socket path. git's hooks get this path from the daemon.
    pub fn at(socket: PathBuf) -> Result<Self, ClientError> {
        // reqwest needs a rustls crypto provider even for a Unix socket without TLS. Installing it twice is harmless.
        #[expect(
            deprecated,
            reason = "ring has no post-quantum key exchange; see ARCHITECTURE.md for why hafen keeps it"
        )]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let http = reqwest::Client::builder()
            .unix_socket(socket.clone())
            .tls_certs_only(std::iter::empty::<reqwest::Certificate>())
            .no_proxy()
            .build()
            .map_err(ClientError::Broken)?;
        Ok(Self { http, socket, remote: None })
    }

    /// Creates a client that asks `connector` for a connection at its first request, and again after losing one.
    pub fn remote(connector: impl Connector + 'static) -> Result<Self, ClientError> {
        Ok(Self { remote: Some(Arc::new(RemoteTransport::new(Box::new(connector)))), ..Self::at(PathBuf::new())? })
    }

    pub fn is_remote(&self) -> bool {
        self.remote.is_some()
    }

    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Calls an endpoint that takes no body.
    pub async fn call<T: DeserializeOwned>(&self, endpoint: Endpoint<NoBody, T>) -> Result<T, ClientError> {
        if endpoint.route().describe().method == reqwest::Method::GET {
            return self.get(endpoint.path(), &[]).await;
        }
        self.post(endpoint.path(), &()).await
    }

    pub async fn call_with<B: Serialize, T: DeserializeOwned>(
        &self,
        endpoint: Endpoint<B, T>,
        body: &B,
    ) -> Result<T, ClientError> {
        self.post(endpoint.path(), body).await
    }

    pub async fn get<T: DeserializeOwned>(&self, path: &str, query: &[(&str, String)]) -> Result<T, ClientError> {
        let response = self.send(self.http.get(build_url(path, query)), READ_TIMEOUT).await?;
        read_json(response, READ_TIMEOUT).await
    }

    pub async fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, ClientError> {
        let response = self.send(self.http.post(build_url(path, &[])).json(body), WRITE_TIMEOUT).await?;
        read_json(response, WRITE_TIMEOUT).await
    }

    /// Sends a GET request, and returns the response body as raw bytes.
    pub async fn bytes(&self, path: &str) -> Result<Vec<u8>, ClientError> {
        let response = self.send(self.http.get(build_url(path, &[])), WRITE_TIMEOUT).await?;
        let bytes = response.bytes().await.map_err(|error| self.classify_error(error, WRITE_TIMEOUT))?;
        Ok(bytes.to_vec())
    }

    /// Sends a GET request for a streaming response. The caller reads the body chunk by chunk.
    pub async fn stream(&self, path: &str, query: &[(&str, String)]) -> Result<reqwest::Response, ClientError> {
        self.send_streaming(self.http.get(build_url(path, query)), READ_TIMEOUT).await
    }

    /// Sends a POST without a body, and returns the response as soon as it begins.
    pub async fn open(&self, path: &str) -> Result<reqwest::Response, ClientError> {
        self.send_streaming(self.http.post(build_url(path, &[])), WRITE_TIMEOUT).await
    }

    pub async fn send_bytes(&self, path: &str, bytes: Vec<u8>) -> Result<(), ClientError> {
        self.send(self.http.post(build_url(path, &[])).body(bytes), WRITE_TIMEOUT).await.map(drop)
    }

    /// Adds a header with `$SUDO_USER`, so that the cluster's log records the real user instead of "root".
    fn with_sudo_user(&self, request: reqwest::RequestBuilder) -> reqwest::RequestBuilder {
        match std::env::var("SUDO_USER") {
            Ok(user) => request.header(socket::SUDO_USER_HEADER, user),
            Err(_) => request,
        }
    }

    async fn send(
        &self,
        request: reqwest::RequestBuilder,
        timeout: Duration,
    ) -> Result<reqwest::Response, ClientError> {
        if self.is_remote() {
            return self.send_streaming(request, timeout).await;
        }
        let result = self.with_sudo_user(request).timeout(timeout).send().await;
        check_status(result.map_err(|error| self.classify_error(error, timeout))?).await
    }

    /// Like `send`, but the time-out ends when the response begins, so its body may take any time.
    async fn send_streaming(
        &self,
        request: reqwest::RequestBuilder,
        timeout: Duration,
    ) -> Result<reqwest::Response, ClientError> {
        if let Some(remote) = &self.remote {
            let request = self.with_sudo_user(request).build().map_err(ClientError::Broken)?;
            return check_status(remote.send(request, timeout).await?).await;
        }
        let Ok(result) = tokio::time::timeout(timeout, self.with_sudo_user(request).send()).await else {
            return Err(ClientError::TimedOut { after: timeout });
        };
        check_status(result.map_err(|error| self.classify_error(error, timeout))?).await
    }

    fn classify_error(&self, error: reqwest::Error, timeout: Duration) -> ClientError {
        let socket = self.socket.clone();
        if error.is_connect() {
            return match io_kind(&error) {
                Some(std::io::ErrorKind::PermissionDenied) => ClientError::Denied { socket },
                Some(_) | None => ClientError::Unreachable { socket },
            };
        }
        if error.is_timeout() { ClientError::TimedOut { after: timeout } } else { ClientError::Broken(error) }
    }
}

fn io_kind(error: &reqwest::Error) -> Option<std::io::ErrorKind> {
    error::causes(error).find_map(|cause| cause.downcast_ref::<std::io::Error>()).map(std::io::Error::kind)
}

/// Builds the URL. Its host name has no meaning, because every request goes to the socket.
fn build_url(path: &str, query: &[(&str, String)]) -> String {
    format!("http://hafen{}", path_with_query(path, query))
}

pub(crate) fn path_with_query(path: &str, query: &[(&str, String)]) -> String {
    let mut url = path.to_owned();
    for (index, (key, value)) in query.iter().enumerate() {
        url.push(if index == 0 { '?' } else { '&' });
        url += &format!("{key}={}", escape(value));
    }
    url
}

/// Percent-encodes a string for use in the path or the query of a URL.
pub fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            escaped += &format!("%{byte:02X}");
        }
    }
    escaped
}

async fn check_status(response: reqwest::Response) -> Result<reqwest::Response, ClientError> {
    if response.status().is_success() {
        return Ok(response);
    }
    let status = response.status();
    let body = response.text().await.unwrap_or_default();
    match serde_json::from_str::<ErrorView>(&body) {
        Ok(view) => Err(ClientError::Refused(view.into())),
        Err(_) => Err(ClientError::BadAnswer(format!("{status}: {}", body.lines().next().unwrap_or_default()))),
    }
}

async fn read_json<T: DeserializeOwned>(response: reqwest::Response, timeout: Duration) -> Result<T, ClientError> {
    let bytes = response.bytes().await.map_err(|error| {
        if error.is_timeout() { ClientError::TimedOut { after: timeout } } else { ClientError::Broken(error) }
    })?;
    serde_json::from_slice(&bytes).map_err(|error| ClientError::BadAnswer(error.to_string()))
}
