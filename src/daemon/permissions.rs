//! Restricts the data directory to its owner. Other users must not read the Raft log or the git repository, because
//! they contain the parameters of all resources. A user who can open the log's lock file could also lock it, which
//! would keep the daemon from starting.

use crate::DaemonError;
use hafen_api::transport::socket::LocalSocket;
use hafen_source::{Repo, SourceError};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

/// The name of the subdirectory that replaces `/run/hafen` when a custom data directory is used. Its permissions stay
/// open, because services that run as other users keep files there.
pub(super) const RUN_DIR: &str = "run";

/// Removes other users' access to the files and subdirectories of the data directory. Group permissions are removed
/// too, unless an administrator has assigned another group than the daemon's. The API socket and [`RUN_DIR`] are
/// skipped.
pub(super) fn restrict_permissions(data_dir: &Path) -> Result<(), DaemonError> {
    for entry in fs::read_dir(data_dir).map_err(DaemonError::file(data_dir))?.flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        let forbidden_bits = if metadata.gid() == nix::unistd::getegid().as_raw() { 0o077 } else { 0o007 };
        let must_be_private = (metadata.is_file() || metadata.is_dir()) && entry.file_name() != RUN_DIR;
        if must_be_private
            && metadata.mode() & forbidden_bits != 0
            && let Err(error) =
                fs::set_permissions(entry.path(), Permissions::from_mode(metadata.mode() & !forbidden_bits))
        {
            // Only warn, because a daemon that refuses to start would do more harm.
            tracing::warn!(
                path = %entry.path().display(),
                %error,
                "failed to restrict permissions; other users may be able to read this path"
            );
        }
    }
    Ok(())
}

/// Opens the repository to the group that may deploy through the socket anyway.
pub(super) fn let_group_push(repo: &Repo) -> Result<(), SourceError> {
    if !nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    let Some(group) = LocalSocket::MAIN.group_id() else { return Ok(()) };
    repo.share_with_group(group)?;
    // A daemon with another data directory may be an experiment, which must leave nothing in /etc.
    if repo.path().starts_with(crate::DEFAULT_DATA_DIR) {
        repo.mark_as_safe_directory()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::InitOptions;
    use crate::membership::setup;

    #[tokio::test]
    async fn init_writes_private_files_and_wider_permissions_are_restricted() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().join("data");
        let addresses = vec![[127, 0, 0, 1].into()];
        let options = InitOptions { data_dir, cluster: "c".into(), name: "n1".into(), addresses, port: 7443 };
        setup::init(&options).await.unwrap();
        let exposed_files = || -> Vec<_> {
            let entries = fs::read_dir(&options.data_dir).unwrap().flatten();
            entries
                .filter(|entry| entry.metadata().unwrap().mode() & 0o077 != 0)
                .map(|entry| entry.file_name())
                .collect()
        };
        fs::set_permissions(options.data_dir.join("node.json"), Permissions::from_mode(0o644)).unwrap();
        assert_eq!(exposed_files(), ["node.json"]);
        restrict_permissions(&options.data_dir).unwrap();
        assert!(exposed_files().is_empty());
    }
}
