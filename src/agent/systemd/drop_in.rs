//! Writes the drop-in that keeps systemd from restarting a unit, and that orders the unit before hafen.

use super::error::SystemdError;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Drop-ins apply in the order of their names, and this one must come after `override.conf`.
const DROP_IN_FILE: &str = "zz-hafen.conf";
/// Whether systemd has read the drop-ins that this daemon has written.
#[derive(Default)]
pub(super) struct DaemonReloadState {
    /// A drop-in was written, and no reload has succeeded since.
    needs_daemon_reload: bool,
}

impl DaemonReloadState {
    /// Writes the drop-in of a unit, and awaits `reload` unless systemd has read all drop-ins already.
    pub(super) async fn install_drop_in(
        &mut self,
        dir: PathBuf,
        unit: &str,
        reload: impl Future<Output = Result<(), SystemdError>>,
    ) -> Result<(), SystemdError> {
        let outcome = write_drop_in(&dir, unit).map_err(|cause| SystemdError::WriteDropIn { dir, cause })?;
        self.reload_if_needed(matches!(outcome, DropInWriteOutcome::Changed), reload).await
    }

    pub(super) async fn reload_if_needed(
        &mut self,
        has_changed_drop_ins: bool,
        reload: impl Future<Output = Result<(), SystemdError>>,
    ) -> Result<(), SystemdError> {
        self.needs_daemon_reload |= has_changed_drop_ins;
        if self.needs_daemon_reload {
            reload.await?;
            self.needs_daemon_reload = false;
        }
        Ok(())
    }
}

enum DropInWriteOutcome {
    Changed,
    Unchanged,
}

fn write_drop_in(dir: &Path, unit: &str) -> io::Result<DropInWriteOutcome> {
    let text = drop_in_text(unit);
    let path = dir.join(DROP_IN_FILE);
    if fs::read_to_string(&path).is_ok_and(|existing_text| existing_text == text) {
        return Ok(DropInWriteOutcome::Unchanged);
    }
    fs::create_dir_all(dir)?;
    fs::write(path, text)?;
    Ok(DropInWriteOutcome::Changed)
}

fn drop_in_text(unit: &str) -> String {
    let service = if unit.ends_with(".service") { "\n[Service]\nRestart=no\n" } else { "" };
    format!("# Written by hafen, which runs this unit.\n[Unit]\nBefore=hafen-shutdown.service\n{service}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drop_in_is_written_once() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("nginx.service.d");
        assert!(matches!(write_drop_in(&dir, "nginx.service").unwrap(), DropInWriteOutcome::Changed));
        assert!(matches!(write_drop_in(&dir, "nginx.service").unwrap(), DropInWriteOutcome::Unchanged));
        let text = fs::read_to_string(dir.join(DROP_IN_FILE)).unwrap();
        assert!(text.contains("Restart=no") && text.contains("Before=hafen-shutdown.service"));
        assert!(!drop_in_text("a.socket").contains("[Service]"));
    }

    #[tokio::test]
    async fn a_failed_reload_is_repeated_although_the_drop_in_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let mut state = DaemonReloadState::default();
        let mut install = async |reload_result| {
            state.install_drop_in(dir.path().into(), "a.service", std::future::ready(reload_result)).await
        };
        assert!(matches!(install(Err(SystemdError::TimedOut)).await, Err(SystemdError::TimedOut)));
        assert!(matches!(install(Err(SystemdError::Disconnected)).await, Err(SystemdError::Disconnected)));
        install(Ok(())).await.unwrap();
        assert!(install(Err(SystemdError::TimedOut)).await.is_ok(), "after a success, no reload is needed");
    }
}
