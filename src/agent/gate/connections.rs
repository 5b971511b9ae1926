//! Lists and resets the open connections of a server, with `ss`.

use super::{GateError, run};
use crate::process::TRUNCATION_MARKER;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// The states in which the server may still have something to send.
const OPEN_STATES: [&str; 6] = ["syn-recv", "established", "close-wait", "fin-wait-1", "closing", "last-ack"];

/// Selects connections by their two ends.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionFilter<'a> {
    /// None selects every local address.
    pub address: Option<IpAddr>,
    pub ports: PortFilter<'a>,
    /// An empty list selects every client.
    pub clients: &'a [IpAddr],
}

/// Selects connections by their local port.
#[derive(Debug, Clone, Copy)]
pub enum PortFilter<'a> {
    Only(&'a BTreeSet<u16>),
    Except(&'a BTreeSet<u16>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpenConnections {
    None,
    /// The clients of all connections. No connection has bytes in a queue.
    Quiet(Vec<SocketAddr>),
    /// Some bytes are unread or unacknowledged, or there are too many connections to tell.
    Busy,
}

impl ConnectionFilter<'_> {
    pub async fn list(self) -> Result<OpenConnections, GateError> {
        parse_connections(&self.run_ss(&[]).await?).ok_or(GateError::UnexpectedOutput("ss"))
    }

    /// Resets the connections, so that their clients do not send another request into them.
    pub async fn reset(self) -> Result<(), GateError> {
        self.run_ss(&["--kill"]).await?;
        Ok(())
    }

    async fn run_ss(self, options: &[&str]) -> Result<String, GateError> {
        let expression = self.expression();
        let mut arguments = [&["--tcp", "--numeric", "--no-header"], options].concat();
        arguments.extend(OPEN_STATES.into_iter().flat_map(|state| ["state", state]));
        arguments.push(&expression);
        run("ss", &arguments, None).await
    }

    fn expression(self) -> String {
        let mut conditions = Vec::new();
        match self.ports {
            PortFilter::Only(ports) => {
                let ports: Vec<String> = ports.iter().map(|port| format!("sport = :{port}")).collect();
                conditions.push(format!("( {} )", ports.join(" or ")));
            }
            PortFilter::Except(ports) => conditions.extend(ports.iter().map(|port| format!("sport != :{port}"))),
        }
        if let Some(address) = self.address {
            conditions.push(format!("src [{address}]"));
        }
        if !self.clients.is_empty() {
            let clients: Vec<String> = self.clients.iter().map(|client| format!("dst [{client}]")).collect();
            conditions.push(format!("( {} )", clients.join(" or ")));
        }
        conditions.join(" and ")
    }
}

fn parse_connections(output: &str) -> Option<OpenConnections> {
    if output.starts_with(TRUNCATION_MARKER) {
        return Some(OpenConnections::Busy);
    }
    let mut clients = Vec::new();
    for line in output.lines() {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [_state, unread, unacknowledged, _server, client, ..] = columns[..] else { return None };
        if unread != "0" || unacknowledged != "0" {
            return Some(OpenConnections::Busy);
        }
        clients.push(client.parse().ok()?);
    }
    Some(if clients.is_empty() { OpenConnections::None } else { OpenConnections::Quiet(clients) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    #[tokio::test]
    async fn as_root_only_the_selected_connections_are_listed_and_reset() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server_address = listener.local_addr().unwrap();
        let ports = BTreeSet::from([server_address.port()]);
        let filter =
            ConnectionFilter { address: Some(server_address.ip()), ports: PortFilter::Only(&ports), clients: &[] };
        assert_eq!(filter.list().await.unwrap(), OpenConnections::None);

        let mut client = TcpStream::connect(server_address).unwrap();
        let (_server, client_address) = listener.accept().unwrap();
        let other_clients = ConnectionFilter { clients: &["127.0.0.9".parse().unwrap()], ..filter };
        assert_eq!(other_clients.list().await.unwrap(), OpenConnections::None);
        other_clients.reset().await.unwrap();
        assert_eq!(filter.list().await.unwrap(), OpenConnections::Quiet(vec![client_address]));
        client.write_all(b"unread").unwrap();
        assert_eq!(filter.list().await.unwrap(), OpenConnections::Busy);

        filter.reset().await.unwrap();
        assert_eq!(filter.list().await.unwrap(), OpenConnections::None);
        assert_eq!(client.read(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    }
}
