//! Finds the commit that last changed a line.
//!
//! Uses the installed git, because the blame of libgit2 cannot be cancelled: with a long history it could block a
//! thread of the daemon for minutes.

use super::error::SourceError;
use super::process::{self, GitCall};
use super::read::CommitInfo;
use super::repo::{Repo, is_object_id, parse_oid};
use hafen_model::Revision;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The most lines of one file that one `git blame` looks up. `hafen why` needs about a dozen lines for one resource.
const MAX_BLAMED_LINES: usize = 100;
/// The shortest prefix of a revision that is looked up; the same as git's default.
const MIN_COMMIT_PREFIX_DIGITS: usize = 7;

/// Environment variables that make git ignore the settings of the machine and the user. With a `blame.ignoreRevsFile`
/// setting, for example, git would blame other commits.
pub(super) const NO_USER_CONFIG_ENV: [(&str, &str); 3] =
    [("GIT_CONFIG_GLOBAL", "/dev/null"), ("GIT_CONFIG_NOSYSTEM", "1"), ("GIT_LITERAL_PATHSPECS", "1")];

impl Repo {
    /// The commits that last changed these lines (counted from 1) of a file, as of `revision`. The result lacks lines
    /// that do not exist in the file, and all lines after the first hundred.
    ///
    /// # Errors
    ///
    /// The file or the revision is not in this repository, or git took longer than `timeout` and was killed.
    pub fn blame(
        &self,
        revision: &Revision,
        path: &str,
        lines: &BTreeSet<u32>,
        timeout: Duration,
    ) -> Result<BTreeMap<u32, CommitInfo>, SourceError> {
        parse_oid(revision)?;
        let line_count = self.count_lines(revision, path)?;
        let range_args: Vec<String> = lines
            .iter()
            // Skip lines beyond the end of the file, because one of them would make `git blame` fail for all lines.
            .filter(|line| (1..=line_count).contains(*line))
            .take(MAX_BLAMED_LINES)
            .map(|line| format!("-L{line},{line}"))
            .collect();
        if range_args.is_empty() {
            return Ok(BTreeMap::new());
        }
        let mut args = vec!["blame", "--incremental"];
        args.extend(range_args.iter().map(String::as_str));
        args.extend([revision.as_str(), "--", path]);
        let git_dir = self.path();
        let git_call = GitCall {
            name: "blame",
            operation: "finding the author of a line",
            git_dir,
            args: &args,
            env: &NO_USER_CONFIG_ENV,
            timeout,
        };
        let stdout = process::run(&git_call)?;
        let mut commits_by_line = BTreeMap::new();
        let mut commits: BTreeMap<Revision, CommitInfo> = BTreeMap::new();
        for (commit, first_line, count) in String::from_utf8_lossy(&stdout).lines().filter_map(parse_blame_entry) {
            let commit_info = match commits.get(&commit) {
                Some(commit_info) => commit_info.clone(),
                None => self.commit_info(&commit)?,
            };
            commits.insert(commit, commit_info.clone());
            let last_line = first_line.saturating_add(count).saturating_sub(1);
            commits_by_line
                .extend(lines.range(first_line..=last_line.max(first_line)).map(|line| (*line, commit_info.clone())));
        }
        Ok(commits_by_line)
    }

    /// The commit whose id begins with these digits (at least seven). None if there is no such commit, or more than
    /// one.
    pub fn find_commit_by_id_prefix(&self, id_prefix: &str) -> Result<Option<CommitInfo>, SourceError> {
        if id_prefix.len() < MIN_COMMIT_PREFIX_DIGITS
            || id_prefix.len() > 40
            || !id_prefix.bytes().all(|byte| byte.is_ascii_hexdigit())
        {
            return Ok(None);
        }
        let git = self.open_libgit2()?;
        match git.find_commit_by_prefix(id_prefix) {
            Ok(commit) => self.commit_info(&Revision::new(commit.id().to_string())).map(Some),
            Err(error) if matches!(error.code(), git2::ErrorCode::NotFound | git2::ErrorCode::Ambiguous) => Ok(None),
            Err(error) => Err(self.git_error("looking up a commit", error)),
        }
    }

    fn count_lines(&self, revision: &Revision, path: &str) -> Result<u32, SourceError> {
        let to_source_error = |error| self.git_error("reading a file of a revision", error);
        let git = self.open_libgit2()?;
        let tree = self.find_commit(&git, revision)?.tree().map_err(to_source_error)?;
        let entry = tree.get_path(path.as_ref()).map_err(to_source_error)?;
        let blob = git.find_blob(entry.id()).map_err(to_source_error)?;
        let text = blob.content();
        let newline_count = text.iter().filter(|byte| **byte == b'\n').count();
        let unterminated_line_count = usize::from(!text.is_empty() && !text.ends_with(b"\n"));
        Ok(u32::try_from(newline_count + unterminated_line_count).unwrap_or(u32::MAX))
    }
}

/// Parses a line `COMMIT ORIGINAL-LINE FINAL-LINE COUNT` of `git blame --incremental`. Returns the commit, the final
/// line and the count, or None for any other line.
fn parse_blame_entry(line: &str) -> Option<(Revision, u32, u32)> {
    let mut fields = line.split(' ');
    let commit = fields.next().filter(|field| is_object_id(field))?;
    let first_line = fields.nth(1)?.parse().ok()?;
    Some((Revision::new(commit), first_line, fields.next()?.parse().ok()?))
}
