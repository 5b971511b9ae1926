//! What hafen must do differently under SELinux. The functions block.

use crate::command::{self, CommandFailure, block_on};
use crate::process::{OutputCapture, Program};
use hafen_model::ExecStatus;
use std::path::Path;
use std::time::Duration;

const MODE_FILE: &str = "/sys/fs/selinux/enforce";
const CONFIG_FILE: &str = "/etc/selinux/config";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// A new file or directory inherits the label of its parent, but the policy may require another one.
pub(crate) fn restore_label(path: &Path) {
    if !Path::new(MODE_FILE).exists() || !Path::new(CONFIG_FILE).exists() {
        return;
    }
    let path = path.to_string_lossy();
    let result = block_on(command::run(command::program(&["restorecon", &path], COMMAND_TIMEOUT)));
    if result.status != ExecStatus::Exited(0) {
        let why = CommandFailure::new(result.status, result.output.expose()).to_string();
        tracing::warn!(%path, why, "restorecon failed; the file keeps the SELinux label of its directory");
    }
}

/// SELinux runs DRBD's handlers in the domain `drbd_t`, which may not reach hafen.
pub fn confines_drbd() -> bool {
    if !std::fs::read_to_string(MODE_FILE).is_ok_and(|mode| mode.trim() == "1") {
        return false;
    }
    let program = command::program(&["semodule", "--list-modules"], COMMAND_TIMEOUT);
    let modules = block_on(command::run(Program { capture: OutputCapture::StdoutOnly, ..program })).output;
    !modules.expose().contains("permissive_drbd_t")
}
