//! The cluster's CA and the certificates of nodes.
//!
//! [`server_name`] returns the name of a node in TLS, and [`certificate_belongs_to_node`] checks which node a
//! certificate is for. The other functions create keys and certificates as PEM strings.
//!
//! A node's name in TLS is a hash of its name, because manifests allow names that DNS does not (underscores, 128
//! characters, case-sensitive letters). A certificate is valid for servers and clients. Certificates are never revoked.
//! Instead, members accept only the keys in their keyring, which they know by [`key_digest`].

use super::NetError;
use hafen_model::{Digest, Keyring, NodeId};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::time::Duration;

/// How far the clocks of two nodes may differ when they are set up.
const CLOCK_SKEW_TOLERANCE: Duration = Duration::from_secs(24 * 3600);
/// How long a certificate is valid. Ten years is longer than a machine is in use, so no certificate expires in a
/// running cluster.
const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(10 * 366 * 24 * 3600);
/// How many hex digits of the hash of a node's name form its TLS name. 160 bits rule out collisions, and fit into a DNS
/// label of at most 63 characters.
const SERVER_NAME_HEX_DIGITS: usize = 40;
/// The upper limit for the current time (ms since 1970) when a certificate is created. The expiry date ten years later
/// must have a four-digit year, as X.509 requires.
const MAX_ISSUE_TIME_MS: u64 = 250_000_000_000_000;

/// The name of a node in TLS: `<40 hex digits>.node.hafen`.
pub fn server_name(node: &NodeId) -> String {
    let digest = Digest::of(node.as_str().as_bytes()).to_string();
    format!("{}.node.hafen", &digest[..SERVER_NAME_HEX_DIGITS])
}

/// Whether a certificate with these subject alternative names is that of `node`.
pub fn certificate_belongs_to_node(names: &[String], node: &NodeId) -> bool {
    let expected_name = server_name(node);
    names.iter().any(|name| name.eq_ignore_ascii_case(&expected_name))
}

/// What a certificate says about its holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeCertificate {
    pub names: Vec<String>,
    pub key: Digest,
}

impl NodeCertificate {
    pub(super) fn read(certificate: &CertificateDer<'_>) -> Option<Self> {
        Some(Self { names: dns_names(certificate), key: key_digest(certificate).ok()? })
    }

    pub fn belongs_to(&self, node: &NodeId) -> bool {
        certificate_belongs_to_node(&self.names, node)
    }

    /// Whether the certificate names a member, and has that member's key.
    pub fn is_in(&self, keyring: &Keyring) -> bool {
        keyring.members.keys().any(|node| keyring.accepts(node, &self.key) && self.belongs_to(node))
    }
}

/// The DNS names of a certificate; empty if it cannot be read.
pub fn dns_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    match webpki::EndEntityCert::try_from(certificate) {
        Ok(certificate) => certificate.valid_dns_names().map(str::to_owned).collect(),
        Err(_) => Vec::new(),
    }
}

/// SHA-256 of the public key of a certificate, in the form of `SubjectPublicKeyInfo`.
fn key_digest(certificate: &CertificateDer<'_>) -> Result<Digest, NetError> {
    match webpki::EndEntityCert::try_from(certificate) {
        Ok(certificate) => Ok(Digest::of(&certificate.subject_public_key_info())),
        Err(error) => Err(NetError::Certificate(error.to_string())),
    }
}

pub fn key_digest_of_pem(certificate_pem: &str) -> Result<Digest, NetError> {
    let certificate = CertificateDer::from_pem_slice(certificate_pem.as_bytes());
    key_digest(&certificate.map_err(|error| NetError::Certificate(error.to_string()))?)
}

/// A certificate as PEM, with its private key as PEM.
#[derive(serde::Serialize, serde::Deserialize)]
pub(super) struct KeyAndCertificate {
    pub key: String,
    pub certificate: String,
}

/// Creates a new CA.
pub(super) fn new_ca(cluster_id: &str, now_ms: u64) -> Result<KeyAndCertificate, NetError> {
    let key = KeyPair::generate().map_err(certificate_error)?;
    let mut params = certificate_params(&format!("hafen CA {cluster_id}"), now_ms);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let certificate = params.self_signed(&key).map_err(certificate_error)?;
    Ok(KeyAndCertificate { key: key.serialize_pem(), certificate: certificate.pem() })
}

/// Creates a key for `node` and signs it.
pub(super) fn new_node_certificate(
    ca: &KeyAndCertificate,
    node: &NodeId,
    now_ms: u64,
) -> Result<KeyAndCertificate, NetError> {
    let key = KeyPair::generate().map_err(certificate_error)?;
    let certificate = sign(&ca.certificate, &ca.key, node, &key, now_ms)?;
    Ok(KeyAndCertificate { key: key.serialize_pem(), certificate })
}

