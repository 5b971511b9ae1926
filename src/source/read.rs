//! Reads a revision: its manifests, its author, and the files that it changed.
//!
//! [`hafen_model::git::files`] says which files are manifests. A file is ignored if its name, or the name of a
//! directory between it and the configured directory, starts with a dot: `.github/` and `.gitlab-ci.yml` belong to
//! other programs.

use super::IgnoreRules;
use super::error::{FileProblem, FileProblemKind, SourceError};
use super::repo::Repo;
use git2::{ObjectType, Repository, Tree};
use hafen_model::Revision;
use hafen_model::git::files::{
    self, FileKind, FileSkipReason, IGNORE_FILE, MAX_DEPTH, MAX_FILE_BYTES, MAX_FILES, MAX_SNIFFED_FILES,
    MAX_TOTAL_BYTES, MAX_TREE_ENTRIES, SNIFF_BYTES, SkippedFile,
};
use std::collections::BTreeSet;

/// The first bytes of a Git LFS pointer (git-lfs, docs/spec.md).
pub(crate) const LFS_POINTER: &[u8] = b"version https://git-lfs.github.com/spec/";
/// `st_mode` of a symbolic link in a tree.
const SYMLINK_MODE: i32 = 0o120_000;
/// How many problems of one revision are reported.
const MAX_REPORTED_FILE_PROBLEMS: usize = 20;
/// The maximum number of commits that [`Repo::log`] returns.
const MAX_LOG_COMMITS: usize = 1000;
/// The maximum length of a commit's subject in characters; the rest is cut off.
const MAX_SUBJECT_CHARS: usize = 200;

/// The path and the content of each manifest, and the files that look like manifests but are not read.
type ManifestsAndSkippedFiles = (Vec<(String, Vec<u8>)>, Vec<SkippedFile>);

/// Limits for reading a tree into memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ManifestReadLimits {
    /// The maximum number of manifest files.
    pub files: usize,
    /// The maximum number of entries in all visited directories, whether they are manifests or not.
    pub entries: usize,
    pub file_bytes: u64,
    pub total_bytes: u64,
}

impl Default for ManifestReadLimits {
    /// Returns the limits that `hafen validate` also uses.
    fn default() -> Self {
        Self { files: MAX_FILES, entries: MAX_TREE_ENTRIES, file_bytes: MAX_FILE_BYTES, total_bytes: MAX_TOTAL_BYTES }
    }
}

/// The details of a commit that are shown to people.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitInfo {
    pub revision: Revision,
    /// The commit's author, as `Name <address>`.
    pub author: String,
    /// The first line of the message, cut to 200 characters, without control characters.
    pub subject: String,
    /// The time of the commit in seconds since 1970, by the committer's clock.
    pub unix_seconds: i64,
}

pub(crate) type FileContentResult = Result<Option<Vec<u8>>, SourceError>;

impl Repo {
    /// The manifests below `subdir` (empty for all), sorted by path. Paths are relative to the root of the repository.
    ///
    /// Fails if `subdir` contains a submodule, or a symbolic link or LFS pointer in place of a manifest. The error
    /// names every such path, up to 20.
    pub fn read_files(
        &self,
        revision: &Revision,
        subdir: &str,
        limits: ManifestReadLimits,
    ) -> Result<Vec<(String, Vec<u8>)>, SourceError> {
        self.read_manifests(revision, subdir, limits).map(|(files, _)| files)
    }

    /// Like [`Repo::read_files`], but also returns the skipped files: those that look like manifests but have a wrong
    /// name.
    pub fn read_manifests(
        &self,
        revision: &Revision,
        subdir: &str,
        limits: ManifestReadLimits,
    ) -> Result<ManifestsAndSkippedFiles, SourceError> {
        let to_source_error = |error| self.git_error("reading a revision's files", error);
        let git = self.open_libgit2()?;
        let root_tree = self.find_commit(&git, revision)?.tree().map_err(to_source_error)?;
        let mut reader = ManifestTreeReader {
            repo: self,
            git: &git,
            revision,
            root_tree: &root_tree,
            limits,
            files: Vec::new(),
            skipped_files: Vec::new(),
            sniffed_file_count: 0,
            problems: Vec::new(),
            entry_count: 0,
            total_bytes: 0,
        };
        let subdir: Vec<&str> = subdir.split('/').filter(|part| !part.is_empty() && *part != ".").collect();
        let mut tree = root_tree.clone();
        let mut rules = IgnoreRules::default();
        for part in &subdir {
            reader.read_ignore_file(&tree, &mut rules)?;
            rules = rules.for_subdirectory(part);
            let entry = tree.get_name(part).filter(|entry| entry.kind() == Some(ObjectType::Tree));
            let id = entry.map(|entry| entry.id()).ok_or_else(|| SourceError::NoSuchDirectory {
                revision: revision.clone(),
                directory: subdir.join("/"),
            })?;
            tree = git.find_tree(id).map_err(to_source_error)?;
        }
        let prefix: String = subdir.iter().map(|part| format!("{part}/")).collect();
        reader.read_directory(&tree, &prefix, 0, rules)?;
        reader.finish()
    }

