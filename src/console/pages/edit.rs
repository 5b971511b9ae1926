//! The list of manifests, and the editor. The editor shows a manifest as text or as a form, next to the diff and the
//! plan of the edit. The page that reverts a rollback shows its plan in the same way.

use super::layout::Page;
use super::widgets::{
    MAX_LIST_ITEMS_SHOWN, author_name, error_box, link, page_header_with_icon, plan_summary, render_backticks_as_code,
    section, time_element,
};
use base64::Engine as _;
use hafen_api::ApiError;
use hafen_api::client::escape;
use hafen_api::report::overview::commit_steps::{revert_label, rollback_label};
use hafen_api::transport::backend::{EditOutcome, PushCheckWaiver};
use hafen_api::transport::cache::CachedStatus;
use hafen_api::types::{EditView, HistoryView, Operation, SessionView, Standing, TextView};
use hafen_manifest::excerpt::DocumentExcerpt;
use hafen_model::Severity;
use maud::{Markup, html};
use serde::{Deserialize, Serialize};
use similar::{ChangeTag, TextDiff};
use std::collections::BTreeMap;

pub const MAX_COMMITS_SHOWN: usize = 20;
pub const REVERT_PATH: &str = "/revert";
/// The height of the editor for a short text, in lines.
const MIN_EDITOR_ROWS: usize = 8;

/// The URL query of the editor page.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct EditQuery {
    /// A line number that selects the YAML document to edit within the file. None means the whole file.
    #[serde(rename = "at")]
    pub document_line: Option<u32>,
    /// Whether the document is shown as a form instead of as text.
    #[serde(rename = "form")]
    pub shows_form: Option<bool>,
    /// An earlier commit from which the editor takes the file's initial text.
    #[serde(rename = "from")]
    pub earlier_revision: Option<String>,
    /// Whether the editor opens with the selected document removed.
    #[serde(rename = "remove")]
    pub removes_document: Option<bool>,
    /// Whether the file is new, and not in git yet.
    #[serde(rename = "new")]
    pub is_new_file: Option<bool>,
}

impl EditQuery {
    pub fn link(&self, path: &str) -> String {
        link(&format!("/edit/{}", path.split('/').map(escape).collect::<Vec<_>>().join("/")), self)
    }
}

/// An edit that has not been applied.
pub struct EditDraft<'a> {
    pub file: &'a TextView,
    pub query: &'a EditQuery,
    /// The complete text of the file after the edit.
    pub text: &'a str,
    pub commit: CommitDraft<'a>,
}

/// The commit of an edit or a revert that has not been applied.
pub struct CommitDraft<'a> {
    /// The submitted fields of the HTML form, by name.
    pub form_fields: &'a BTreeMap<String, String>,
    /// The result of checking the edit. None: the text is unchanged.
    pub check_result: Option<&'a Result<EditOutcome, ApiError>>,
    pub session: &'a SessionView,
}

pub fn manifest_list_page(cached_status: &CachedStatus, history: &HistoryView) -> Page {
    let files = documents_by_file(cached_status);
    let can_roll_back = cached_status.status.last_good.as_ref().is_some_and(|last_good| {
        cached_status.status.target.as_ref().is_some_and(|target| target.revision != last_good.revision)
    });
    let rollback_link = html! {
        @let commits = cached_status.undoable_commits.as_ref();
        @if cached_status.status.leader.is_some() {
            @if cached_status.state.rollout.git_tip.is_some() {
                a href=(REVERT_PATH) { (revert_label(commits)) "…" }
            } @else if can_roll_back {
                a href=(super::actions::ConsoleAction::Operate(Operation::Rollback).link()) {
                    (rollback_label(commits)) "…"
                }
            }
        }
    };
    let commit_list = html! {
        ol.events {
            @for commit in &history.commits {
                li {
                    (time_element((commit.time as u64).saturating_mul(1_000), cached_status.status.now_ms))
                    div {
                        (commit.subject)
                        small {
                            (format!("{:.8}", commit.revision)) " by " (author_name(&commit.author))
                            @if commit.standing == Standing::LastGood { " (last good revision)" }
                        }
                    }
                }
            }
        }
    };
    let content = html! {
        header.title { h1 { "Manifests" } small { "Select a file or a single document to edit" } }
        .two {
            table.facts {
                @for (path, documents) in &files {
                    tr {
                        th.long scope="row" { a href=(EditQuery::default().link(path)) { (path) } }
                        td {
                            .row {
                                @for (line, name) in documents {
                                    a href=(EditQuery { document_line: Some(*line), ..EditQuery::default() }.link(path)) {
                                        (name)
                                    }
                                }
                            }
                        }
                    }
                }
            }
            (section("Commits", rollback_link, commit_list))
        }
    };
    Page::new("Manifests", "/edit", content)
}