/// Creates a new key and a certificate request for it. The signer uses only the public key of the request, and sets all
/// other fields itself.
pub(super) fn new_signing_request() -> Result<(String, String), NetError> {
    let key = KeyPair::generate().map_err(certificate_error)?;
    let signing_request = CertificateParams::default().serialize_request(&key).map_err(certificate_error)?;
    Ok((key.serialize_pem(), signing_request.pem().map_err(certificate_error)?))
}

/// Signs the key of a request as the key of `node`. The request proves that its sender has the private key.
pub(super) fn sign_certificate_request(
    ca_certificate: &str,
    ca_key: &str,
    node: &NodeId,
    signing_request: &str,
    now_ms: u64,
) -> Result<String, NetError> {
    let signing_request = CertificateSigningRequestParams::from_pem(signing_request).map_err(certificate_error)?;
    sign(ca_certificate, ca_key, node, &signing_request.public_key, now_ms)
}

/// A certificate for clients that connect by one of these names. It cannot make its holder a member. Only the CA limits
/// its validity, because the node may have just booted with a wrong clock.
pub(super) fn new_server_certificate(
    ca_certificate: &str,
    ca_key: &str,
    node: &NodeId,
    key: &str,
    names: Vec<String>,
) -> Result<String, NetError> {
    let mut params = CertificateParams::new(names).map_err(certificate_error)?;
    params.distinguished_name.push(DnType::CommonName, format!("hafen node {:.50}", node.as_str()));
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    // The default follows from the key, and Firefox refuses a second certificate with the same number.
    params.serial_number = Some(super::identity::random_bytes::<16>()?.to_vec().into());
    sign_with_ca(ca_certificate, ca_key, params, &KeyPair::from_pem(key).map_err(certificate_error)?)
}

fn sign(
    ca_certificate: &str,
    ca_key: &str,
    node: &NodeId,
    public_key: &impl PublicKeyData,
    now_ms: u64,
) -> Result<String, NetError> {
    let name = server_name(node);
    let mut params = certificate_params(&name, now_ms);
    params.subject_alt_names = vec![rcgen::SanType::DnsName(name.try_into().map_err(certificate_error)?)];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    sign_with_ca(ca_certificate, ca_key, params, public_key)
}

fn sign_with_ca(
    ca_certificate: &str,
    ca_key: &str,
    mut params: CertificateParams,
    public_key: &impl PublicKeyData,
) -> Result<String, NetError> {
    let ca_key = KeyPair::from_pem(ca_key).map_err(certificate_error)?;
    let issuer = Issuer::from_ca_cert_pem(ca_certificate, ca_key).map_err(certificate_error)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    Ok(params.signed_by(public_key, &issuer).map_err(certificate_error)?.pem())
}

fn certificate_params(common_name: &str, now_ms: u64) -> CertificateParams {
    let now = Duration::from_millis(now_ms.min(MAX_ISSUE_TIME_MS));
    let mut params = CertificateParams::default();
    params.not_before = date_time_ymd(1970, 1, 1) + now.saturating_sub(CLOCK_SKEW_TOLERANCE);
    params.not_after = date_time_ymd(1970, 1, 1) + now + CERTIFICATE_VALIDITY;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

fn certificate_error(error: rcgen::Error) -> NetError {
    NetError::Certificate(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_a_manifest_allows_has_a_name_in_tls() {
        let longest_name = "N_1.".repeat(32);
        for name in ["n1", "N1", "a_b.c-d", longest_name.as_str()] {
            let name = server_name(&NodeId::new(name));
            assert!(rustls::pki_types::ServerName::try_from(name.clone()).is_ok(), "{name}");
        }
        assert_ne!(server_name(&NodeId::new("n1")), server_name(&NodeId::new("N1")));
    }

    #[test]
    fn a_certificate_belongs_to_one_node_only() {
        let ca = new_ca("c", 0).unwrap();
        let node = new_node_certificate(&ca, &NodeId::new("n_1"), 1_790_000_000_000).unwrap();
        let names = dns_names(&CertificateDer::from_pem_slice(node.certificate.as_bytes()).unwrap());
        assert!(certificate_belongs_to_node(&names, &NodeId::new("n_1")));
        assert!(!certificate_belongs_to_node(&names, &NodeId::new("n_2")));
    }

    #[test]
    fn a_request_cannot_choose_its_own_name() {
        let ca = new_ca("c", 0).unwrap();
        let key = KeyPair::generate().unwrap();
        let params_with_other_name = CertificateParams::new(vec![server_name(&NodeId::new("n1"))]).unwrap();
        let signing_request = params_with_other_name.serialize_request(&key).unwrap().pem().unwrap();
        let certificate_pem =
            sign_certificate_request(&ca.certificate, &ca.key, &NodeId::new("n2"), &signing_request, 0).unwrap();
        let names = dns_names(&CertificateDer::from_pem_slice(certificate_pem.as_bytes()).unwrap());
        assert_eq!(names, [server_name(&NodeId::new("n2"))]);
    }

    #[test]
    fn no_wall_time_causes_a_panic() {
        for now_ms in [0, 1, u64::MAX] {
            assert!(new_ca("c", now_ms).is_ok());
        }
    }
}
