//! Opens a document of git, and sends its changed text on as a commit.

use super::pages::edit::{self, EditDraft, EditQuery, PUSH_OPTIONS};
use super::{ConsoleBackend, ConsoleState, CurrentSession, PageResult, WebConsole, caller_of, parse_form};
use crate::pages::layout::FlashMessage;
use axum::Extension;
use axum::extract::{Path, Query, State};
use hafen_api::types::{EditRequest, SessionView, TextView};
use hafen_api::{ApiError, ErrorCode};
use hafen_manifest::excerpt::DocumentExcerpt;
use std::collections::BTreeMap;

pub async fn list_manifests<B: ConsoleBackend>(
    State(console): ConsoleState<B>,
    Extension(session): CurrentSession,
) -> PageResult {
    let page = edit::manifest_list_page(
        &*console.current_status().await?,
        &console.backend.history(edit::MAX_COMMITS_SHOWN).await?,
    );
    console.show(&session, &page).await
}

pub async fn open_file<B: ConsoleBackend>(
    State(console): ConsoleState<B>,
    Extension(session): CurrentSession,
    Path(path): Path<String>,
    Query(query): Query<EditQuery>,
) -> PageResult {
    let tip = console.backend.state().git_tip().cloned();
    let tip = tip.ok_or_else(|| ApiError::new(ErrorCode::NoSuchObject, "no manifests were pushed yet"))?;
    let mut form_fields = BTreeMap::new();
    if let Some(earlier_revision) = &query.from {
        form_fields.insert(
            "text".into(),
            console.backend.read_file(earlier_revision.as_str().into(), path.clone()).await?.text,
        );
        form_fields.insert("message".into(), format!("Take {path} back to {earlier_revision:.8}"));
    }
    console.process_edit(&session, console.backend.read_file(tip, path).await?, query, form_fields).await
}

pub async fn submit_edit<B: ConsoleBackend>(
    State(console): ConsoleState<B>,
    Extension(session): CurrentSession,
    Path(path): Path<String>,
    Query(query): Query<EditQuery>,
    form: String,
) -> PageResult {
    let form_fields: BTreeMap<String, String> = parse_form(&form)?;
    let revision = form_fields.get("base").cloned().unwrap_or_default();
    let file = match query.new {
        Some(true) => TextView { path, revision, ..TextView::default() },
        Some(false) | None => console.backend.read_file(revision.into(), path).await?,
    };
    console.process_edit(&session, file, query, form_fields).await
}

impl<B: ConsoleBackend> WebConsole<B> {
    pub(super) async fn process_edit(
        &self,
        session: &SessionView,
        file: TextView,
        query: EditQuery,
        form_fields: BTreeMap<String, String>,
    ) -> PageResult {
        if file.text.replace("\r\n", "").contains(['\r', '\0']) {
            let message = format!("{} has control characters that a browser would change", file.path);
            return Err(ApiError::new(ErrorCode::Refused, message).hint("edit it in a clone of the repository").into());
        }
        let excerpt = DocumentExcerpt::at_line(&file.text, query.at);
        let text = match form_fields.get("text") {
            Some(text) => excerpt.with_text(text),
            None => excerpt.with_values(|index| form_fields.get(&format!("v{index}")).map(String::as_str)),
        };
        let request = EditRequest {
            path: file.path.clone(),
            base: file.revision.clone(),
            text: text.clone(),
            author: session.author.clone(),
            message: form_fields.get("message").cloned().unwrap_or_default(),
            options: PUSH_OPTIONS
                .iter()
                .filter(|(name, _)| form_fields.contains_key(*name))
                .map(|(name, _)| (*name).to_owned())
                .collect(),
            plan: form_fields.get("apply").cloned(),
            new: query.new == Some(true),
        };
        let outcome = if text == file.text { None } else { Some(self.backend.edit(request, caller_of(session)).await) };
        let page = match &outcome {
            Some(Ok(view)) if view.applied => {
                let summary = format!(
                    "{:.8} is {}",
                    view.revision,
                    if view.forge.is_some() { "on the forge" } else { "applied" }
                );
                let undo = query
                    .new
                    .is_none()
                    .then(|| EditQuery { from: Some(file.revision), ..EditQuery::default() }.link(&file.path));
                return self.redirect_with_flash(
                    session,
                    FlashMessage { text: [&[summary], view.warnings.as_slice()].concat().join("; "), undo_link: undo },
                );
            }
            Some(Ok(view)) if view.patch.is_some() => edit::proposal_page(view),
            _ => edit::edit_page(&EditDraft {
                file: &file,
                query: &query,
                form_fields: &form_fields,
                text: &text,
                outcome: outcome.as_ref(),
                session,
            }),
        };
        self.show(session, &page).await
    }
}
