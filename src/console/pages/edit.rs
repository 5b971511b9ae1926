//! The manifests: their list, and one document as text or form, beside its difference and its plan.

use super::frame::Page;
use super::parts::{SHOWN, link, name_of, plan, prose, refusal, section, time, verdict};
use base64::Engine as _;
use hafen_api::ApiError;
use hafen_api::client::escape;
use hafen_api::transport::cache::Present;
use hafen_api::types::{EditView, HistoryView, Operation, SessionView, Standing, TextView};
use hafen_manifest::excerpt::Excerpt;
use hafen_model::Severity;
use maud::{Markup, html};
use serde::{Deserialize, Serialize};
use similar::{ChangeTag, TextDiff};
use std::collections::BTreeMap;

pub const COMMITS_SHOWN: usize = 20;
/// The options of a push. Each is offered when a refusal names it.
pub const OPTIONS: [(&str, &str); 4] = [
    ("allow-removals", "Remove that many services"),
    ("abandon", "Let go of the unmanaged service"),
    ("allow-held", "Also apply what was rolled back"),
    ("outside-window", "It cannot wait for a change window"),
];

/// The query of the page.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Place {
    /// A line of the document. None: the whole file.
    pub at: Option<u32>,
    pub form: Option<bool>,
    /// Begins with the text of this revision.
    pub from: Option<String>,
    /// The file is not in git yet.
    pub new: Option<bool>,
}

impl Place {
    pub fn link(&self, path: &str) -> String {
        link(&format!("/edit/{}", path.split('/').map(escape).collect::<Vec<_>>().join("/")), self)
    }
}

pub struct Draft<'a> {
    pub file: &'a TextView,
    pub place: &'a Place,
    /// The fields of the form.
    pub typed: &'a BTreeMap<String, String>,
    /// The file after the edit.
    pub text: &'a str,
    /// None: nothing is changed.
    pub outcome: Option<&'a Result<EditView, ApiError>>,
    pub who: &'a SessionView,
}

pub fn list(now: &Present, history: &HistoryView) -> Page {
    let mut files: BTreeMap<&str, BTreeMap<u32, &str>> = BTreeMap::new();
    if let Some(spec) = now.state.spec() {
        files.extend(
            spec.files.templates.keys().filter(|path| !path.contains('#')).map(|path| (path.as_str(), BTreeMap::new())),
        );
        spec.origins
            .iter()
            .for_each(|(object, at)| _ = files.entry(&at.file).or_default().insert(at.line, &object.name));
    }
    let can_return = now
        .status
        .last_good
        .as_ref()
        .is_some_and(|good| now.status.target.as_ref().is_some_and(|is| is.revision != good.revision));
    let back = html! { @if can_return { a href=(super::act::Act::Operate(Operation::Rollback).link()) { "Go back to the last good one…" } } };
    let commits = html! {
        ol.events {
            @for commit in &history.commits {
                li {
                    (time((commit.time as u64).saturating_mul(1_000), now.status.now_ms))
                    div {
                        (commit.subject)
                        small { (format!("{:.8}", commit.revision)) " by " (name_of(&commit.author)) @if commit.standing == Standing::LastGood { ", the last good one" } }
                    }
                }
            }
        }
    };
    let main = html! {
        header.title { h1 { "Manifests" } small { "Open a file, or one document in it" } }
        .two {
            table.facts {
                @for (path, documents) in &files {
                    tr {
                        th.long scope="row" { a href=(Place::default().link(path)) { (path) } }
                        td { .row { @for (line, name) in documents { a href=(Place { at: Some(*line), ..Place::default() }.link(path)) { (name) } } } }
                    }
                }
            }
            (section("Commits", back, commits))
        }
    };
    Page::new("Manifests", "/edit", main)
}

pub fn page(draft @ Draft { file, place, typed, text, .. }: &Draft<'_>) -> Page {
    let (excerpt, is_form, title) =
        (Excerpt::of(&file.text, place.at), place.form == Some(true), format!("Edit {}", file.path));
    let main = html! {
        header.title {
            h1 { (title) }
            @if place.at.is_some() {
                small {
                    "From line " (excerpt.first_line()) ". "
                    a href=(Place { at: place.at, form: Some(!is_form), ..Place::default() }.link(&file.path)) { @if is_form { "As text" } @else { "As a form" } }
                    " · " a href=(Place::default().link(&file.path)) { "The whole file" }
                }
            }
        }
        form #edit .half method="post" action=(place.link(&file.path)) {
            input type="hidden" name="base" value=(file.revision);
            .stack {
                @if is_form {
                    .form {
                        @for (number, field) in excerpt.fields().iter().enumerate() {
                            @let name = format!("v{number}");
                            label { (field.name) input name=(name) value=(typed.get(&name).unwrap_or(&field.value)) spellcheck="false"; }
                        }
                    }
                } @else {
                    // A browser drops the first line break.
                    textarea name="text" rows=((excerpt.text.lines().count() + 1).clamp(8, 28)) spellcheck="false" autocapitalize="off" aria-label="The text" {
                        "\n" (typed.get("text").map_or(excerpt.text, String::as_str))
                    }
                }
                // The first button is the one that Enter presses.
                p.without-script { button.b formnovalidate { "Show the plan" } }
                #difference { @if *text != file.text { (section("What you change", html! {}, difference(&file.text, text))) } }
            }
            (outcome(draft))
        }
    };
    Page::new(&title, "/edit", main)
}

