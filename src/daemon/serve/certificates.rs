//! Keeps the certificates for clients up to date with this node's addresses, and with the files of the Cluster's `tls`.

use crate::membership::addresses::addresses_in_git;
use crate::shared::Daemon;
use hafen_model::SiteCertificate;
use hafen_model::text::output::Message;
use hafen_state::State;
use hafen_state::port::Log;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How often the site's certificate is read again, so that a renewal needs no command.
const REREAD_INTERVAL: Duration = Duration::from_secs(10);
const SITE_CERTIFICATE_PROBLEM_KEY: &str = "tls";

#[derive(Clone, PartialEq)]
struct CertificateSettings {
    addresses: Vec<IpAddr>,
    site: Option<SiteCertificate>,
}

impl CertificateSettings {
    fn of(daemon: &Daemon, state: &State) -> Self {
        let config = daemon.node_config();
        let mut addresses = config.addresses.clone();
        addresses.extend(addresses_in_git(state, &config.name).into_iter().flatten());
        addresses.sort();
        addresses.dedup();
        Self { addresses, site: state.spec().and_then(|spec| spec.cluster.tls.clone()) }
    }
}

/// Call this before the port opens, so that the first client can verify the node too.
pub(crate) fn load_address_certificate(daemon: &Daemon, data_dir: &Path) {
    let addresses = CertificateSettings::of(daemon, &daemon.log().state()).addresses;
    if let Err(error) = daemon.parts.certificates.set_addresses(&daemon.keys.identity(), data_dir, &addresses) {
        tracing::warn!(%error, "cannot issue or store the certificate for the addresses of this node");
    }
}

pub(crate) async fn keep_certificates_current(daemon: Arc<Daemon>, data_dir: PathBuf) {
    let mut states = daemon.log().watch_state();
    loop {
        let settings = CertificateSettings::of(&daemon, &daemon.log().state());
        let (task_daemon, data_dir, site) = (Arc::clone(&daemon), data_dir.clone(), settings.site.clone());
        let reload = tokio::task::spawn_blocking(move || {
            load_address_certificate(&task_daemon, &data_dir);
            task_daemon.parts.certificates.set_site_certificate(site.as_ref())
        });
        let Ok(result) = reload.await else { return };
        let node = &daemon.node_config().name;
        let problem = result.err().map(|error| format!("{node} cannot use the certificate of `tls`: {error}"));
        daemon.set_status_problem(SITE_CERTIFICATE_PROBLEM_KEY, problem.map(Message::public));
        tokio::select! {
            Ok(_) = states.wait_for(|state| CertificateSettings::of(&daemon, state) != settings) => {}
            () = tokio::time::sleep(REREAD_INTERVAL), if settings.site.is_some() => {}
            else => return,
        }
    }
}
