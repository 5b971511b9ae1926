//! TLS settings. Both sides use certificates of the cluster's CA, and only TLS 1.3, because every client is either
//! hafen itself or recent enough to support that version.
//!
//! [`server_config`] and [`client_config`] build the settings from a node's identity. A joining node has no identity
//! yet, so its settings are built from the fingerprint of the CA.
//!
//! Invariants: a client accepts a server only if its certificate has the name of the intended node, and a key that the
//! keyring lists for that node. A server accepts a client without a certificate (browsers, joining nodes; the routes
//! decide what it may do), but never a client with a certificate of another CA.
//!
//! The validity period of a certificate is ignored ([`verify_ignoring_validity_period`]): machines boot with clocks
//! that are days off, and their time server may be a service of this cluster.

use super::{NetError, NodeCertificate, NodeIdentity, ServerCertificates};
use hafen_model::{Digest, Keyring};
use rustls::CertificateError::{ExpiredContext, NotValidYetContext};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{ClientConfig, DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig, SignatureScheme};
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

const TLS_VERSIONS: &[&rustls::SupportedProtocolVersion] = &[&rustls::version::TLS13];

/// The TLS server settings of a cluster member, for HTTP/2 and HTTP/1.1. A client may omit its certificate, but an
/// invalid one is refused.
pub fn server_config(identity: &NodeIdentity) -> Result<Arc<ServerConfig>, NetError> {
    server_config_with(identity, Arc::new(ServerCertificates::new(identity)?))
}

/// Like [`server_config`], with certificates that may change while the server runs.
pub fn server_config_with(
    identity: &NodeIdentity,
    certificates: Arc<ServerCertificates>,
) -> Result<Arc<ServerConfig>, NetError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(root_store(identity)?), crypto_provider())
        .allow_unauthenticated()
        .build()
        .map_err(tls_error)?;
    let mut config = ServerConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(TLS_VERSIONS)
        .map_err(tls_error)?
        .with_client_cert_verifier(Arc::new(NoExpiryClientVerifier(verifier)))
        .with_cert_resolver(certificates);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// The TLS client settings for requests to other members: HTTP/2, with this node's certificate.
pub fn client_config(identity: &NodeIdentity) -> Result<ClientConfig, NetError> {
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(root_store(identity)?), crypto_provider());
    let ca_verifier = verifier.build().map_err(tls_error)?;
    let verifier = Arc::new(MemberVerifier { ca_verifier, keyring: identity.keyring.clone() });
    let mut config = ClientConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(TLS_VERSIONS)
        .map_err(tls_error)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(identity.certificate_chain_der()?, identity.key_der()?)
        .map_err(tls_error)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    // A resumed session shows no certificate, so neither side would notice a key that has changed.
    config.resumption = rustls::client::Resumption::disabled();
    Ok(config)
}

/// The TLS client settings for a joining node, or for a user with a token. The server is verified only by the
/// fingerprint of the cluster's CA.
pub fn pinned_client_config(ca_fingerprint: Digest) -> Result<ClientConfig, NetError> {
    let provider = crypto_provider();
    let algorithms = provider.signature_verification_algorithms;
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(TLS_VERSIONS)
        .map_err(tls_error)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinnedCaVerifier { ca_fingerprint, algorithms }))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// Connects to a node at `HOST:PORT`, with the settings of [`pinned_client_config`].
