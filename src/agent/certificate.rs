//! Reads the dates of the certificates that a Balancer serves.

use hafen_model::{Balancer, ResourceId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use x509_parser::pem::Pem;
use x509_parser::time::ASN1Time;
use zeroize::Zeroizing;

/// Both times are in ms since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CertificateValidity {
    pub begins_ms: u64,
    pub expires_ms: u64,
}

impl CertificateValidity {
    /// Reads the first certificate in a PEM file, which is that of the server.
    pub(crate) fn from_pem(file: &[u8]) -> Option<Self> {
        let file = file.strip_prefix("\u{FEFF}".as_bytes()).unwrap_or(file);
        let block =
            Pem::iter_from_buffer(file).map_while(Result::ok).find(|block| block.label.ends_with("CERTIFICATE"))?;
        let certificate = block.parse_x509().ok()?;
        let validity = certificate.validity();
        Some(Self { begins_ms: unix_ms(validity.not_before), expires_ms: unix_ms(validity.not_after) })
    }

    /// The installed certificates that can be read, by their index in `tls`.
    pub async fn of_installed(balancer: &ResourceId) -> BTreeMap<usize, Self> {
        let mut certificates = BTreeMap::new();
        for index in 0.. {
            let Ok(file) = tokio::fs::read(Balancer::nth_certificate_file(balancer.as_str(), index)).await else {
                break;
            };
            certificates.extend(Self::from_pem(&Zeroizing::new(file)).map(|validity| (index, validity)));
        }
        certificates
    }

    pub fn includes(self, now_ms: u64) -> bool {
        (self.begins_ms..self.expires_ms).contains(&now_ms)
    }
}

fn unix_ms(time: ASN1Time) -> u64 {
    u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1000)
}
