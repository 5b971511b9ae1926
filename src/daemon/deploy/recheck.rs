//! Warns if the deployed revision has errors for which this version would refuse a push. An earlier version has
//! accepted it, so it keeps running.

use super::compare::with_target_files;
use super::git::GitError;
use crate::shared::Daemon;
use hafen_manifest::codes::Code;
use hafen_manifest::{self as manifest, Purpose, SourceFile};
use hafen_model::Diagnostic;
use hafen_state::State;
use std::sync::Arc;

/// The errors that a released version did not report.
const NEWER_ERRORS: [Code; 2] = [Code::ConflictingResources, Code::ClonedLocalFileSystem];

pub(crate) async fn follow_target(daemon: Arc<Daemon>) {
    let mut states = daemon.log().watch_state();
    let mut checked_target = None;
    loop {
        let state = states.borrow_and_update().clone();
        if state.target != checked_target {
            match warnings(&daemon, &state).await {
                Ok(warnings) => {
                    daemon.collected_facts().target_warnings = warnings;
                    checked_target = state.target.clone();
                }
                // The commit may not have reached this node yet, so the next state tries again.
                Err(error) => tracing::debug!(%error, "failed to read the deployed revision"),
            }
        }
        if states.changed().await.is_err() {
            return;
        }
    }
}

/// The files are read only if the spec has such an error. They have its position, and may suppress it.
async fn warnings(daemon: &Daemon, state: &State) -> Result<Vec<String>, GitError> {
    if state.spec().is_none_or(|spec| spec.conflicts().is_empty() && spec.cloned_exclusive_mounts().is_empty()) {
        return Ok(Vec::new());
    }
    let Some((_, agents)) = with_target_files(daemon, state, manifest::referenced_agents).await? else {
        return Ok(Vec::new());
    };
    let catalogue = daemon.runner().catalogue().read(&agents).await;
    // With this purpose, an agent that this node lacks does not end the checks.
    let load = move |files: &[SourceFile]| manifest::load_for_purpose(Purpose::Plan, files, &catalogue).diagnostics;
    let Some((_, mut diagnostics)) = with_target_files(daemon, state, load).await? else { return Ok(Vec::new()) };
    diagnostics.retain(|diagnostic| NEWER_ERRORS.iter().any(|code| code.to_string() == diagnostic.code));
    Ok(diagnostics.iter().map(format_warning).collect())
}

fn format_warning(diagnostic: &Diagnostic) -> String {
    let Diagnostic { file, line, column, message, code, help, .. } = diagnostic;
    let fix = help.as_deref().unwrap_or("fix it");
    format!("{file}:{line}:{column}: {message}; the next push must {fix} (see `hafen explain {code}`)")
}
