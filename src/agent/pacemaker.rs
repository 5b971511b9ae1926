//! Reads the configuration of a real Pacemaker on this node.

use crate::command::{self, CommandFailure};
use crate::ocf::SEARCH_PATH;
use crate::process::{OutputCapture, Program};
use hafen_model::ExecStatus;
use std::time::Duration;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The exit code of Pacemaker's tools while its daemons do not run (`CRM_EX_DISCONNECT`).
const EXIT_NOT_CONNECTED: i32 = 102;

/// The `configuration` section of the CIB. None if Pacemaker does not run.
pub async fn read_configuration() -> Result<Option<String>, CommandFailure> {
    if !std::env::split_paths(SEARCH_PATH).any(|directory| directory.join("pacemakerd").exists()) {
        return Ok(None);
    }
    let program = command::program(&["cibadmin", "--query", "--scope", "configuration"], QUERY_TIMEOUT);
    let result = command::run(Program { capture: OutputCapture::StdoutOnly, ..program }).await;
    match result.status {
        ExecStatus::Exited(0) => Ok(Some(result.output.into_exposed())),
        ExecStatus::Exited(EXIT_NOT_CONNECTED) => Ok(None),
        status => Err(CommandFailure::new(status, result.output.expose())),
    }
}