/// The files of the target. For each file, the names of its YAML documents, keyed by line number. Template files have
/// no documents.
fn documents_by_file(cached_status: &CachedStatus) -> BTreeMap<&str, BTreeMap<u32, &str>> {
    let mut files: BTreeMap<&str, BTreeMap<u32, &str>> = BTreeMap::new();
    let Some(spec) = cached_status.state.spec() else { return files };
    // A template with `#` in its name is written inline in a manifest, and has no file of its own.
    for path in spec.files.templates.keys().filter(|path| !path.contains('#')) {
        files.insert(path.as_str(), BTreeMap::new());
    }
    for (object, origin) in &spec.origins {
        files.entry(&origin.file).or_default().insert(origin.line, &object.name);
    }
    files
}

pub fn edit_page(draft: &EditDraft<'_>) -> Page {
    let EditDraft { file, query, text, commit } = draft;
    let form_fields = commit.form_fields;
    let excerpt = DocumentExcerpt::at_line(&file.text, query.document_line);
    let is_form = query.shows_form == Some(true);
    let title = format!("Edit {}", file.path);
    let content = html! {
        header.title {
            h1 { (title) }
            @if query.document_line.is_some() {
                small {
                    "From line " (excerpt.first_line()) ". "
                    @let other_mode_query = EditQuery {
                        document_line: query.document_line, shows_form: Some(!is_form), ..EditQuery::default()
                    };
                    a href=(other_mode_query.link(&file.path)) {
                        @if is_form { "Edit as text" } @else { "Edit as a form" }
                    }
                    " · " a href=(EditQuery::default().link(&file.path)) { "Edit the whole file" }
                }
            }
        }
        form #edit .half method="post" action=(query.link(&file.path)) {
            input type="hidden" name="base" value=(file.revision);
            .stack {
                @if is_form {
                    .form {
                        @for (field_index, field) in excerpt.fields().iter().enumerate() {
                            @let input_name = format!("v{field_index}");
                            label {
                                (field.name)
                                input name=(input_name) value=(form_fields.get(&input_name).unwrap_or(&field.value))
                                    spellcheck="false";
                            }
                        }
                    }
                } @else {
                    (text_editor(form_fields.get("text").map_or(excerpt.text, String::as_str), excerpt.first_line()))
                }
                // Pressing Enter in a form triggers its first button. This button comes first, so that Enter shows the
                // plan instead of applying the edit.
                p.without-script { button.b formnovalidate { "Update the plan" } }
                #difference {
                    @if *text != file.text { (section("Your changes", html! {}, diff_table(&file.text, text))) }
                }
            }
            (plan_section(commit, &file.path))
        }
    };
    Page::new(&title, "/edit", content)
}

/// A text box with line numbers. It is as high as its text and does not wrap, so the numbers stay beside their lines.
fn text_editor(text: &str, first_line: u32) -> Markup {
    let line_count = text.split('\n').count();
    // The extra row leaves room for a horizontal scroll bar.
    let row_count = (line_count + 1).max(MIN_EDITOR_ROWS);
    html! {
        .editor {
            pre.line-numbers aria-hidden="true" data-first=(first_line) {
                @for number in (first_line..).take(line_count) { (number) "\n" }
            }
            // A browser drops the first line break of a textarea, so add one.
            textarea name="text" rows=(row_count) wrap="off" spellcheck="false" autocapitalize="off"
                aria-label="File content" { "\n" (text) }
        }
    }
}

/// The page that reverts in git the commits that were rolled back.
pub fn revert_page(cached_status: &CachedStatus, draft: &CommitDraft<'_>) -> Page {
    let title = revert_label(cached_status.undoable_commits.as_ref());
    let content = html! {
        header.title { h1 { (title) } }
        form #edit .half method="post" action=(REVERT_PATH) {
            .stack {
                p {
                    "A rollback does not change git. Reverting adds a commit that restores the files of the deployed "
                    "revision, so that later commits do not bring the faulty change back."
                }
                p { code.cmd { "hafen revert" } }
                p.without-script { button.b formnovalidate { "Update the plan" } }
            }
            (plan_section(draft, ""))
        }
    };
    Page::new(&title, "/edit", content)
}

fn diff_table(old_text: &str, new_text: &str) -> Markup {
    let diff = TextDiff::from_lines(old_text, new_text);
    html! {
        table.diff {
            @for line in diff.grouped_ops(1).iter().flatten().flat_map(|diff_op| diff.iter_changes(diff_op)) {
                tr.out[line.tag() == ChangeTag::Delete].in[line.tag() == ChangeTag::Insert] {
                    td.no { (line.new_index().or(line.old_index()).unwrap_or(0) + 1) }
                    td.sign { (line.tag()) }
                    td { (line.value().trim_end_matches(['\r', '\n'])) }
                }
            }
        }
    }
}

