//! `hafen fmt`: writes manifests in their canonical form and keeps their comments.
//!
//! The command rewrites the manifests below a path. With `--check` it only prints the names of the files that would
//! change. Exit codes: 0 done; 1 with `--check`, if a file is not in canonical form; 2 if a file cannot be read or
//! written, or has a syntax error and was left unchanged.
//!
//! Invariant: at any moment a file has either its old or its new content, never a part of it. The new content is
//! written to a file beside it, which is then renamed.

use crate::error::{CliError, Exit};
use crate::input::manifest_dir;
use crate::print::{diagnostics, term};
use crate::{OutputFormat, OutputFormatArgs};
use hafen_api::types::{FormattedFile, FormattedResult, FormattedView};
use hafen_fs::{AtomicFileReplacement, FileMode};
use hafen_manifest::{self as manifest, FormatFileError, SourceFile};

use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The maximum size of standard input. The same limit applies to a manifest file.
const MAX_STDIN_BYTES: u64 = hafen_model::git::files::MAX_FILE_BYTES;

/// Format manifests
#[derive(Debug, clap::Args)]
#[command(
    long_about = "Format manifests. Only whitespace is changed: two spaces per level, lists indented below their key, \
        one space after `:` and `-`, no trailing spaces, no consecutive empty lines, no empty lines next to `---`, and \
        `---` only between documents. Comments, key order, quotes, the contents of {} and [], and long lines are \
        kept.\n\n\
        A file is written only if its meaning stays the same. Files with syntax errors are skipped. A symbolic link \
        given as the path is followed; links inside a directory are skipped, as in `validate`.",
    after_help = "Examples:
  hafen fmt
  hafen fmt manifests/ --check
  hafen fmt - < web.yaml"
)]
pub struct FmtArgs {
    /// A directory of manifests, or one file; `-` reads standard input and writes standard output
    #[arg(default_value = ".")]
    path: PathBuf,
    /// Write nothing: print the names of files that need formatting, and exit 1 if there are any
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub fn run(args: &FmtArgs) -> Result<Exit, CliError> {
    if args.path == Path::new("-") {
        return format_stdin(args.check);
    }
    let sources = manifest_dir::read_without_overlay_bases(&args.path).map_err(CliError::result_unknown)?;
    let results: Vec<FormattedFile> = sources.iter().map(|file| format_file(args, file)).collect();
    match args.format.output {
        OutputFormat::Text => print_results(&results)?,
        OutputFormat::Json => term::print_json(&FormattedView {
            api_version: Default::default(),
            kind: Default::default(),
            files: results.clone(),
        })?,
    }
    if count_files_with_result(&results, FormattedResult::LeftAlone) > 0 {
        return Ok(Exit::ResultUnknown);
    }
    Ok(Exit::from_yes_or_no(count_files_with_result(&results, FormattedResult::WouldChange) == 0))
}

fn count_files_with_result(files: &[FormattedFile], result: FormattedResult) -> usize {
    files.iter().filter(|file| file.result == result).count()
}

fn format_stdin(is_check_only: bool) -> Result<Exit, CliError> {
    let mut bytes = Vec::new();
    io::stdin().take(MAX_STDIN_BYTES + 1).read_to_end(&mut bytes)?;
    let file = SourceFile { path: "-".to_owned(), bytes };
    match manifest::format_file(&file) {
        Ok(text) if is_check_only => Ok(Exit::from_yes_or_no(text.as_bytes() == file.bytes)),
        Ok(text) => {
            io::stdout().write_all(text.as_bytes())?;
            Ok(Exit::Ok)
        }
        Err(FormatFileError::InvalidFile(findings)) => {
            findings.iter().for_each(diagnostics::print_without_source_line);
            Err(CliError::result_unknown("standard input is not a valid manifest"))
        }
        Err(FormatFileError::WouldChangeContent) => {
            Err(CliError::result_unknown(format!("standard input {WOULD_CHANGE_MEANING_MESSAGE}")))
        }
    }
}

const WOULD_CHANGE_MEANING_MESSAGE: &str = "cannot be formatted without changing its meaning";

/// Formats one file in place, or with `--check` only finds out whether it would change.
fn format_file(args: &FmtArgs, file: &SourceFile) -> FormattedFile {
    let name = manifest_dir::relative_to_cwd(&args.path, &file.path);
    let path = if args.path.is_dir() { args.path.join(&file.path) } else { args.path.clone() };
    let file_with_cwd_path = SourceFile { path: name.clone(), bytes: file.bytes.clone() };
    let mut report =
        FormattedFile { file: name, result: FormattedResult::LeftAlone, reason: None, diagnostics: Vec::new() };
    match manifest::format_file(&file_with_cwd_path) {
        Ok(text) if text.as_bytes() == file.bytes => report.result = FormattedResult::Unchanged,
        Ok(_) if args.check => report.result = FormattedResult::WouldChange,
        Ok(text) => match replace_atomically(&path, &file.bytes, text.as_bytes()) {
            Ok(()) => report.result = FormattedResult::Changed,
            Err(error) => report.reason = Some(error.to_string()),
        },
        Err(FormatFileError::InvalidFile(findings)) => report.diagnostics = findings,
        Err(FormatFileError::WouldChangeContent) => report.reason = Some(WOULD_CHANGE_MEANING_MESSAGE.to_owned()),
    }
    report
}

/// Replaces the content of a file and keeps its mode and owner.
fn replace_atomically(path: &Path, old_content: &[u8], new_content: &[u8]) -> io::Result<()> {
    let path = fs::canonicalize(path)?;
    let metadata = fs::metadata(&path)?;
    let replacement = AtomicFileReplacement::create(&path, FileMode::PRIVATE)?;
    let mut file = replacement.file();
    file.write_all(new_content)?;
    let new_metadata = file.metadata()?;
    if (new_metadata.uid(), new_metadata.gid()) != (metadata.uid(), metadata.gid()) {
        std::os::unix::fs::fchown(file, Some(metadata.uid()), Some(metadata.gid()))?;
    }
    // `chown` can clear the setuid and setgid bits, so set the permissions after the owner.
    file.set_permissions(metadata.permissions())?;
    if fs::read(&path)? != old_content {
        return Err(io::Error::other("the file changed while it was being formatted"));
    }
    replacement.commit()
}

/// Prints the names of changed files on stdout, and errors and a summary on stderr.
fn print_results(files: &[FormattedFile]) -> Result<(), CliError> {
    let mut changed_file_names = String::new();
    for file in files {
        if matches!(file.result, FormattedResult::Changed | FormattedResult::WouldChange) {
            changed_file_names += &format!("{}\n", file.file);
        }
    }
    term::print(&changed_file_names)?;
    for file in files.iter().filter(|file| file.result == FormattedResult::LeftAlone) {
        diagnostics::print_errors(&file.diagnostics);
        if let Some(reason) = &file.reason {
            term::print_stderr(&format!("{}: {}: {reason}", term::style_error("error"), file.file));
        }
    }
    term::print_stderr(&format_summary(files));
    Ok(())
}

fn format_summary(files: &[FormattedFile]) -> String {
    let result_labels = [
        (FormattedResult::Changed, "formatted"),
        (FormattedResult::WouldChange, "would be formatted"),
        (FormattedResult::Unchanged, "already formatted"),
        (FormattedResult::LeftAlone, "skipped"),
    ];
    let mut parts = Vec::new();
    for (result, label) in result_labels {
        let count = count_files_with_result(files, result);
        if count > 0 {
            parts.push(format!("{} {label}", term::pluralize(count, "file", "files")));
        }
    }
    if parts.is_empty() { "no manifests found".to_owned() } else { parts.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};

    fn args(path: &Path, check: bool) -> FmtArgs {
        FmtArgs { path: path.into(), check, format: OutputFormatArgs { output: OutputFormat::Text } }
    }

    #[test]
    fn files_are_replaced_as_a_whole_with_their_mode_and_links_are_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (real_file, link) = (dir.path().join("real.yaml"), dir.path().join("link.yaml"));
        fs::write(&real_file, "a:\n    b: 1   \n").unwrap();
        fs::set_permissions(&real_file, fs::Permissions::from_mode(0o640)).unwrap();
        symlink("real.yaml", &link).unwrap();
        assert_eq!(run(&args(&link, true)).unwrap(), Exit::NegativeResult);
        assert_eq!(fs::read(&real_file).unwrap(), b"a:\n    b: 1   \n", "--check writes nothing");
        assert_eq!(run(&args(&link, false)).unwrap(), Exit::Ok);
        assert_eq!(fs::read(&real_file).unwrap(), b"a:\n  b: 1\n");
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(fs::metadata(&real_file).unwrap().permissions().mode() & 0o7777, 0o640);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "nothing is left beside it");
        assert_eq!(run(&args(dir.path(), true)).unwrap(), Exit::Ok);
    }

    #[test]
    fn a_file_with_errors_is_left_alone_and_the_others_are_formatted() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("bad.yaml"), "a: [\n").unwrap();
        fs::write(dir.path().join("good.yaml"), "a:   1\n").unwrap();
        assert_eq!(run(&args(dir.path(), false)).unwrap(), Exit::ResultUnknown);
        assert_eq!(fs::read(dir.path().join("bad.yaml")).unwrap(), b"a: [\n");
        assert_eq!(fs::read(dir.path().join("good.yaml")).unwrap(), b"a: 1\n");
        assert!(run(&args(&dir.path().join("none"), false)).is_err());
    }

    #[test]
    fn a_concurrently_changed_file_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.yaml");
        fs::write(&path, "new").unwrap();
        assert!(replace_atomically(&path, b"old", b"formatted").is_err());
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing is left beside it");
    }
}
