//! Chooses the certificate that the cluster's port shows, by the name that a client asks for (SNI).
//!
//! - A member asks for the hashed name of this node, and gets the certificate of its identity.
//! - A client that asks for a name of the site's own certificate gets that one.
//! - Every other client gets the *address certificate*, in which the cluster's CA names this node and its addresses.
//!
//! Invariant: no setting and no failure here changes what members get.

use super::identity::{file_error, identity_dir};
use super::tls::crypto_provider;
use super::{NetError, NodeIdentity, certificate};
use hafen_fs::FileMode;
use hafen_model::{Digest, SiteCertificate};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, DnsName, PrivateKeyDer, ServerName};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::io::Read;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The address certificate is stored, because browsers remember its fingerprint.
const ADDRESS_CERTIFICATE_FILE: &str = "addresses.pem";
/// A chain with its key has about 10 KiB.
const MAX_PEM_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub struct ServerCertificates {
    member_name: String,
    certificates: Mutex<Certificates>,
}

#[derive(Debug)]
struct Certificates {
    members: Arc<CertifiedKey>,
    addresses: Arc<CertifiedKey>,
    site: Option<Arc<CertifiedKey>>,
}

/// No message quotes a file, because it may contain the key.
#[derive(Debug, thiserror::Error)]
pub enum SiteCertificateError {
    #[error("cannot read `{path}`: {error}")]
    Unreadable { path: String, error: std::io::Error },
    #[error("`{0}` contains no certificate in PEM format")]
    NoCertificate(String),
    #[error("`{0}` has no DNS name among its subject alternative names")]
    NoName(String),
    #[error("`{0}` contains no unencrypted private key in PEM format")]
    NoKey(String),
    #[error("the key in `{0}` does not belong to the first certificate, or has an unsupported type")]
    WrongKey(String),
}

impl ServerCertificates {
    pub fn new(identity: &NodeIdentity) -> Result<Self, NetError> {
        let members = with_node_key(identity, &identity.certificate_pem)?;
        let certificates = Mutex::new(Certificates { addresses: Arc::clone(&members), members, site: None });
        Ok(Self { member_name: certificate::server_name(&identity.node), certificates })
    }

    /// Shows members the key of this identity from now on. Other clients get it after [`Self::set_addresses`].
    pub fn set_key(&self, identity: &NodeIdentity) -> Result<(), NetError> {
        self.lock().members = with_node_key(identity, &identity.certificate_pem)?;
        Ok(())
    }

    /// Loads the address certificate, or issues a new one if it lacks an address or has another key.
    pub fn set_addresses(
        &self,
        identity: &NodeIdentity,
        data_dir: &Path,
        addresses: &[IpAddr],
    ) -> Result<(), NetError> {
        let mut names: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
        if DnsName::try_from(identity.node.as_str()).is_ok() {
            names.push(identity.node.to_string());
        }
        let path = identity_dir(data_dir).join(ADDRESS_CERTIFICATE_FILE);
        if let Ok(stored_pem) = std::fs::read_to_string(&path)
            && let Ok(stored) = with_node_key(identity, &stored_pem)
            && names.iter().all(|name| has_name(&stored, name))
        {
            self.lock().addresses = stored;
            return Ok(());
        }
        let pem = identity.issue_server_certificate(names)?;
        self.lock().addresses = with_node_key(identity, &pem)?;
        hafen_fs::replace(&path, pem.as_bytes(), FileMode::PRIVATE).map_err(file_error(&path))
    }

    /// Reads the site's certificate. After an error the previous one stays, because a renewal writes two files.
    pub fn set_site_certificate(&self, files: Option<&SiteCertificate>) -> Result<(), SiteCertificateError> {
        let site = files.map(read_site_certificate).transpose()?;
        self.lock().site = site.map(Arc::new);
        Ok(())
    }

    /// SHA-256 of the address certificate, as browsers show it.
    pub fn fingerprint(&self) -> Digest {
        Digest::of(&self.lock().addresses.cert[0])
    }

