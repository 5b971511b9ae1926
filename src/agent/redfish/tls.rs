//! Which certificates the Redfish client trusts: those of the machine's CAs, those of a file, or (if configured) any.
//!
//! Most BMCs have self-signed certificates for host names that nobody uses. So a certificate that is itself in the file
//! of `ca` is trusted for any name. Any other certificate must be signed by one in that file, and be valid for the
//! address in use.

use super::error::{CertificateFileError, ConfigError};
use reqwest::Client;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::sync::Arc;
use std::time::Duration;

/// Time-out for the connection to a BMC. It is short, so that an absent BMC is detected before the time of the request
/// is used up.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates the HTTP client for a BMC. `ca` is the path of a PEM file with trusted certificates, which is read at once.
pub(crate) fn build_client(ca: Option<&str>, insecure: bool) -> Result<Client, ConfigError> {
    // reqwest's own verifier uses the default provider of the process. Installing it twice is harmless.
    let _ = crypto_provider().install_default();
    let mut builder = Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        // Use a new connection for each request: BMCs allow few connections, and some answer wrongly on a reused one.
        .pool_max_idle_per_host(0);
    if insecure {
        builder = builder.tls_backend_preconfigured(tls_config(BmcCertificateTrust::AnyCertificate)?);
    } else if let Some(path) = ca {
        let certificates =
            read_certificates(path).map_err(|cause| ConfigError::ReadCertificates { path: path.to_owned(), cause })?;
        builder = builder.tls_backend_preconfigured(tls_config(BmcCertificateTrust::Certificates(certificates))?);
    }
    builder.build().map_err(|error| ConfigError::Tls(error.into()))
}

/// Whether the error means that the server's certificate was not trusted.
pub(crate) fn is_untrusted_certificate(error: &reqwest::Error) -> bool {
    matches!(tls_error(error), Some(rustls::Error::InvalidCertificate(_)))
}

/// Whether the error means that hafen and the BMC have no cipher suite or TLS version in common. rustls supports
/// neither CBC ciphers nor RSA key exchange.
pub(crate) fn is_cipher_mismatch(error: &reqwest::Error) -> bool {
    use rustls::AlertDescription::{HandshakeFailure, InsufficientSecurity, ProtocolVersion};
    use rustls::Error::{AlertReceived, PeerIncompatible};
    matches!(
        tls_error(error),
        Some(PeerIncompatible(_) | AlertReceived(HandshakeFailure | InsufficientSecurity | ProtocolVersion))
    )
}

fn tls_error(error: &reqwest::Error) -> Option<&rustls::Error> {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = Some(error);
    while let Some(error) = cause {
        if let Some(tls) = error.downcast_ref::<rustls::Error>() {
            return Some(tls);
        }
        // `source()` of an I/O error skips the error that it wraps, so take the wrapped error first.
        let wrapped_error = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        cause = wrapped_error
            .map(|wrapped_error| wrapped_error as &(dyn std::error::Error + 'static))
            .or_else(|| error.source());
    }
    None
}

fn read_certificates(path: &str) -> Result<Vec<CertificateDer<'static>>, CertificateFileError> {
    let bytes = std::fs::read(path)?;
    let certificates = CertificateDer::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>()?;
    if certificates.is_empty() {
        return Err(CertificateFileError::Empty);
    }
    Ok(certificates)
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange; see ARCHITECTURE.md for why hafen keeps it")]
pub(super) fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

fn tls_config(trust: BmcCertificateTrust) -> Result<ClientConfig, ConfigError> {
    let provider = Arc::new(crypto_provider());
    let mut roots = RootCertStore::empty();
    if let BmcCertificateTrust::Certificates(certificates) = &trust {
        // The file may hold a BMC's own certificate, which need not be valid as a CA certificate. Skip such
        // certificates here.
        let _ = roots.add_parsable_certificates(certificates.iter().cloned());
    }
    let verifier = BmcCertVerifier { trust, roots, provider: provider.clone() };
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| ConfigError::Tls(error.into()))?;
    Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth())
}

#[derive(Debug)]
enum BmcCertificateTrust {
    AnyCertificate,
    Certificates(Vec<CertificateDer<'static>>),
}

#[derive(Debug)]
struct BmcCertVerifier {
    trust: BmcCertificateTrust,
    roots: RootCertStore,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for BmcCertVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match &self.trust {
            BmcCertificateTrust::AnyCertificate => {}
            BmcCertificateTrust::Certificates(certificates)
                if certificates.iter().any(|trusted| trusted == end_entity) => {}
            BmcCertificateTrust::Certificates(_) => {
                let server_certificate = ParsedCertificate::try_from(end_entity)?;
                let algorithms = self.provider.signature_verification_algorithms.all;
                verify_server_cert_signed_by_trust_anchor(
                    &server_certificate,
                    &self.roots,
                    intermediates,
                    now,
                    algorithms,
                )?;
                verify_server_name(&server_certificate, server_name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