fn difference(old: &str, new: &str) -> Markup {
    let diff = TextDiff::from_lines(old, new);
    html! {
        table.diff {
            @for line in diff.grouped_ops(1).iter().flatten().flat_map(|step| diff.iter_changes(step)) {
                tr.out[line.tag() == ChangeTag::Delete].in[line.tag() == ChangeTag::Insert] {
                    td.no { (line.new_index().or(line.old_index()).unwrap_or(0) + 1) }
                    td.sign { (line.tag()) }
                    td { (line.value().trim_end_matches(['\r', '\n'])) }
                }
            }
        }
    }
}

fn outcome(Draft { typed, outcome, who, file, .. }: &Draft<'_>) -> Markup {
    let nothing = EditView::default();
    let EditView { check, needs_signature, forge, .. } =
        outcome.and_then(|outcome| outcome.as_ref().ok()).unwrap_or(&nothing);
    let id = check.plan.as_ref().and_then(|plan| plan.id.as_ref());
    let moved_on = id.is_some() && typed.get("apply").is_some_and(|shown| Some(shown) != id);
    let refused = check.refusal.as_deref().filter(|_| !moved_on);
    let findings = check
        .diagnostics
        .iter()
        .filter(|found| if check.has_errors() { found.severity == Severity::Error } else { found.file == file.path });
    html! {
        section #plan .plan {
            h2.soft { "What it does" }
            div aria-live="polite" {
                @match outcome {
                    None => p.sum { "Nothing is changed yet" },
                    Some(Err(error)) => (refusal(error)),
                    Some(Ok(_)) => @if check.has_errors() { p.sum { "The text has a mistake" } },
                }
                @if moved_on { p.refused { "Nothing was done, because the plan has changed. Here is the new one." } }
                @if let Some(why) = refused { p.refused { b { "Refused: " } (prose(why)) } }
                @if let Some(planned) = &check.plan { (plan(planned)) }
                @for found in findings.take(SHOWN) {
                    p class=(if check.has_errors() { "refused" } else { "hint" }) {
                        (found.file) ":" (found.line) ":" (found.column) ": " b { (prose(&found.message)) }
                        @if let Some(help) = &found.help { br; (prose(help)) }
                    }
                }
            }
            @for (name, words) in OPTIONS {
                label hidden[!typed.contains_key(name) && refused.is_none_or(|why| !why.contains(&format!("-o {name}")))] {
                    input type="checkbox" name=(name) checked[typed.contains_key(name)]; (words)
                }
            }
            label { "Say why " input name="message" value=[typed.get("message")] required maxlength="200"; }
            p.row.apply {
                button #apply .b.main name="apply" value=[id] disabled[id.is_none() || refused.is_some()] { @if *needs_signature { "Propose" } @else { "Apply" } }
                span.hint {
                    @if *needs_signature { "makes a commit for you to sign" }
                    @else if let Some(forge) = forge { "pushes a commit to " (forge) }
                    @else { "makes a commit" }
                    ", by " (who.author)
                }
            }
        }
    }
}

pub fn proposed(view: &EditView) -> Page {
    let (title, patch) = ("The change is proposed, and does not count yet", view.patch.as_deref().unwrap_or_default());
    let name = format!("{:.8}.patch", view.revision);
    let means = html! {
        @if view.needs_signature { p { "This file needs a signature, and only you can give yours." } }
        @for warning in &view.warnings { p { (prose(warning)) } }
    };
    let main = html! {
        (verdict("held", title, means))
        .half {
            ol.steps aria-label="What to do" {
                li {
                    a.b.main download=(name) href={ "data:text/x-patch;base64," (base64::engine::general_purpose::STANDARD.encode(patch)) } { "Save the patch" }
                    p { "Then run this in your clone." small { code.cmd { "git am --keep-cr " @if view.needs_signature { "-S " } (name) " && git push" } } }
                }
                @if let Some((branch, forge)) = view.branch.as_ref().zip(view.forge.as_ref()) {
                    li { b { "Or take the branch" } p { code { (branch) } " is on " (forge) ", ready for a merge request." } }
                }
            }
            pre.words { (patch) }
        }
    };
    Page::new(title, "/edit", main)
}
