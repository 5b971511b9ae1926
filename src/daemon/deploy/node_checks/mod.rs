//! Tries the changes of a commit on the nodes, before anything is stopped. A push and its dry run both do that.
//!
//! Invariant: these checks run commands from the manifests. So they come after all other checks, including that of the
//! signatures, and run only for somebody who may push.

pub(crate) mod addresses;
mod backends;
pub(crate) mod certificates;
mod drbd_links;
mod external_servers;
pub(crate) mod files;
pub(crate) mod health;
mod pacemaker;
mod playground;
pub(crate) mod selinux;
pub(crate) mod units;
pub(crate) mod volumes;

use crate::peer::{self, PeerCall};
use crate::shared::Daemon;
use futures_util::future::join_all;
use hafen_model::{Kind, NodeId, ResourceId, Spec};
use hafen_state::State;
use std::collections::BTreeMap;

#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeCheckFailure {
    #[error(transparent)]
    Files(#[from] files::UnusableFiles),
    #[error(transparent)]
    Backends(#[from] Box<backends::FailingBackendCheck>),
    #[error("{0}")]
    Resource(String),
}

/// Returns the warnings, unless the commit is refused.
pub(crate) async fn check_on_nodes(
    daemon: &Daemon,
    spec: &Spec,
    state: &State,
) -> Result<Vec<String>, NodeCheckFailure> {
    if hafen_playground::root_of_this_node().is_some() {
        playground::check_fits_playground(spec).into_result()?;
    }
    let (files, backends, servers, addresses, certificates, health, units, selinux, volumes, links, pacemaker) = tokio::join!(
        files::check_files_on_all_nodes(daemon, spec, state),
        backends::try_backend_checks(spec, state),
        external_servers::try_external_servers(spec, state),
        addresses::check_new_addresses(daemon, spec, state),
        certificates::check_certificates(daemon, spec, state),
        health::try_health_checks(daemon, spec, state),
        units::check_units(daemon, spec, state),
        selinux::check_drbd_handlers(daemon, spec, state),
        volumes::check_volumes(daemon, spec, state),
        drbd_links::check_drbd_links(daemon, spec, state),
        pacemaker::check_no_second_manager(daemon, spec, state),
    );
    let mut warnings = [files?, backends?].concat();
    for findings in [pacemaker, servers, addresses, certificates, health, units, selinux, volumes, links] {
        warnings.extend(findings.into_result()?);
    }
    Ok(warnings)
}

/// What one kind of check has found.
#[derive(Debug, Default)]
struct Findings {
    refusals: Vec<String>,
    warnings: Vec<String>,
}

impl Findings {
    fn refuse(&mut self, spec: &Spec, resource: &ResourceId, message: String) {
        self.refusals.push(position_of(spec, resource) + &message);
    }

    fn warn(&mut self, spec: &Spec, resource: &ResourceId, message: String) {
        self.warnings.push(position_of(spec, resource) + &message);
    }

    /// Sends each node its request. A node that does not answer becomes a warning that names `subject`.
    async fn ask_nodes<'a, C: PeerCall>(
        &mut self,
        daemon: &Daemon,
        subject: &str,
        requests: BTreeMap<&'a NodeId, C::Request>,
    ) -> Vec<(&'a NodeId, C::Response)> {
        let results = join_all(requests.iter().map(|(node, request)| peer::ask::<C>(daemon, node, request))).await;
        let mut answers = Vec::new();
        for (node, result) in requests.into_keys().zip(results) {
            match result {
                Ok(answer) => answers.push((node, answer)),
                Err(error) if error.is_unsupported() => {
                    self.warnings.push(format!("{subject} were not checked on {node}: it runs an older release"));
                }
                Err(error) => self.warnings.push(format!("{subject} were not checked on {node}: {error}")),
            }
        }
        answers
    }

    fn into_result(self) -> Result<Vec<String>, NodeCheckFailure> {
        if self.refusals.is_empty() {
            return Ok(self.warnings);
        }
        Err(NodeCheckFailure::Resource(self.refusals.join("; ")))
    }
}

/// The prefix of a message about a resource.
fn position_of(spec: &Spec, resource: &ResourceId) -> String {
    spec.origin(Kind::Resource, resource.as_str()).map(|origin| format!("{origin}: ")).unwrap_or_default()
}