    /// A function that reads one file of a revision, of at most `limit` bytes. It returns None if there is no plain
    /// file at the path.
    pub fn file_reader(
        &self,
        revision: &Revision,
        limit: u64,
    ) -> Result<impl Fn(&str) -> FileContentResult, SourceError> {
        let to_source_error = |error| self.git_error("reading a revision's files", error);
        let git = self.open_libgit2()?;
        let root_tree = self.find_commit(&git, revision)?.tree_id();
        Ok(move |path: &str| {
            let entry = git.find_tree(root_tree).map_err(to_source_error)?.get_path(path.as_ref()).ok();
            let Some(id) = entry.filter(is_regular_file).map(|entry| entry.id()) else { return Ok(None) };
            let unusable_file_error = |kind| SourceError::Unusable {
                revision: revision.clone(),
                problems: vec![FileProblem { path: path.to_owned(), kind }],
            };
            let bytes = git.odb().and_then(|odb| odb.read_header(id)).map_err(to_source_error)?.0 as u64;
            if bytes > limit {
                return Err(unusable_file_error(FileProblemKind::TooLarge { bytes, limit }));
            }
            let content = git.find_blob(id).map_err(to_source_error)?.content().to_vec();
            if content.starts_with(LFS_POINTER) {
                Err(unusable_file_error(FileProblemKind::LfsPointer))
            } else {
                Ok(Some(content))
            }
        })
    }

    /// The author, subject and time of a commit.
    pub fn commit_info(&self, revision: &Revision) -> Result<CommitInfo, SourceError> {
        let git = self.open_libgit2()?;
        Ok(commit_info_of(&self.find_commit(&git, revision)?))
    }

    /// The newest `count` commits (at most 1000) reachable from `from`, newest first, children before parents.
    /// Sorting them reads the whole history, so use [`Repo::commit_info`] for a single commit.
    pub fn log(&self, from: &Revision, count: usize) -> Result<Vec<CommitInfo>, SourceError> {
        self.log_since(None, from, count)
    }

    /// Like [`Repo::log`], without `base` and its ancestors.
    pub fn log_since(
        &self,
        base: Option<&Revision>,
        from: &Revision,
        count: usize,
    ) -> Result<Vec<CommitInfo>, SourceError> {
        let to_source_error = |error| self.git_error("reading the history", error);
        let git = self.open_libgit2()?;
        let mut revwalk = git.revwalk().map_err(to_source_error)?;
        revwalk.set_sorting(git2::Sort::TOPOLOGICAL | git2::Sort::TIME).map_err(to_source_error)?;
        revwalk.push(self.find_commit(&git, from)?.id()).map_err(to_source_error)?;
        if let Some(base) = base {
            revwalk.hide(self.find_commit(&git, base)?.id()).map_err(to_source_error)?;
        }
        revwalk
            .take(count.min(MAX_LOG_COMMITS))
            .map(|id| {
                id.and_then(|id| git.find_commit(id)).map(|commit| commit_info_of(&commit)).map_err(to_source_error)
            })
            .collect()
    }

    /// The paths that differ between two revisions, sorted. `None` stands for the empty tree. A renamed file appears
    /// with both paths.
    pub fn diff_files(
        &self,
        old_revision: Option<&Revision>,
        new_revision: &Revision,
    ) -> Result<Vec<String>, SourceError> {
        let to_source_error = |error| self.git_error("comparing two revisions", error);
        let git = self.open_libgit2()?;
        let tree_of = |revision: &Revision| self.find_commit(&git, revision)?.tree().map_err(to_source_error);
        let old_tree = old_revision.map(tree_of).transpose()?;
        let diff =
            git.diff_tree_to_tree(old_tree.as_ref(), Some(&tree_of(new_revision)?), None).map_err(to_source_error)?;
        let paths: BTreeSet<String> = diff
            .deltas()
            .flat_map(|delta| [delta.old_file().path_bytes(), delta.new_file().path_bytes()])
            .flatten()
            .map(|path| String::from_utf8_lossy(path).into_owned())
            .collect();
        Ok(paths.into_iter().collect())
    }
}

