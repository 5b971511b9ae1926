//! Prints the differences between two trees of manifests for people. `diff` and `plan` use it.
//!
//! Pure. Every line names the file and line that it is about. For something that was removed this is the old place.

use super::term;
use hafen_api::types::{Change, ChangeKind, FieldChange, FileChange};

/// How much detail to print.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Only the name of an added or removed object, without its fields.
    Concise,
    /// All fields, and for a change both the old and the new place.
    All,
}

/// Counts the changes: `2 added, 1 changed`.
pub fn summary(changes: &[Change]) -> String {
    let count = |kind| changes.iter().filter(|change| change.change == kind).count();
    let kinds = [(ChangeKind::Added, "added"), (ChangeKind::Changed, "changed"), (ChangeKind::Removed, "removed")];
    let words = kinds.map(|(kind, word)| (count(kind), word));
    let told: Vec<String> = words.iter().filter(|(n, _)| *n > 0).map(|(n, word)| format!("{n} {word}")).collect();
    told.join(", ")
}

/// A table with one line per changed document and one per changed field.
pub fn text(changes: &[Change], detail: Detail) -> String {
    let mut rows = Vec::new();
    for change in changes {
        let place = place(change.change, change.at.as_deref(), change.was_at.as_deref(), detail);
        rows.push(vec![format!("{} {}", sign(change.change), change.object), term::faint(&place)]);
        let told = change.fields.iter().filter(|_| change.change == ChangeKind::Changed || detail == Detail::All);
        rows.extend(told.map(|field| {
            let place = super::changes::place(field.change, field.at.as_deref(), field.was_at.as_deref(), detail);
            vec![format!("    {} {}", sign(field.change), words(field)), term::faint(&place)]
        }));
    }
    term::table(&rows)
}

/// How many changed lines of a file are shown without `--verbose`.
const SHOWN_LINES: usize = 20;

/// The changes of rendered files, each with its nodes and lines.
pub fn files(changes: &[FileChange], detail: Detail) -> String {
    let mut text = String::new();
    for file in changes {
        text += &format!(
            "  {} {}  on {}  {}\n",
            sign(file.change),
            file.path,
            file.nodes.join(", "),
            term::faint(&file.of)
        );
        text.extend(file_lines(file, detail).map(|line| format!("      {line}\n")));
    }
    text
}

/// The same in Markdown. Each line begins with a sign, so none can end its block.
pub fn files_markdown(changes: &[FileChange]) -> String {
    let mut text = String::new();
    for file in changes {
        text += &format!("\n{} {} on {}\n", code(&file.path), kind_word(file.change), code(&file.nodes.join(", ")));
        if !file.lines.is_empty() {
            text += &format!("```diff\n{}\n```\n", file_lines(file, Detail::Concise).collect::<Vec<_>>().join("\n"));
        }
    }
    text
}

fn file_lines(file: &FileChange, detail: Detail) -> impl Iterator<Item = String> {
    let shown = if detail == Detail::All { usize::MAX } else { SHOWN_LINES };
    let more = file.lines.len().saturating_sub(shown);
    let lines =
        file.lines.iter().take(shown).map(|line| line.replace(|c: char| c.is_control() && c != '\t', "\u{FFFD}"));
    lines.chain((more > 0).then(|| format!("and {more} more: `hafen plan --verbose`")))
}

fn sign(change: ChangeKind) -> String {
    match change {
        ChangeKind::Added => term::good("+"),
        ChangeKind::Changed => term::warn("~"),
        ChangeKind::Removed => term::bad("-"),
    }
}

/// One changed field: `params.ip: 192.0.2.1 -> 192.0.2.2`.
pub fn words(field: &FieldChange) -> String {
    let path = &field.path;
    match (&field.from, &field.to) {
        (Some(from), Some(to)) if from == to => format!("{path}: {from}, and differs"),
        (Some(from), Some(to)) => format!("{path}: {} -> {}", quoted(from), quoted(to)),
        (None, Some(value)) | (Some(value), None) => format!("{path}: {}", quoted(value)),
        (None, None) => path.clone(),
    }
}

/// Makes a value fit into one line: escapes it if it is empty or has line breaks, and cuts it if it is long.
fn quoted(text: &str) -> String {
    const LONGEST: usize = 200;
    if text.is_empty() || text.contains(['\n', '\t']) || text.trim() != text {
        return format!("{:?}", text.chars().take(LONGEST).collect::<String>());
    }
    match text.char_indices().nth(LONGEST) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

fn place(change: ChangeKind, at: Option<&str>, was_at: Option<&str>, detail: Detail) -> String {
    match (at, was_at) {
        (Some(at), Some(was)) if detail == Detail::All && at != was => format!("{at} (was {was})"),
        (Some(at), _) => at.to_owned(),
        (None, Some(was)) if change == ChangeKind::Removed => format!("was {was}"),
        (None, _) => was_at.unwrap_or_default().to_owned(),
    }
}

/// A Markdown table, for a comment on a merge request.
pub fn markdown(changes: &[Change]) -> String {
    let mut text = String::from("| | object | field | from | to | at |\n|---|---|---|---|---|---|\n");
    for change in changes {
        let at = change.at.as_deref().or(change.was_at.as_deref()).unwrap_or_default();
        let kind = kind_word(change.change);
        if change.change != ChangeKind::Changed {
            text += &format!("| {kind} | {} | | | | {} |\n", code(&change.object), code(at));
            continue;
        }
        for field in &change.fields {
            let at = field.at.as_deref().or(field.was_at.as_deref()).unwrap_or_default();
            let side = |text: &Option<String>| text.as_deref().map(code).unwrap_or_default();
            let (from, to) = (side(&field.from), side(&field.to));
            text += &format!(
                "| {kind} | {} | {} | {from} | {to} | {} |\n",
                code(&change.object),
                code(&field.path),
                code(at)
            );
        }
    }
    text
}

fn kind_word(change: ChangeKind) -> &'static str {
    match change {
        ChangeKind::Added => "added",
        ChangeKind::Changed => "changed",
        ChangeKind::Removed => "removed",
    }
}

/// Formats a text as Markdown code within a table cell. Nothing in the text can end the code or the cell.
pub fn code(text: &str) -> String {
    let text = quoted(text).replace('|', "\\|").replace(['\n', '\r'], " ");
    // A run of backticks ends at a run of the same length (CommonMark 6.1).
    match text.contains('`') {
        true => format!("`` {text} ``").replace("```", "` ` `"),
        false if text.is_empty() => String::new(),
        false => format!("`{text}`"),
    }
}
