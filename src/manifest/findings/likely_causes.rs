//! Names two causes of errors that the errors themselves do not show: a file that belongs to another program, and a
//! no-break space that looks like the space after a key.

use super::{Code, FindingReport};
use crate::SourceFile;
use crate::yaml::tree::SourceSpan;
use hafen_model::Kind;
use hafen_model::git::files::{IGNORE_FILE, is_manifest};

const NO_BREAK_SPACES: [char; 2] = ['\u{A0}', '\u{202F}'];

/// Call it after the documents were read.
pub(crate) fn report_likely_causes(files: &[&SourceFile], report: &mut FindingReport) {
    let paths_with_errors = report.paths_with_errors();
    for (index, file) in files.iter().enumerate().filter(|(_, file)| paths_with_errors.contains(&file.path)) {
        if !is_manifest(file.path.as_bytes()) {
            continue;
        }
        let Some(text) = file.text() else { continue };
        if files.len() > 1 && !crate::sops::is_sops_file(file) && !may_be_manifest(&text) {
            let name = file.path.rsplit('/').next().unwrap_or_default();
            let help = format!(
                "if this file is not for hafen, add the line `{name}` to `{IGNORE_FILE}`, which works like `.gitignore`"
            );
            report.prepend_help(&file.path, &help);
        } else if let Some(span) = first_no_break_space_after_key(&text) {
            let help = "replace it with an ordinary space".to_owned();
            report.add(Code::ConfusableCharacter, index, span, "there is a no-break space after this key", Some(help));
        }
    }
}

fn may_be_manifest(text: &str) -> bool {
    let mut kinds = text.lines().filter_map(|line| line.strip_prefix("kind:"));
    text.contains("hafen/v") || kinds.any(|kind| Kind::from_name(kind.trim()).is_some())
}

fn first_no_break_space_after_key(text: &str) -> Option<SourceSpan> {
    for (line, line_text) in (1..).zip(text.lines()) {
        let content = line_text.split('#').next().unwrap_or_default();
        for (offset, space) in content.match_indices(NO_BREAK_SPACES) {
            let (before, after) = (&content[..offset], &content[offset + space.len()..]);
            if before.ends_with(':') || after.starts_with(':') {
                let column = before.chars().count() as u32 + 1;
                return Some(SourceSpan {
                    line,
                    column,
                    end_line: line,
                    end_column: column + 1,
                    ..SourceSpan::default()
                });
            }
        }
    }
    None
}
