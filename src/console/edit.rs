//! Opens a document of git, and sends its changed text on as a commit.

use super::pages::edit::{self, Draft, OPTIONS, Place};
use super::pages::frame::Said;
use super::{Answer, Console, The, Who, caller, read};
use axum::Extension;
use axum::extract::{Path, Query, State};
use hafen_api::types::{EditRequest, SessionView, TextView};
use hafen_api::{ApiError, Backend, ErrorCode};
use hafen_manifest::excerpt::Excerpt;
use std::collections::BTreeMap;

pub async fn list<B: Backend>(State(console): The<B>, Extension(who): Who) -> Answer {
    let page = edit::list(&*console.now().await?, &console.backend.history(edit::COMMITS_SHOWN).await?);
    console.show(&who, &page).await
}

pub async fn open<B: Backend>(
    State(console): The<B>,
    Extension(who): Who,
    Path(path): Path<String>,
    Query(place): Query<Place>,
) -> Answer {
    let tip = console.backend.state().tip().cloned();
    let tip = tip.ok_or_else(|| ApiError::new(ErrorCode::NoSuchObject, "no manifests were pushed yet"))?;
    let mut typed = BTreeMap::new();
    if let Some(earlier) = &place.from {
        typed.insert("text".into(), console.backend.text(earlier.as_str().into(), path.clone()).await?.text);
        typed.insert("message".into(), format!("Take {path} back to {earlier:.8}"));
    }
    console.work_on(&who, console.backend.text(tip, path).await?, place, typed).await
}

pub async fn send<B: Backend>(
    State(console): The<B>,
    Extension(who): Who,
    Path(path): Path<String>,
    Query(place): Query<Place>,
    form: String,
) -> Answer {
    let typed: BTreeMap<String, String> = read(&form)?;
    let revision = typed.get("base").cloned().unwrap_or_default();
    let file = match place.new {
        Some(true) => TextView { path, revision, ..TextView::default() },
        Some(false) | None => console.backend.text(revision.into(), path).await?,
    };
    console.work_on(&who, file, place, typed).await
}

impl<B: Backend> Console<B> {
    pub(super) async fn work_on(
        &self,
        who: &SessionView,
        file: TextView,
        place: Place,
        typed: BTreeMap<String, String>,
    ) -> Answer {
        if file.text.replace("\r\n", "").contains(['\r', '\0']) {
            let why = format!("{} has control characters that a browser would change", file.path);
            return Err(ApiError::new(ErrorCode::Refused, why).hint("edit it in a clone of the repository").into());
        }
        let excerpt = Excerpt::of(&file.text, place.at);
        let text = match typed.get("text") {
            Some(text) => excerpt.with_text(text),
            None => excerpt.with_values(|place| typed.get(&format!("v{place}")).map(String::as_str)),
        };
        let request = EditRequest {
            path: file.path.clone(),
            base: file.revision.clone(),
            text: text.clone(),
            author: who.author.clone(),
            message: typed.get("message").cloned().unwrap_or_default(),
            options: OPTIONS
                .iter()
                .filter(|(name, _)| typed.contains_key(*name))
                .map(|(name, _)| (*name).to_owned())
                .collect(),
            plan: typed.get("apply").cloned(),
            new: place.new == Some(true),
        };
        let outcome = if text == file.text { None } else { Some(self.backend.edit(request, caller(who)).await) };
        let page = match &outcome {
            Some(Ok(view)) if view.applied => {
                let done = format!(
                    "{:.8} is {}",
                    view.revision,
                    if view.forge.is_some() { "on the forge" } else { "applied" }
                );
                let undo = place
                    .new
                    .is_none()
                    .then(|| Place { from: Some(file.revision), ..Place::default() }.link(&file.path));
                return self.say(who, Said { text: [&[done], view.warnings.as_slice()].concat().join("; "), undo });
            }
            Some(Ok(view)) if view.patch.is_some() => edit::proposed(view),
            _ => edit::page(&Draft {
                file: &file,
                place: &place,
                typed: &typed,
                text: &text,
                outcome: outcome.as_ref(),
                who,
            }),
        };
        self.show(who, &page).await
    }
}
