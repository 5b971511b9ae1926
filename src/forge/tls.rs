//! Trusts the certificates of a `ca` file as CAs, and also as the certificates of servers.
//!
//! `openssl req -x509` marks a self-signed certificate as a CA, and rustls refuses a server that presents one.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use rustls_platform_verifier::Verifier;
use std::sync::Arc;

#[expect(deprecated, reason = "ring has no post-quantum key exchange; see ARCHITECTURE.md for why hafen keeps it")]
pub(crate) fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

pub(crate) fn config_trusting(certificates: Vec<CertificateDer<'static>>) -> Result<ClientConfig, Error> {
    let verifier = Arc::new(FileVerifier::new(certificates)?);
    let builder =
        ClientConfig::builder_with_provider(Arc::new(crypto_provider())).with_safe_default_protocol_versions()?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

#[derive(Debug)]
struct FileVerifier {
    certificates: Vec<CertificateDer<'static>>,
    chains: Verifier,
}

impl FileVerifier {
    fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, Error> {
        let provider = Arc::new(crypto_provider());
        Ok(Self { chains: Verifier::new_with_extra_roots(certificates.clone(), provider)?, certificates })
    }
}

impl ServerCertVerifier for FileVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.certificates.iter().any(|trusted| trusted == certificate) {
            return Ok(ServerCertVerified::assertion());
        }
        self.chains.verify_server_cert(certificate, intermediates, name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    fn self_signed() -> CertificateDer<'static> {
        let mut params = CertificateParams::new(["chat".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn only_the_self_signed_certificate_of_the_file_is_trusted() {
        let certificate = self_signed();
        let verifier = FileVerifier::new(vec![certificate.clone()]).unwrap();
        for (presented, is_trusted) in [(certificate, true), (self_signed(), false)] {
            let result =
                verifier.verify_server_cert(&presented, &[], &"chat".try_into().unwrap(), &[], UnixTime::now());
            assert_eq!(result.is_ok(), is_trusted);
        }
    }
}
