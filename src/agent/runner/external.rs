//! Runs the actions of a service that hafen neither starts nor stops. They only note that this node was chosen.

use super::{ActionResult, RunnerInner};
use hafen_model::{ActionKind, AgentRequest};
use std::{fs, io};

impl RunnerInner {
    pub(super) fn run_external_action(&self, request: &AgentRequest) -> ActionResult {
        // The directory is emptied at boot, as the node's claims are.
        let dir = self.config.run_dir.join("external");
        let marker = dir.join(request.instance.to_string());
        match request.kind {
            ActionKind::Start => match fs::create_dir_all(&dir).and_then(|()| fs::write(&marker, "")) {
                Ok(()) => ActionResult::succeeded(),
                Err(error) => ActionResult::not_run(format!("failed to write `{}`: {error}", marker.display())),
            },
            ActionKind::Stop => match fs::remove_file(&marker) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    ActionResult::not_run(format!("failed to remove `{}`: {error}", marker.display()))
                }
                Ok(()) | Err(_) => ActionResult::succeeded(),
            },
            ActionKind::Probe | ActionKind::Monitor if marker.exists() => ActionResult::succeeded(),
            ActionKind::Probe | ActionKind::Monitor => ActionResult::not_running(),
            ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::Notify
            | ActionKind::Reload
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom => ActionResult::unimplemented(request.kind),
        }
    }
}