/// Whether an entry of a tree is a file, and not a directory, a submodule or a symbolic link.
pub(super) fn is_regular_file(entry: &git2::TreeEntry<'_>) -> bool {
    entry.kind() == Some(ObjectType::Blob) && entry.filemode() != SYMLINK_MODE
}

fn commit_info_of(commit: &git2::Commit<'_>) -> CommitInfo {
    let author = commit.author();
    let subject = commit.message_bytes().split(|byte| *byte == b'\n').find(|line| !line.is_empty());
    CommitInfo {
        revision: Revision::new(commit.id().to_string()),
        author: format!(
            "{} <{}>",
            sanitize_commit_field(author.name_bytes()),
            sanitize_commit_field(author.email_bytes())
        ),
        subject: sanitize_commit_field(subject.unwrap_or_default()),
        unix_seconds: commit.time().seconds(),
    }
}

/// Makes a field of a commit safe to show: without control characters, and cut to [`MAX_SUBJECT_CHARS`].
fn sanitize_commit_field(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).chars().filter(|c| !c.is_control()).take(MAX_SUBJECT_CHARS).collect()
}

struct ManifestTreeReader<'a> {
    repo: &'a Repo,
    git: &'a Repository,
    revision: &'a Revision,
    root_tree: &'a Tree<'a>,
    limits: ManifestReadLimits,
    files: Vec<(String, Vec<u8>)>,
    skipped_files: Vec<SkippedFile>,
    sniffed_file_count: usize,
    problems: Vec<FileProblem>,
    entry_count: usize,
    total_bytes: u64,
}