    fn for_name(&self, name: Option<&str>) -> Arc<CertifiedKey> {
        let certificates = self.lock();
        Arc::clone(match (name, &certificates.site) {
            (Some(name), _) if name == self.member_name => &certificates.members,
            (Some(name), Some(site)) if has_name(site, name) => site,
            _ => &certificates.addresses,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Certificates> {
        self.certificates.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ResolvesServerCert for ServerCertificates {
    fn resolve(&self, client_hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.for_name(client_hello.server_name()))
    }
}

fn with_node_key(identity: &NodeIdentity, certificate_pem: &str) -> Result<Arc<CertifiedKey>, NetError> {
    let key = CertifiedKey::from_der(identity.chain_of(certificate_pem)?, identity.key_der()?, &crypto_provider());
    key.map(Arc::new).map_err(|error| NetError::Tls(error.to_string()))
}

fn has_name(key: &CertifiedKey, name: &str) -> bool {
    let Ok(certificate) = key.end_entity_cert().and_then(ParsedCertificate::try_from) else { return false };
    ServerName::try_from(name).is_ok_and(|name| rustls::client::verify_server_name(&certificate, &name).is_ok())
}

fn read_site_certificate(files: &SiteCertificate) -> Result<CertifiedKey, SiteCertificateError> {
    let SiteCertificate { certificate_file, key_file } = files.clone();
    let chain: Result<Vec<_>, pem::Error> = CertificateDer::pem_slice_iter(&read_pem(&certificate_file)?).collect();
    let Some(chain) = chain.ok().filter(|chain| !chain.is_empty()) else {
        return Err(SiteCertificateError::NoCertificate(certificate_file));
    };
    if certificate::dns_names(&chain[0]).is_empty() {
        return Err(SiteCertificateError::NoName(certificate_file));
    }
    let Ok(key) = PrivateKeyDer::from_pem_slice(&read_pem(&key_file)?) else {
        return Err(SiteCertificateError::NoKey(key_file));
    };
    CertifiedKey::from_der(chain, key, &crypto_provider()).map_err(|_| SiteCertificateError::WrongKey(key_file))
}

fn read_pem(path: &str) -> Result<Vec<u8>, SiteCertificateError> {
    let mut bytes = Vec::new();
    match std::fs::File::open(path).and_then(|file| file.take(MAX_PEM_BYTES).read_to_end(&mut bytes)) {
        Ok(_) => Ok(bytes),
        Err(error) => Err(SiteCertificateError::Unreadable { path: path.to_owned(), error }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fingerprint_changes_only_with_a_new_address() {
        let dir = tempfile::tempdir().unwrap();
        let identity = NodeIdentity::init(dir.path(), "c", &"n1".into(), 0).unwrap();
        let fingerprint_after_start = |address: &str| {
            let certificates = ServerCertificates::new(&identity).unwrap();
            certificates.set_addresses(&identity, dir.path(), &[address.parse().unwrap()]).unwrap();
            assert!(has_name(&certificates.for_name(None), address) && has_name(&certificates.for_name(None), "n1"));
            certificates.fingerprint()
        };
        assert_eq!(fingerprint_after_start("192.0.2.1"), fingerprint_after_start("192.0.2.1"));
        assert_ne!(fingerprint_after_start("192.0.2.1"), fingerprint_after_start("2001:db8::1"));
    }

    #[test]
    fn the_certificate_of_the_site_never_reaches_members_and_outlasts_a_broken_renewal() {
        let dir = tempfile::tempdir().unwrap();
        let certificates =
            ServerCertificates::new(&NodeIdentity::init(dir.path(), "c", &"n1".into(), 0).unwrap()).unwrap();
        let site = rcgen::generate_simple_self_signed(["*.example.org".into(), "*.node.hafen".into()]).unwrap();
        let path = dir.path().join("site.pem").display().to_string();
        let files = SiteCertificate { certificate_file: path.clone(), key_file: path.clone() };
        for (key, is_valid) in [(&site.signing_key, true), (&rcgen::KeyPair::generate().unwrap(), false)] {
            std::fs::write(&path, site.cert.pem() + &key.serialize_pem()).unwrap();
            assert_eq!(certificates.set_site_certificate(Some(&files)).is_ok(), is_valid);
            assert_eq!(&certificates.for_name(Some("ha.example.org")).cert[0], site.cert.der());
        }
        for name in [None, Some("n1"), Some(certificates.member_name.as_str())] {
            assert_ne!(&certificates.for_name(name).cert[0], site.cert.der());
        }
    }
}
