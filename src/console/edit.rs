//! Opens a manifest in the editor, and submits the changed text as a commit. Also reverts what was rolled back.

use super::pages::edit::{self, CommitDraft, EditDraft, EditQuery};
use super::{ConsoleState, CurrentSession, PageResult, WebConsole, caller_of, parse_form};
use crate::pages::layout::FlashMessage;
use crate::previous_page::PreviousPage;
use axum::Extension;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, Method};
use hafen_api::ApiError;
use hafen_api::transport::backend::{EditOutcome, PushCheckWaiver};
use hafen_api::types::{EditRequest, EditView, RevertRequest, SessionView, TextView};
use hafen_manifest::excerpt::DocumentExcerpt;
use std::collections::BTreeMap;

pub async fn list_manifests(State(console): ConsoleState, Extension(session): CurrentSession) -> PageResult {
    let cached_status = console.current_status().await?;
    let history = console.backend.history(edit::MAX_COMMITS_SHOWN).await?;
    console.respond_with_page(&session, &edit::manifest_list_page(&cached_status, &history)).await
}

/// Shows the editor for a file of the newest commit. If the query has `from`, the editor is prefilled with the file's
/// text at that earlier commit.
pub async fn open_file(
    State(console): ConsoleState,
    Extension(session): CurrentSession,
    Path(path): Path<String>,
    Query(query): Query<EditQuery>,
    headers: HeaderMap,
) -> PageResult {
    let latest_commit = console.backend.state().git_tip().cloned().ok_or_else(ApiError::no_manifests)?;
    let mut form_fields = initial_form_fields(&headers);
    if let Some(earlier_revision) = &query.earlier_revision {
        let earlier_file =
            console.backend.operator()?.read_file(earlier_revision.as_str().into(), path.clone()).await?;
        form_fields.insert("text".into(), earlier_file.text);
        form_fields.insert("message".into(), format!("Restore {path} from {earlier_revision:.8}"));
    }
    if query.removes_document == Some(true) {
        form_fields.insert("text".into(), String::new());
        form_fields.insert("message".into(), format!("Remove a document from {path}"));
        // The page that the link was on shows what is removed.
        form_fields.insert("back".into(), "/".into());
    }
    console
        .process_edit(&session, console.backend.operator()?.read_file(latest_commit, path).await?, query, form_fields)
        .await
}

/// Handles the form of the editor.
pub async fn submit_edit(
    State(console): ConsoleState,
    Extension(session): CurrentSession,
    Path(path): Path<String>,
    Query(query): Query<EditQuery>,
    form: String,
) -> PageResult {
    let form_fields: BTreeMap<String, String> = parse_form(&form)?;
    let revision = form_fields.get("base").cloned().unwrap_or_default();
    let file = match query.is_new_file {
        Some(true) => TextView { path, revision, ..TextView::default() },
        Some(false) | None => console.backend.operator()?.read_file(revision.into(), path).await?,
    };
    console.process_edit(&session, file, query, form_fields).await
}

/// Shows the plan of reverting the commits that were rolled back. A POST with the approval of that plan reverts them.
pub async fn revert(
    State(console): ConsoleState,
    Extension(session): CurrentSession,
    method: Method,
    headers: HeaderMap,
    form: String,
) -> PageResult {
    let form_fields = if method == Method::POST { parse_form(&form)? } else { initial_form_fields(&headers) };
    let request = RevertRequest {
        author: Some(session.author.clone()),
        reason: form_fields.get("message").cloned().unwrap_or_default(),
        options: selected_push_options(&form_fields),
        plan: form_fields.get("apply").cloned(),
    };
    let result = console.backend.operator()?.revert(request, caller_of(&session)).await;
    let page = match &result {
        Ok(EditOutcome { view, .. }) if view.applied => {
            let flash = FlashMessage { text: commit_applied_text(view, None), undo_link: None };
            return console.redirect_with_flash_message(&session, flash, &previous_page(&form_fields));
        }
        Ok(EditOutcome { view, .. }) if view.patch.is_some() => edit::proposed_commit_page(view),
        Ok(_) | Err(_) => {
            let draft = CommitDraft { form_fields: &form_fields, check_result: Some(&result), session: &session };
            edit::revert_page(&*console.current_status().await?, &draft)
        }
    };
    console.respond_with_page(&session, &page).await
}

