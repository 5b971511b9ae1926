//! Sends requests to another machine, with HTTP/2 over one stream of bytes. So a command logs in with ssh only once.
//!
//! Invariant: only a GET is repeated after a lost connection, because any other request may have had its effect.

use super::ClientError;
use async_trait::async_trait;
use hyper::client::conn::http2;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::fmt::Debug;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Mutex;

/// A node that loses power closes no connection. Pings notice that, also in the middle of a response.
const PING_INTERVAL: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// Finds a node of a cluster, and connects to its API. No timeout applies, because the user may be typing a password.
#[async_trait]
pub trait Connector: Debug + Send + Sync {
    async fn connect(&self) -> Result<Connection, ClientError>;
}

/// An open connection to the API of one node.
#[derive(Debug, Clone)]
pub struct Connection {
    sender: http2::SendRequest<reqwest::Body>,
    authorization: Option<HeaderValue>,
}

impl Connection {
    pub async fn over(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Result<Self, ClientError> {
        let handshake = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(ClientError::Disconnected)?;
        // An error of this task also fails the open requests.
        tokio::spawn(connection);
        Ok(Self { sender, authorization: None })
    }

    pub fn with_token(mut self, token: &str) -> Self {
        self.authorization = HeaderValue::try_from(format!("Bearer {token}")).ok();
        if let Some(value) = &mut self.authorization {
            value.set_sensitive(true);
        }
        self
    }

    async fn send(mut self, request: reqwest::Request, timeout: Duration) -> Result<reqwest::Response, ClientError> {
        let mut request = hyper::Request::try_from(request).map_err(ClientError::Broken)?;
        if let Some(value) = self.authorization {
            request.headers_mut().insert(AUTHORIZATION, value);
        }
        match tokio::time::timeout(timeout, self.sender.send_request(request)).await {
            Ok(Ok(response)) => Ok(response.map(reqwest::Body::wrap).into()),
            Ok(Err(error)) => Err(ClientError::Disconnected(error)),
            Err(_) => Err(ClientError::TimedOut { after: timeout }),
        }
    }
}

/// For a client that must stay with one node.
#[async_trait]
impl Connector for Connection {
    async fn connect(&self) -> Result<Connection, ClientError> {
        Ok(self.clone())
    }
}

#[derive(Debug)]
pub(super) struct RemoteTransport {
    connector: Box<dyn Connector>,
    connection: Mutex<Option<Connection>>,
}

impl RemoteTransport {
    pub fn new(connector: Box<dyn Connector>) -> Self {
        Self { connector, connection: Mutex::new(None) }
    }

    /// Returns the response as soon as it begins.
    pub async fn send(&self, request: reqwest::Request, timeout: Duration) -> Result<reqwest::Response, ClientError> {
        let retry = if request.method() == reqwest::Method::GET { request.try_clone() } else { None };
        match (self.send_once(request, timeout).await, retry) {
            (Err(ClientError::Disconnected(_) | ClientError::TimedOut { .. }), Some(request)) => {
                self.send_once(request, timeout).await
            }
            (result, _) => result,
        }
    }

    async fn send_once(&self, request: reqwest::Request, timeout: Duration) -> Result<reqwest::Response, ClientError> {
        let result = self.open_connection().await?.send(request, timeout).await;
        if result.is_err() {
            *self.connection.lock().await = None;
        }
        result
    }

    async fn open_connection(&self) -> Result<Connection, ClientError> {
        let mut current = self.connection.lock().await;
        if let Some(connection) = current.as_ref().filter(|connection| !connection.sender.is_closed()) {
            return Ok(connection.clone());
        }
        Ok(current.insert(self.connector.connect().await?).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Client;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// The first node resets each request, as one that dies does. The next one answers.
    #[derive(Debug, Default)]
    struct TwoNodes(AtomicUsize);

    #[async_trait]
    impl Connector for TwoNodes {
        async fn connect(&self) -> Result<Connection, ClientError> {
            let is_first = self.0.fetch_add(1, Ordering::Relaxed) == 0;
            let service = hyper::service::service_fn(move |_| async move {
                if is_first { Err("dead") } else { Ok(hyper::Response::new("true".to_owned())) }
            });
            let (client_end, server_end) = tokio::io::duplex(4096);
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(server_end), service));
            Connection::over(client_end).await
        }
    }

    #[tokio::test]
    async fn only_a_get_is_repeated_on_the_next_node() {
        assert!(Client::remote(TwoNodes::default()).unwrap().get::<bool>("/", &[]).await.unwrap());

        let client = Client::remote(TwoNodes::default()).unwrap();
        assert!(matches!(client.post::<bool>("/", &()).await, Err(ClientError::Disconnected(_))));
        assert!(client.post::<bool>("/", &()).await.unwrap());
    }
}