/// Renders the predicted effects of a commit, and the button that applies it. Warnings about the manifests are shown
/// only for the file `edited_path`.
fn plan_section(draft: &CommitDraft<'_>, edited_path: &str) -> Markup {
    let CommitDraft { form_fields, check_result, session } = draft;
    let edit_outcome = check_result.and_then(|check_result| check_result.as_ref().ok());
    let empty_view = EditView::default();
    let EditView { check, approval, needs_signature, forge, .. } =
        edit_outcome.map_or(&empty_view, |edit_outcome| &edit_outcome.view);
    let plan_id = approval.as_ref();
    let has_plan_changed =
        plan_id.is_some() && form_fields.get("apply").is_some_and(|shown_plan_id| Some(shown_plan_id) != plan_id);
    // The daemon refuses an edit whose plan has changed. The page has its own message for that case, so hide the
    // refusal.
    let refusal_reason = if has_plan_changed { None } else { check.refusal.as_deref() };
    let offered_waiver =
        if has_plan_changed { None } else { edit_outcome.and_then(|edit_outcome| edit_outcome.waiver) };
    let findings = check.diagnostics.iter().filter(|finding| {
        if check.has_errors() { finding.severity == Severity::Error } else { finding.file == edited_path }
    });
    html! {
        section #plan .plan {
            h2.soft { "Plan" }
            div aria-live="polite" {
                @match check_result {
                    None => p.sum { "No changes yet" },
                    Some(Err(error)) => (error_box(error)),
                    Some(Ok(_)) => @if check.has_errors() { p.sum { "The manifests have errors" } },
                }
                @if has_plan_changed {
                    p.refused { "Nothing was applied, because the plan has changed. Review the new plan." }
                }
                @if let Some(reason) = refusal_reason {
                    p.refused { b { "Refused: " } (render_backticks_as_code(reason)) }
                }
                @if offered_waiver == Some(PushCheckWaiver::AllowRolledBackCommit) {
                    // The link opens a new tab, so that the edit is not lost.
                    p { a.b href=(REVERT_PATH) target="_blank" { "Revert the rolled-back commit first…" } }
                }
                @if let Some(plan_view) = &check.plan { (plan_summary(plan_view)) }
                @for finding in findings.take(MAX_LIST_ITEMS_SHOWN) {
                    p class=(if check.has_errors() { "refused" } else { "hint" }) {
                        (finding.file) ":" (finding.line) ":" (finding.column) ": "
                        b { (render_backticks_as_code(&finding.message)) }
                        @if let Some(help) = &finding.help { br; (render_backticks_as_code(help)) }
                    }
                }
            }
            @for waiver in PushCheckWaiver::ALL {
                @let is_selected = form_fields.contains_key(waiver.option_name());
                label hidden[!is_selected && offered_waiver != Some(waiver)] {
                    input type="checkbox" name=(waiver.option_name()) checked[is_selected];
                    (skip_check_checkbox_label(waiver))
                }
            }
            input type="hidden" name="back" value=[form_fields.get("back")];
            label { "Reason " input name="message" value=[form_fields.get("message")] required maxlength="200"; }
            p.row.apply {
                button #apply .b.main name="apply" value=[plan_id]
                    disabled[plan_id.is_none() || refusal_reason.is_some()] {
                    @if *needs_signature { "Propose" } @else { "Apply" }
                }
                span.hint {
                    @if *needs_signature { "creates a commit for you to sign" }
                    @else if let Some(forge) = forge { "pushes a commit to " (forge) }
                    @else { "creates a commit" }
                    "; author: " (session.author)
                }
            }
        }
    }
}

fn skip_check_checkbox_label(waiver: PushCheckWaiver) -> &'static str {
    match waiver {
        PushCheckWaiver::AllowRemovals => "Allow removing these services",
        PushCheckWaiver::AbandonUnmanagedServices => "Remove unmanaged services without stopping them",
        PushCheckWaiver::AllowRolledBackCommit => "Also apply the changes that were rolled back",
        PushCheckWaiver::OutsideWindow => "Apply outside the change window",
        PushCheckWaiver::AllowOutage => "Allow an outage until the lost node is back or confirmed off",
        PushCheckWaiver::AllowNoPrimary => "Allow leaving this service without a primary",
    }
}

/// The page for a commit that the console could not apply, for example because it must be signed. It offers the commit
/// as a patch or a branch.
pub fn proposed_commit_page(view: &EditView) -> Page {
    let title = "The change is proposed, but not applied yet";
    let patch = view.patch.as_deref().unwrap_or_default();
    let patch_file_name = format!("{:.8}.patch", view.revision);
    let explanation = html! {
        @if view.needs_signature { p { "This change needs a signed commit. The console cannot sign for you." } }
        @for warning in &view.warnings { p { (render_backticks_as_code(warning)) } }
    };
    let content = html! {
        (page_header_with_icon("held", title, explanation))
        .half {
            ol.steps aria-label="What to do" {
                li {
                    a.b.main download=(patch_file_name)
                        href={ "data:text/x-patch;base64," (base64::engine::general_purpose::STANDARD.encode(patch)) } {
                        "Download the patch"
                    }
                    p {
                        "Then run this command in your clone of the repository."
                        small {
                            code.cmd {
                                "git am --keep-cr " @if view.needs_signature { "-S " } (patch_file_name) " && git push"
                            }
                        }
                    }
                }
                @if let Some((branch, forge)) = view.branch.as_ref().zip(view.forge.as_ref()) {
                    li {
                        b { "Or use the branch" }
                        p { code { (branch) } " is on " (forge) ", ready for a merge request." }
                    }
                }
            }
            pre.words { (patch) }
        }
    };
    Page::new(title, "/edit", content)
}
