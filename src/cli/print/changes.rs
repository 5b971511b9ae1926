//! Prints the differences between two trees of manifests for people. `diff` and `plan` use it.
//!
//! The functions do no I/O. Every printed change shows its file and line. For a removal, that is the position in the
//! old manifests.

use super::term;
use hafen_api::report::planned::file_changes::changed_lines;
use hafen_api::types::{Change, ChangeKind, FieldChange, FileChange};

/// How much detail to print.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Only the name of an added or removed object, without its fields.
    Concise,
    /// All fields, and for a change both the old and the new file position.
    All,
}

/// Counts the changes: `2 added, 1 changed`.
pub fn format_summary(changes: &[Change]) -> String {
    let mut parts = Vec::new();
    for kind in [ChangeKind::Added, ChangeKind::Changed, ChangeKind::Removed] {
        let count = changes.iter().filter(|change| change.change == kind).count();
        if count > 0 {
            parts.push(format!("{count} {}", change_kind_label(kind)));
        }
    }
    parts.join(", ")
}

/// A table with one line per changed document and one per changed field.
pub fn format_text(changes: &[Change], detail: Detail) -> String {
    let mut rows = Vec::new();
    // The changed lines of a text, by the number of the row that they follow. They would make the table too wide.
    let mut line_diffs = Vec::new();
    for change in changes {
        let location = format_source_position(change.change, change.at.as_deref(), change.was_at.as_deref(), detail);
        rows.push(vec![format!("{} {}", diff_marker(change.change), change.object), term::dim(&location)]);
        if change.change != ChangeKind::Changed && detail == Detail::Concise {
            continue;
        }
        for field in &change.fields {
            let location = format_source_position(field.change, field.at.as_deref(), field.was_at.as_deref(), detail);
            rows.push(vec![
                format!("    {} {}", diff_marker(field.change), describe_field_change(field)),
                term::dim(&location),
            ]);
            line_diffs.push((rows.len(), shown_diff_lines(&changed_lines_of_text(field), detail)));
        }
    }
    let table = term::format_table(&rows);
    let mut line_diffs = line_diffs.into_iter().peekable();
    let mut text = String::new();
    for (row_number, row) in (1..).zip(table.split_inclusive('\n')) {
        text += row;
        for line in line_diffs.next_if(|(number, _)| *number == row_number).into_iter().flat_map(|(_, lines)| lines) {
            text += &format!("        {line}\n");
        }
    }
    text
}

/// The changed lines of a field whose value has several lines. Empty for any other field.
fn changed_lines_of_text(field: &FieldChange) -> Vec<String> {
    match (&field.from, &field.to) {
        (Some(from), Some(to)) if from.contains('\n') && to.contains('\n') => changed_lines(from, to),
        _ => Vec::new(),
    }
}

/// How many changed lines of a rendered file are shown without `--verbose`.
const MAX_SHOWN_DIFF_LINES: usize = 20;

/// The changes of rendered files, each with its nodes and lines.
pub fn format_files(changes: &[FileChange], detail: Detail) -> String {
    let mut text = String::new();
    for file in changes {
        text += &format!(
            "  {} {}  on {}  {}\n",
            diff_marker(file.change),
            file.path,
            file.nodes.join(", "),
            term::dim(&file.of)
        );
        for line in shown_diff_lines(&file.lines, detail) {
            text += &format!("      {line}\n");
        }
    }
    text
}

/// Like [`format_files`], in Markdown. File content cannot close the code fence, because each diff line begins with a
/// sign such as `+` or `-`.
pub fn format_files_markdown(changes: &[FileChange]) -> String {
    let mut text = String::new();
    for file in changes {
        text += &format!(
            "\n{} {} on {}\n",
            markdown_code(&file.path),
            change_kind_label(file.change),
            markdown_code(&file.nodes.join(", "))
        );
        if !file.lines.is_empty() {
            text += &format!("```diff\n{}\n```\n", shown_diff_lines(&file.lines, Detail::Concise).join("\n"));
        }
    }
    text
}

/// The changed lines of a file that are shown, with control characters replaced.
fn shown_diff_lines(all_lines: &[String], detail: Detail) -> Vec<String> {
    let max_lines = if detail == Detail::All { usize::MAX } else { MAX_SHOWN_DIFF_LINES };
    let mut lines = Vec::new();
    for line in all_lines.iter().take(max_lines) {
        lines.push(line.replace(|c: char| c.is_control() && c != '\t', "\u{FFFD}"));
    }
    let omitted_count = all_lines.len() - lines.len();
    if omitted_count > 0 {
        lines.push(format!("and {omitted_count} more; `hafen plan --verbose` shows all lines"));
    }
    lines
}

fn diff_marker(change: ChangeKind) -> String {
    match change {
        ChangeKind::Added => term::style_success("+"),
        ChangeKind::Changed | ChangeKind::Other => term::style_warning("~"),
        ChangeKind::Removed => term::style_error("-"),
    }
}

