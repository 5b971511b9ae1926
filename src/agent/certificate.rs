//! Reads the dates and names of the certificates that a Balancer serves.

use hafen_model::{Balancer, ResourceId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;
use x509_parser::time::ASN1Time;
use zeroize::Zeroizing;

/// Both times are in ms since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CertificateValidity {
    pub begins_ms: u64,
    pub expires_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    pub validity: CertificateValidity,
    /// The names for which clients accept it, in lower case. The common name counts only if it has no others.
    pub names: BTreeSet<String>,
}

impl Certificate {
    /// Reads the first certificate in a PEM file, which is that of the server.
    pub(crate) fn from_pem(file: &[u8]) -> Option<Self> {
        let file = file.strip_prefix("\u{FEFF}".as_bytes()).unwrap_or(file);
        let block =
            Pem::iter_from_buffer(file).map_while(Result::ok).find(|block| block.label.ends_with("CERTIFICATE"))?;
        let certificate = block.parse_x509().ok()?;
        let mut names = BTreeSet::new();
        if let Ok(Some(extension)) = certificate.subject_alternative_name() {
            for name in &extension.value.general_names {
                match name {
                    GeneralName::DNSName(name) => _ = names.insert(name.to_ascii_lowercase()),
                    GeneralName::IPAddress(bytes) => names.extend(ip_address(bytes).map(|ip| ip.to_string())),
                    _ => {}
                }
            }
        } else {
            let common_names = certificate.subject().iter_common_name().filter_map(|name| name.as_str().ok());
            names.extend(common_names.map(str::to_ascii_lowercase));
        }
        let dates = certificate.validity();
        let validity =
            CertificateValidity { begins_ms: unix_ms(dates.not_before), expires_ms: unix_ms(dates.not_after) };
        Some(Self { validity, names })
    }

    /// The installed certificates that can be read, by their index in `tls`.
    pub async fn of_installed(balancer: &ResourceId) -> BTreeMap<usize, Self> {
        let mut certificates = BTreeMap::new();
        for index in 0.. {
            let Ok(file) = tokio::fs::read(Balancer::nth_certificate_file(balancer.as_str(), index)).await else {
                break;
            };
            certificates.extend(Self::from_pem(&Zeroizing::new(file)).map(|certificate| (index, certificate)));
        }
        certificates
    }

    pub fn shares_name_with(&self, other: &Self) -> bool {
        self.names.iter().any(|name| other.covers(name)) || other.names.iter().any(|name| self.covers(name))
    }

    /// A wildcard stands for exactly one label.
    pub fn covers(&self, name: &str) -> bool {
        self.names.contains(name)
            || name.split_once('.').is_some_and(|(_, domain)| self.names.contains(&format!("*.{domain}")))
    }
}

impl CertificateValidity {
    pub fn includes(self, now_ms: u64) -> bool {
        (self.begins_ms..self.expires_ms).contains(&now_ms)
    }
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    match <[u8; 4]>::try_from(bytes) {
        Ok(ipv4) => Some(ipv4.into()),
        Err(_) => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
    }
}

fn unix_ms(time: ASN1Time) -> u64 {
    u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1000)
}