impl ManifestTreeReader<'_> {
    fn read_ignore_file(&self, tree: &Tree<'_>, rules: &mut IgnoreRules) -> Result<(), SourceError> {
        let Some(entry) = tree.get_name(IGNORE_FILE).filter(is_regular_file) else { return Ok(()) };
        let (size, _) =
            self.git.odb().and_then(|odb| odb.read_header(entry.id())).map_err(|error| self.read_error(error))?;
        if size as u64 > self.limits.file_bytes {
            return Err(SourceError::TooLarge { subject: IGNORE_FILE, limit: self.limits.file_bytes });
        }
        rules.add_file(self.git.find_blob(entry.id()).map_err(|error| self.read_error(error))?.content().to_vec());
        Ok(())
    }

    fn read_directory(
        &mut self,
        tree: &Tree<'_>,
        prefix: &str,
        depth: usize,
        mut rules: IgnoreRules,
    ) -> Result<(), SourceError> {
        if depth > MAX_DEPTH {
            return Err(self.limit_exceeded_error("levels of directories", MAX_DEPTH));
        }
        self.read_ignore_file(tree, &mut rules)?;
        for entry in tree {
            self.entry_count += 1;
            if self.entry_count > self.limits.entries {
                return Err(self.limit_exceeded_error("files and directories", self.limits.entries));
            }
            let name = entry.name_bytes();
            let name_text = String::from_utf8_lossy(name);
            if name.starts_with(b".") || rules.ignores(&name_text, entry.kind() != Some(ObjectType::Blob)) {
                continue;
            }
            let path = format!("{prefix}{name_text}");
            let is_manifest = files::is_manifest(name);
            match entry.kind() {
                Some(ObjectType::Tree) => {
                    let tree = self.git.find_tree(entry.id()).map_err(|error| self.read_error(error))?;
                    self.read_directory(&tree, &format!("{path}/"), depth + 1, rules.for_subdirectory(&*name_text))?;
                }
                Some(ObjectType::Commit) => self.add_problem(path, FileProblemKind::Submodule),
                Some(ObjectType::Blob) if entry.filemode() == SYMLINK_MODE => {
                    if is_manifest || self.symlink_points_to_directory(entry.id(), prefix)? {
                        self.add_problem(path, FileProblemKind::Symlink);
                    }
                }
                Some(ObjectType::Blob) if is_manifest && path.contains(files::is_unprintable) => {
                    self.add_problem(path, FileProblemKind::BadName);
                }
                Some(ObjectType::Blob) if is_manifest => self.read_file(entry.id(), path)?,
                Some(ObjectType::Blob) => {
                    if files::classify_file(name, |max_bytes| self.first_bytes(entry.id(), max_bytes))?
                        == FileKind::MisnamedManifest
                    {
                        let path = path.replace(files::is_unprintable, "\u{FFFD}");
                        self.skipped_files.push(SkippedFile { path, reason: FileSkipReason::WrongName });
                    }
                }
                // Git does not allow tags or objects of unknown type in a tree.
                Some(ObjectType::Tag | ObjectType::Any) | None => {}
            }
        }
        Ok(())
    }

    fn read_file(&mut self, id: git2::Oid, path: String) -> Result<(), SourceError> {
        if self.files.len() >= self.limits.files {
            return Err(self.limit_exceeded_error("manifest files", self.limits.files));
        }
        // Read only the header first, because a blob can be larger than the memory.
        let odb = self.git.odb().map_err(|error| self.read_error(error))?;
        let (size, _) = odb.read_header(id).map_err(|error| self.read_error(error))?;
        let size = size as u64;
        if size > self.limits.file_bytes {
            self.add_problem(path, FileProblemKind::TooLarge { bytes: size, limit: self.limits.file_bytes });
            return Ok(());
        }
        self.total_bytes += size;
        if self.total_bytes > self.limits.total_bytes {
            return Err(SourceError::TooLarge {
                subject: "the total size of the manifests",
                limit: self.limits.total_bytes,
            });
        }
        let content = self.git.find_blob(id).map_err(|error| self.read_error(error))?.content().to_vec();
        if content.starts_with(LFS_POINTER) {
            self.add_problem(path, FileProblemKind::LfsPointer);
        } else {
            self.files.push((path, content));
        }
        Ok(())
    }

    /// The beginning of a file whose name is not that of a manifest. Empty if the file has more than `max_bytes` bytes,
    /// or if [`MAX_SNIFFED_FILES`] files were inspected already.
    fn first_bytes(&mut self, id: git2::Oid, max_bytes: u64) -> Result<Vec<u8>, SourceError> {
        self.sniffed_file_count += 1;
        if self.sniffed_file_count > MAX_SNIFFED_FILES {
            return Ok(Vec::new());
        }
        let odb = self.git.odb().map_err(|error| self.read_error(error))?;
        let (size, _) = odb.read_header(id).map_err(|error| self.read_error(error))?;
        if size as u64 > max_bytes {
            return Ok(Vec::new());
        }
        let blob = self.git.find_blob(id).map_err(|error| self.read_error(error))?;
        Ok(blob.content().iter().take(SNIFF_BYTES).copied().collect())
    }

    /// Whether a symbolic link points to a directory. Such a link is an error, because the manifests behind it would be
    /// skipped silently. A link that leaves the tree counts too, because its target is unknown.
    fn symlink_points_to_directory(&self, id: git2::Oid, prefix: &str) -> Result<bool, SourceError> {
        let blob = self.git.find_blob(id).map_err(|error| self.read_error(error))?;
        let Ok(target) = std::str::from_utf8(blob.content()) else { return Ok(true) };
        if target.starts_with('/') {
            return Ok(true);
        }
        let mut parts: Vec<&str> = Vec::new();
        for part in prefix.split('/').chain(target.split('/')) {
            match part {
                "" | "." => {}
                ".." if parts.pop().is_none() => return Ok(true),
                ".." => {}
                name => parts.push(name),
            }
        }
        if parts.is_empty() {
            return Ok(true);
        }
        let target_entry = self.root_tree.get_path(parts.join("/").as_ref());
        Ok(target_entry.is_ok_and(|entry| entry.kind() == Some(ObjectType::Tree)))
    }

    fn finish(mut self) -> Result<ManifestsAndSkippedFiles, SourceError> {
        if !self.problems.is_empty() {
            return Err(SourceError::Unusable { revision: self.revision.clone(), problems: self.problems });
        }
        self.files.sort();
        Ok((self.files, self.skipped_files))
    }

    fn add_problem(&mut self, path: String, kind: FileProblemKind) {
        if self.problems.len() < MAX_REPORTED_FILE_PROBLEMS {
            let path = path.replace(char::is_control, "\u{FFFD}");
            self.problems.push(FileProblem { path, kind });
        }
    }

    fn limit_exceeded_error(&self, subject: &'static str, limit: usize) -> SourceError {
        SourceError::TooMany { revision: self.revision.clone(), subject, limit }
    }

    fn read_error(&self, error: git2::Error) -> SourceError {
        self.repo.git_error("reading a revision's files", error)
    }
}