/// One changed field: `params.ip: 192.0.2.1 -> 192.0.2.2`.
pub fn describe_field_change(field: &FieldChange) -> String {
    let path = &field.path;
    match (&field.from, &field.to) {
        (Some(from), Some(to)) if from == to => format!("{path}: {from}, value changed"),
        // The value of this field is only a digest.
        (Some(_), Some(_)) if path.starts_with("files") && path.ends_with(".content") => {
            format!("{}: its template has changed", path.trim_end_matches(".content"))
        }
        (Some(from), Some(to)) if from.contains('\n') && to.contains('\n') => {
            let equal_line_count = from.lines().zip(to.lines()).take_while(|(old, new)| old == new).count();
            let line_of = |text: &str| to_single_line(text.lines().nth(equal_line_count).unwrap_or_default().trim());
            format!("{path}, first change in line {}: {} -> {}", equal_line_count + 1, line_of(from), line_of(to))
        }
        (Some(from), Some(to)) => format!("{path}: {} -> {}", to_single_line(from), to_single_line(to)),
        (None, Some(value)) | (Some(value), None) => format!("{path}: {}", to_single_line(value)),
        (None, None) => path.clone(),
    }
}

/// Makes a value fit into one line: escapes it if it is empty or has line breaks, and cuts it if it is long.
fn to_single_line(text: &str) -> String {
    const MAX_CHARS: usize = 200;
    if text.is_empty() || text.contains(['\n', '\t']) || text.trim() != text {
        return format!("{:?}", text.chars().take(MAX_CHARS).collect::<String>());
    }
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

fn format_source_position(
    change: ChangeKind,
    new_location: Option<&str>,
    old_location: Option<&str>,
    detail: Detail,
) -> String {
    match (new_location, old_location) {
        (Some(new_location), Some(old_location)) if detail == Detail::All && new_location != old_location => {
            format!("{new_location} (was {old_location})")
        }
        (Some(new_location), _) => new_location.to_owned(),
        (None, Some(old_location)) if change == ChangeKind::Removed => format!("was {old_location}"),
        (None, _) => old_location.unwrap_or_default().to_owned(),
    }
}

/// A Markdown table, for a comment on a merge request.
pub fn format_markdown(changes: &[Change]) -> String {
    let mut text = String::from("| | object | field | from | to | at |\n|---|---|---|---|---|---|\n");
    for change in changes {
        let location = change.at.as_deref().or(change.was_at.as_deref()).unwrap_or_default();
        let kind = change_kind_label(change.change);
        if change.change != ChangeKind::Changed {
            text += &format!("| {kind} | {} | | | | {} |\n", markdown_code(&change.object), markdown_code(location));
            continue;
        }
        for field in &change.fields {
            let location = field.at.as_deref().or(field.was_at.as_deref()).unwrap_or_default();
            let from = field.from.as_deref().map(markdown_code).unwrap_or_default();
            let to = field.to.as_deref().map(markdown_code).unwrap_or_default();
            text += &format!(
                "| {kind} | {} | {} | {from} | {to} | {} |\n",
                markdown_code(&change.object),
                markdown_code(&field.path),
                markdown_code(location)
            );
        }
    }
    text
}

fn change_kind_label(change: ChangeKind) -> &'static str {
    match change {
        ChangeKind::Added => "added",
        ChangeKind::Changed | ChangeKind::Other => "changed",
        ChangeKind::Removed => "removed",
    }
}

/// Formats a string as inline Markdown code for a table cell. It is escaped so that it cannot close the code span or
/// the cell.
pub fn markdown_code(text: &str) -> String {
    let text = to_single_line(text).replace('|', "\\|").replace(['\n', '\r'], " ");
    if text.is_empty() {
        return String::new();
    }
    if text.contains('`') {
        // A code span ends at a run of as many backticks as opened it (CommonMark 6.1), so use two around a single
        // backtick.
        return format!("`` {text} ``").replace("```", "` ` `");
    }
    format!("`{text}`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_text_is_followed_by_its_changed_lines() {
        let field = |path: &str, from: &str, to: &str| FieldChange {
            change: ChangeKind::Changed,
            path: path.into(),
            from: Some(from.into()),
            to: Some(to.into()),
            at: None,
            was_at: None,
        };
        let fields = vec![field("text", "a\nb\nc\n", "A\nb\nc\nd\n"), field("priority", "1", "2")];
        let change = Change { change: ChangeKind::Changed, object: "Files/a".into(), at: None, was_at: None, fields };
        let text = format_text(&[change], Detail::Concise);
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        assert_eq!(lines[2..5], ["- a", "+ A", "+ d"], "{text}");
        assert!(lines[5].contains("priority: 1 -> 2"), "{text}");
    }
}