pub async fn connect_with_pinned_ca(address: &str, ca_fingerprint: Digest) -> io::Result<TlsStream<TcpStream>> {
    let config = pinned_client_config(ca_fingerprint).map_err(io::Error::other)?;
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    // With a DNS name, the node might present the administrator's own certificate, which has another CA.
    let name = stream.peer_addr()?.ip().into();
    tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

/// Whether the certificate of an identity is signed by its CA.
pub(super) fn is_signed_by_own_ca(identity: &NodeIdentity) -> Result<bool, NetError> {
    let chain = identity.certificate_chain_der()?;
    let trusted_cas = root_store(identity)?;
    let algorithms = crypto_provider().signature_verification_algorithms;
    let certificate = ParsedCertificate::try_from(&chain[0]).map_err(tls_error)?;
    let verify = |now| verify_server_cert_signed_by_trust_anchor(&certificate, &trusted_cas, &[], now, algorithms.all);
    Ok(verify_ignoring_validity_period(UnixTime::now(), verify).is_ok())
}

/// Verifies a certificate at the time `now`. If only the validity period is wrong, verifies it again at a time within
/// that period.
fn verify_ignoring_validity_period<T>(
    now: UnixTime,
    verify: impl Fn(UnixTime) -> Result<T, rustls::Error>,
) -> Result<T, rustls::Error> {
    match verify(now) {
        Err(rustls::Error::InvalidCertificate(ExpiredContext { not_after, .. })) => verify(not_after),
        Err(rustls::Error::InvalidCertificate(NotValidYetContext { not_before, .. })) => verify(not_before),
        result => result,
    }
}

/// Verifies a server's certificate like rustls, but ignores its validity period, and requires a key of the keyring.
#[derive(Debug)]
struct MemberVerifier {
    ca_verifier: Arc<WebPkiServerVerifier>,
    keyring: Option<Keyring>,
}

/// The error of a handshake with a server whose key is not in the keyring.
#[derive(Debug, thiserror::Error)]
#[error("the machine that answers has a key that is not pinned for this node")]
struct UnpinnedKeyError;

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = verify_ignoring_validity_period(now, |now| {
            self.ca_verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
        })?;
        let Some(keyring) = &self.keyring else { return Ok(verified) };
        // Anyone with the CA's key can put several names into a certificate, so only the intended name counts.
        let names = vec![server_name.to_str().into_owned()];
        match NodeCertificate::read(end_entity) {
            Some(NodeCertificate { key, .. }) if (NodeCertificate { names, key }).is_in(keyring) => Ok(verified),
            Some(_) | None => Err(rustls::Error::Other(rustls::OtherError(Arc::new(UnpinnedKeyError)))),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.ca_verifier.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.ca_verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.ca_verifier.supported_verify_schemes()
    }
}

/// Whether a request has failed because the server's key is not in the keyring.
pub(super) fn is_unpinned_key_error(error: &(dyn std::error::Error + 'static)) -> bool {
    if let Some(rustls::Error::Other(rustls::OtherError(cause))) = error.downcast_ref() {
        return cause.is::<UnpinnedKeyError>();
    }
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
        Some(wrapped) => is_unpinned_key_error(wrapped),
        None => error.source().is_some_and(is_unpinned_key_error),
    }
}

/// Verifies a client's certificate like rustls, but ignores its validity period.
#[derive(Debug)]
struct NoExpiryClientVerifier(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for NoExpiryClientVerifier {
    fn offer_client_auth(&self) -> bool {
        self.0.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        verify_ignoring_validity_period(now, |now| self.0.verify_client_cert(end_entity, intermediates, now))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// Accepts a chain that ends in the CA with this fingerprint, for any server name, because a token contains addresses
/// and no names.
#[derive(Debug)]
struct PinnedCaVerifier {
    ca_fingerprint: Digest,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedCaVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(ca) = intermediates.iter().find(|der| Digest::of(der) == self.ca_fingerprint) else {
            return Err(rustls::Error::General(
                "the server does not belong to the cluster that issued the token".into(),
            ));
        };
        let mut trusted_cas = RootCertStore::empty();
        trusted_cas.add(ca.clone().into_owned())?;
        let server = ParsedCertificate::try_from(end_entity)?;
        let verify =
            |now| verify_server_cert_signed_by_trust_anchor(&server, &trusted_cas, &[], now, self.algorithms.all);
        verify_ignoring_validity_period(now, verify).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange; see ARCHITECTURE.md for why hafen keeps it")]
pub(super) fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn root_store(identity: &NodeIdentity) -> Result<RootCertStore, NetError> {
    let mut trusted_cas = RootCertStore::empty();
    trusted_cas.add(identity.ca_der()?).map_err(tls_error)?;
    Ok(trusted_cas)
}

fn tls_error(error: impl std::fmt::Display) -> NetError {
    NetError::Tls(error.to_string())
}
