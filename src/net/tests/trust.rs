//! Tests which peers TLS alone accepts. They run handshakes in memory with the real settings of both sides, so that the
//! errors of both sides are visible.

use super::{init_cluster, join_member, join_member_at};
use crate::tls::{client_config, pinned_client_config, server_config};
use crate::{NodeIdentity, clock, server_name};
use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig, ClientConnection, Error, ServerConnection};
use std::sync::Arc;

/// Runs a handshake. Returns whether the client showed a certificate, or the first error and the side that reported it.
fn handshake(client: ClientConfig, server: &NodeIdentity, name: &str) -> Result<bool, (&'static str, Error)> {
    let name = ServerName::try_from(server_name(&name.into())).unwrap();
    let mut client = ClientConnection::new(Arc::new(client), name).unwrap();
    let mut server = ServerConnection::new(server_config(server).unwrap()).unwrap();
    while client.is_handshaking() || server.is_handshaking() || client.wants_write() || server.wants_write() {
        let mut bytes = Vec::new();
        client.write_tls(&mut bytes).unwrap();
        server.read_tls(&mut bytes.as_slice()).unwrap();
        server.process_new_packets().map_err(|error| ("server", error))?;
        let mut bytes = Vec::new();
        server.write_tls(&mut bytes).unwrap();
        client.read_tls(&mut bytes.as_slice()).unwrap();
        client.process_new_packets().map_err(|error| ("client", error))?;
    }
    Ok(server.peer_certificates().is_some())
}

#[test]
fn members_authenticate_and_a_client_without_a_certificate_is_anonymous() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let n2 = join_member(&n1, "n2");
    assert_eq!(handshake(client_config(&n2).unwrap(), &n1, "n1"), Ok(true));
    let anonymous_config = pinned_client_config(n1.ca_fingerprint().unwrap()).unwrap();
    assert_eq!(handshake(anonymous_config, &n1, "n1"), Ok(false), "the routes refuse who has no certificate");
}

#[test]
fn a_certificate_of_another_cluster_is_refused_by_client_and_server() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let other_cluster = init_cluster("n2", clock::wall_ms());
    let unknown_issuer = || Error::InvalidCertificate(CertificateError::UnknownIssuer);
    assert_eq!(handshake(client_config(&other_cluster).unwrap(), &n1, "n1"), Err(("client", unknown_issuer())));
    // This client trusts the server, but its own certificate comes from another CA.
    let mut client_with_foreign_certificate = other_cluster.clone();
    client_with_foreign_certificate.ca_certificate_pem.clone_from(&n1.ca_certificate_pem);
    assert_eq!(
        handshake(client_config(&client_with_foreign_certificate).unwrap(), &n1, "n1"),
        Err(("server", unknown_issuer()))
    );
}

/// The clock of a machine without a battery starts in 1970, or at the time when it was switched off. Other clocks are
/// set to the wrong year.
#[test]
fn members_accept_each_other_whatever_the_clock_says() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let days_in_ms = |days: u64| days * 24 * 3_600_000;
    for issued_ms in [0, clock::wall_ms() + days_in_ms(40), clock::wall_ms() + days_in_ms(4_000)] {
        let n2 = join_member_at(&n1, "n2", issued_ms);
        assert_eq!(handshake(client_config(&n2).unwrap(), &n1, "n1"), Ok(true), "as a client, made at {issued_ms}");
        assert_eq!(handshake(client_config(&n1).unwrap(), &n2, "n2"), Ok(true), "as a server, made at {issued_ms}");
        let joining_config = pinned_client_config(n1.ca_fingerprint().unwrap()).unwrap();
        assert_eq!(handshake(joining_config, &n2, "n2"), Ok(false), "to who joins, made at {issued_ms}");
    }
}

#[test]
fn a_foreign_certificate_or_a_wrong_name_is_refused_at_any_time() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let mut client_with_foreign_certificate = init_cluster("n2", 0);
    client_with_foreign_certificate.ca_certificate_pem.clone_from(&n1.ca_certificate_pem);
    let unknown_issuer = Error::InvalidCertificate(CertificateError::UnknownIssuer);
    assert_eq!(
        handshake(client_config(&client_with_foreign_certificate).unwrap(), &n1, "n1"),
        Err(("server", unknown_issuer))
    );
    let (side, error) = handshake(client_config(&n1).unwrap(), &join_member_at(&n1, "n2", 0), "n3").unwrap_err();
    assert!(side == "client" && error.to_string().contains("not valid for name"), "{side}: {error}");
}

#[test]
fn a_member_with_another_name_than_expected_is_refused() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let n2 = join_member(&n1, "n2");
    let (side, error) = handshake(client_config(&n1).unwrap(), &n2, "n3").unwrap_err();
    assert!(side == "client" && error.to_string().contains("not valid for name"), "{side}: {error}");
}