impl WebConsole {
    /// Handles a submitted edit. If the form has the id of the current plan, the edit is applied. Otherwise the editor
    /// is shown again, with the plan.
    pub(super) async fn process_edit(
        &self,
        session: &SessionView,
        file: TextView,
        query: EditQuery,
        form_fields: BTreeMap<String, String>,
    ) -> PageResult {
        if file.text.replace("\r\n", "").contains(['\r', '\0']) {
            let message = format!("cannot edit {} in a browser: it contains control characters", file.path);
            return Err(ApiError::refused(message).hint("edit the file in a clone of the repository").into());
        }
        let excerpt = DocumentExcerpt::at_line(&file.text, query.document_line);
        let text = match form_fields.get("text") {
            Some(text) => excerpt.file_with_edited_text(text),
            None => excerpt.file_with_edited_values(|index| form_fields.get(&format!("v{index}")).map(String::as_str)),
        };
        let request = EditRequest {
            path: file.path.clone(),
            base: file.revision.clone(),
            text: text.clone(),
            author: session.author.clone(),
            message: form_fields.get("message").cloned().unwrap_or_default(),
            options: selected_push_options(&form_fields),
            plan: form_fields.get("apply").cloned(),
            new: query.is_new_file == Some(true),
        };
        let edit_result = if text == file.text {
            None
        } else {
            Some(self.backend.operator()?.edit(request, caller_of(session)).await)
        };
        let page = match &edit_result {
            Some(Ok(EditOutcome { view, .. })) if view.applied => {
                return self.redirect_with_flash_message(
                    session,
                    edit_applied_message(view, &file, &query, form_fields.get("message")),
                    &previous_page(&form_fields),
                );
            }
            Some(Ok(EditOutcome { view, .. })) if view.patch.is_some() => edit::proposed_commit_page(view),
            _ => edit::edit_page(&EditDraft {
                file: &file,
                query: &query,
                text: &text,
                commit: CommitDraft { form_fields: &form_fields, check_result: edit_result.as_ref(), session },
            }),
        };
        self.respond_with_page(session, &page).await
    }
}

fn selected_push_options(form_fields: &BTreeMap<String, String>) -> Vec<String> {
    let names = PushCheckWaiver::ALL.map(PushCheckWaiver::option_name);
    names.into_iter().filter(|name| form_fields.contains_key(*name)).map(str::to_owned).collect()
}

/// The fields of a form that has just been opened.
fn initial_form_fields(headers: &HeaderMap) -> BTreeMap<String, String> {
    BTreeMap::from([("back".to_owned(), PreviousPage::default().or_referrer(headers).url().to_owned())])
}

fn previous_page(form_fields: &BTreeMap<String, String>) -> PreviousPage {
    form_fields.get("back").cloned().unwrap_or_default().into()
}

fn commit_applied_text(view: &EditView, subject: Option<&String>) -> String {
    let commit_state = if view.forge.is_some() { "was pushed to the git server" } else { "is applied" };
    let subject = subject.map(|subject| format!(" “{subject}”")).unwrap_or_default();
    let mut text = format!("commit {:.8}{subject} {commit_state}", view.revision);
    for warning in &view.warnings {
        text += &format!("; {warning}");
    }
    text
}

/// The message after an edit was applied. `file` is the version before the edit.
fn edit_applied_message(view: &EditView, file: &TextView, query: &EditQuery, subject: Option<&String>) -> FlashMessage {
    let text = commit_applied_text(view, subject);
    // A new file has no earlier text to go back to.
    if query.is_new_file.is_some() {
        return FlashMessage { text, undo_link: None };
    }
    let undo_query = EditQuery { earlier_revision: Some(file.revision.clone()), ..EditQuery::default() };
    FlashMessage { text, undo_link: Some(undo_query.link(&file.path)) }
}
