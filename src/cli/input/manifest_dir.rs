//! Reads a directory of manifests from disk.
//!
//! The result lists the manifests below a path, sorted by name, and the files that look like manifests but are skipped.
//! Paths are relative to the given path, with `/` between parts on every system. If the path is a file, only that file
//! is read. The base directories of overlays are read too. If a base is outside the given path, the paths of its files
//! begin with `../`.
//!
//! A push and this module select the same files, apply the same limits (`model::git::files`), and refuse the same
//! links, submodules and names. Files that git ignores are not reported as skipped, because a push does not contain them.
//!
//! Symbolic links below the path are not followed, because a push does not contain the files that they point to. Files
//! and directories whose names begin with a dot are skipped. Reading fails on an I/O error or if a limit is exceeded.

use super::git_remote::untracked_paths;
use crate::print::diagnostics;
use hafen_files::MAX_TEMPLATE_BYTES;
use hafen_manifest::{self as manifest, SourceFile, SourceTree};
use hafen_model::Severity;
use hafen_model::git::files::{
    self, FileKind, FileSkipReason, IGNORE_FILE, MAX_DEPTH, MAX_FILES, MAX_SNIFFED_FILES, MAX_TOTAL_BYTES,
    MAX_TREE_ENTRIES, SNIFF_BYTES, SkippedFile,
};
use hafen_source::{IgnoreRules, is_content_elsewhere, is_ignored, paths_with_content_elsewhere};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

/// Reads all manifests below `path`, the base directories of their overlays, and the template files that they refer to.
pub fn scan_manifest_tree(path: &Path) -> io::Result<SourceTree> {
    let root = containing_dir(path);
    let root = if root == Path::new("") { Path::new(".") } else { root };
    let repository = repository_root(root);
    let mut reader = ManifestDirReader::default();
    let files_below_path = reader.read(path, "")?;
    let files = manifest::add_overlay_base_files(files_below_path, |dir: &str| {
        reader.read_overlay_base(root, repository.as_deref(), dir)
    })?;
    let mut files = manifest::add_template_files(files, |name| read_template(root, repository.as_deref(), name))?;
    if repository.is_some() {
        drop_ignored_files(root, &mut files);
    }
    // The base of an overlay may be a directory that was already read, so remove duplicates.
    reader.skipped.sort();
    reader.skipped.dedup();
    Ok(SourceTree { files, skipped: reader.skipped })
}

/// A push does not contain these files. If git ignores all of them, the user has named a directory of generated files.
fn drop_ignored_files(root: &Path, files: &mut Vec<SourceFile>) {
    let ignored = untracked_paths(root, &["--ignored"]);
    if files.iter().any(|file| !ignored.contains(&file.path)) {
        files.retain(|file| !ignored.contains(&file.path));
    }
}

/// The directory to which the names of manifests are relative: the path itself, or the parent of a file.
pub fn containing_dir(path: &Path) -> &Path {
    if path.is_dir() { path } else { path.parent().unwrap_or(Path::new("")) }
}

/// Whether an error says that nothing exists at a path.
pub fn is_not_found(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Reads a template file. Returns `None` if a push would not contain the file, because it is missing, behind a symbolic
/// link, in a submodule or Git LFS, or outside the repository.
fn read_template(root: &Path, repository: Option<&Path>, name: &str) -> io::Result<Option<Vec<u8>>> {
    let path = normalize_path(&std::fs::canonicalize(root)?.join(name));
    let is_regular_file = std::fs::canonicalize(&path).is_ok_and(|real_path| real_path == path) && path.is_file();
    if !is_regular_file {
        return Ok(None);
    }
    if let Some(repository) = repository
        && (!path.starts_with(repository)
            || path.starts_with(repository.join(".git"))
            || is_content_elsewhere(repository, &path))
    {
        return Ok(None);
    }
    let bytes = read_at_most(&path, MAX_TEMPLATE_BYTES as u64 + 1).map_err(|error| read_error(&path, error))?;
    Ok(Some(bytes))
}

fn read_at_most(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(max_bytes).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Like [`scan_manifest_tree`], for commands other than `hafen validate`. Prints a finding on stderr for each skipped
/// file. Fails if it finds a symbolic link that a push would refuse.
pub fn read_tree(path: &Path) -> io::Result<Vec<SourceFile>> {
    let SourceTree { files, skipped } = scan_manifest_tree(path)?;
    for mut diagnostic in manifest::skipped_file_diagnostics(&skipped) {
        diagnostic.file = relative_to_cwd(path, &diagnostic.file);
        if diagnostic.severity == Severity::Error {
            let help = diagnostic.help.unwrap_or_default();
            return Err(io::Error::other(format!(
                "failed to read `{}`: {}; {help}",
                diagnostic.file, diagnostic.message
            )));
        }
        diagnostics::print_without_source_line(&diagnostic);
    }
    Ok(files)
}

/// The root of the git repository that contains a directory, if there is one. Symbolic links are resolved.
pub fn repository_root(dir: &Path) -> Option<PathBuf> {
    let real_path = std::fs::canonicalize(dir).ok()?;
    real_path.ancestors().find(|dir| dir.join(".git").exists()).map(Path::to_owned)
}

/// If `dir` has only a part of a cluster's manifests: the directory above it that has all, as a path through `dir`.
pub fn enclosing_manifest_dir(dir: &Path) -> Option<PathBuf> {
    let depth = dir.canonicalize().ok()?.strip_prefix(repository_root(dir)?).ok()?.iter().count();
    if depth == 0 || scan_manifest_tree(dir).is_ok_and(|tree| manifest::has_cluster_document(&tree.files)) {
        return None;
    }
    let mut parent = dir.to_owned();
    for _ in 0..depth {
        parent.push("..");
        let mut files = read_without_overlay_bases(&parent).unwrap_or_default();
        files.retain(|file| !file.path.contains('/'));
        if manifest::has_cluster_document(&files) {
            return Some(parent);
        }
    }
    None
}

/// The manifests below `path`, without the bases of overlays.
pub fn read_without_overlay_bases(path: &Path) -> io::Result<Vec<SourceFile>> {
    ManifestDirReader::default().read(path, "")
}

/// Like [`read_tree`], but with paths relative to the working directory, so that editors and code hosts find the files.
pub fn read_with_cwd_relative_paths(path: &Path) -> io::Result<Vec<SourceFile>> {
    let mut files = read_tree(path)?;
    for file in &mut files {
        file.path = relative_to_cwd(path, &file.path);
    }
    Ok(files)
}

/// Makes `file` relative to the working directory. The argument `file` is relative to `path`, or to the parent of
/// `path` if `path` is not a directory.
pub fn relative_to_cwd(path: &Path, file: &str) -> String {
    let root = containing_dir(path);
    normalize_path(&root.strip_prefix(".").unwrap_or(root).join(file)).to_string_lossy().into_owned()
}

/// Simplifies `prod/../base` to `base`. Keeps a leading `..`, which leads out of the working directory.
fn normalize_path(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for component in path.components() {
        match component {
            Component::ParentDir if matches!(normalized.components().next_back(), Some(Component::Normal(_))) => {
                normalized.pop();
            }
            component => normalized.push(component),
        }
    }
    normalized
}

/// Reads directories of manifests. The limits on file count and size apply to the sum of all directories read.
#[derive(Default)]
struct ManifestDirReader {
    /// The manifests that the current call of `read` has found.
    files: Vec<SourceFile>,
    skipped: Vec<SkippedFile>,
    /// The submodules and the pointers of Git LFS below the path of the current call of `read`.
    content_elsewhere: BTreeMap<PathBuf, FileSkipReason>,
    file_count: usize,
    entry_count: usize,
    /// How many files without a manifest's name were inspected to see whether their content looks like a manifest.
    content_checked_file_count: usize,
    total_bytes: u64,
}

impl ManifestDirReader {
    /// The manifests below `path`, in order of their names. `prefix` is prepended to each file name.
    fn read(&mut self, path: &Path, prefix: &str) -> io::Result<Vec<SourceFile>> {
        let metadata = std::fs::metadata(path).map_err(|error| read_error(path, error))?;
        if metadata.is_dir() {
            let entries = paths_with_content_elsewhere(path).into_iter();
            self.content_elsewhere = entries.map(|(name, reason)| (path.join(name), reason)).collect();
            self.read_dir(path, prefix, 0, ignore_rules_above(path)?)?;
        } else {
            let name = path.file_name().unwrap_or(path.as_os_str()).to_string_lossy();
            self.read_file(path, name.into_owned())?;
        }
        let mut files = std::mem::take(&mut self.files);
        files.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(files)
    }

    /// Reads the manifests in `dir`, the base directory of an overlay. Empty if `dir` is not a directory in the
    /// repository.
    fn read_overlay_base(&mut self, root: &Path, repository: Option<&Path>, dir: &str) -> io::Result<Vec<SourceFile>> {
        let base_dir = root.join(dir);
        let real_path = match std::fs::canonicalize(&base_dir) {
            Ok(real_path) => real_path,
            Err(error) if is_not_found(&error) => return Ok(Vec::new()),
            Err(error) => return Err(read_error(&base_dir, error)),
        };
        // A push contains only files of the repository, so ignore a base outside it.
        let is_outside_repository = repository.is_some_and(|repository| !real_path.starts_with(repository));
        if is_outside_repository || !real_path.is_dir() {
            return Ok(Vec::new());
        }
        let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
        self.read(&base_dir, &prefix)
    }

    fn read_dir(&mut self, path: &Path, prefix: &str, depth: usize, mut rules: IgnoreRules) -> io::Result<()> {
        if depth > MAX_DEPTH {
            return Err(limit_exceeded_error(path, format!("more than {MAX_DEPTH} directories deep")));
        }
        read_ignore_file(path, &mut rules)?;
        for entry in std::fs::read_dir(path).map_err(|error| read_error(path, error))? {
            let entry = entry.map_err(|error| read_error(path, error))?;
            self.entry_count += 1;
            if self.entry_count > MAX_TREE_ENTRIES {
                return Err(limit_exceeded_error(path, format!("more than {MAX_TREE_ENTRIES} files and directories")));
            }
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            let kind = entry.file_type().map_err(|error| read_error(&path, error))?;
            if name.starts_with('.') || rules.ignores(&name, kind.is_dir()) {
                continue;
            }
            let relative_path = format!("{prefix}{name}");
            if let Some(&reason) = self.content_elsewhere.get(&path) {
                self.record_skipped_file(&path, relative_path, reason);
            } else if kind.is_dir() {
                self.read_dir(&path, &format!("{relative_path}/"), depth + 1, rules.for_subdirectory(&name))?;
            } else if kind.is_symlink() {
                if push_refuses_symlink(&path, &name) {
                    self.record_skipped_file(&path, relative_path, FileSkipReason::Symlink);
                }
            } else if !kind.is_file() {
                if files::is_manifest(name.as_bytes()) {
                    self.record_skipped_file(&path, relative_path, FileSkipReason::NotRegularFile);
                }
            } else {
                let Ok(kind) =
                    files::classify_file(name.as_bytes(), |max_bytes| self.read_first_bytes(&path, max_bytes));
                match kind {
                    FileKind::Manifest if relative_path.contains(files::is_unprintable) => {
                        let name = relative_path.replace(files::is_unprintable, "\u{FFFD}");
                        self.record_skipped_file(&path, name, FileSkipReason::UnprintableName);
                    }
                    FileKind::Manifest => self.read_file(&path, relative_path)?,
                    FileKind::MisnamedManifest => {
                        self.record_skipped_file(&path, relative_path, FileSkipReason::WrongName)
                    }
                    FileKind::Other => {}
                }
            }
        }
        Ok(())
    }

    fn record_skipped_file(&mut self, path: &Path, name: String, reason: FileSkipReason) {
        if !is_ignored(path) {
            self.skipped.push(SkippedFile { path: name, reason });
        }
    }

    /// Reads the first bytes of a file that is not named like a manifest, to detect a misnamed manifest. Returns no
    /// bytes if the file is larger than `max_bytes` or unreadable, or if too many files were inspected already.
    fn read_first_bytes(&mut self, path: &Path, max_bytes: u64) -> Result<Vec<u8>, Infallible> {
        self.content_checked_file_count += 1;
        if self.content_checked_file_count > MAX_SNIFFED_FILES
            || !std::fs::metadata(path).is_ok_and(|meta| meta.len() <= max_bytes)
        {
            return Ok(Vec::new());
        }
        Ok(read_at_most(path, SNIFF_BYTES as u64).unwrap_or_default())
    }

    fn read_file(&mut self, path: &Path, name: String) -> io::Result<()> {
        self.file_count += 1;
        if self.file_count > MAX_FILES {
            return Err(limit_exceeded_error(path, format!("more than {MAX_FILES} files")));
        }
        let remaining_bytes = MAX_TOTAL_BYTES - self.total_bytes;
        let bytes = read_at_most(path, remaining_bytes + 1).map_err(|error| read_error(path, error))?;
        if bytes.len() as u64 > remaining_bytes {
            return Err(limit_exceeded_error(path, format!("more than {MAX_TOTAL_BYTES} bytes of manifests")));
        }
        self.total_bytes += bytes.len() as u64;
        self.files.push(SourceFile { path: name, bytes });
        Ok(())
    }
}

/// The rules that a directory inherits from the directories above it in its repository.
fn ignore_rules_above(dir: &Path) -> io::Result<IgnoreRules> {
    let mut rules = IgnoreRules::default();
    let Some(mut parent) = repository_root(dir) else { return Ok(rules) };
    for name in dir.canonicalize()?.iter().skip(parent.iter().count()) {
        read_ignore_file(&parent, &mut rules)?;
        rules = rules.for_subdirectory(name);
        parent.push(name);
    }
    Ok(rules)
}

fn read_ignore_file(dir: &Path, rules: &mut IgnoreRules) -> io::Result<()> {
    let path = dir.join(IGNORE_FILE);
    if path.symlink_metadata().is_ok_and(|metadata| metadata.is_file()) {
        rules.add_file(read_at_most(&path, files::MAX_FILE_BYTES).map_err(|error| read_error(&path, error))?);
    }
    Ok(())
}

/// Whether a push would refuse this symbolic link. A link is refused if it is named like a manifest, points to a
/// directory, or points out of the repository.
fn push_refuses_symlink(link: &Path, name: &str) -> bool {
    if files::is_manifest(name.as_bytes()) || link.is_dir() {
        return true;
    }
    let Some(dir) = link.parent().and_then(|dir| std::fs::canonicalize(dir).ok()) else { return false };
    let Some(root) = repository_root(&dir) else { return false };
    let Ok(target) = std::fs::read_link(link) else { return false };
    target.is_absolute() || !normalize_path(&dir.join(target)).starts_with(root)
}

/// Adds the path to the message of an error.
pub fn read_error(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("failed to read `{}`: {error}", path.display()))
}

fn limit_exceeded_error(path: &Path, message: String) -> io::Error {
    io::Error::new(io::ErrorKind::FileTooLarge, format!("failed to read `{}`: {message}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use std::fs;
    use std::os::unix::fs::symlink;

    const WEB_MANIFEST: &str = "apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: { name: web }\n";

    #[test]
    fn only_manifests_are_read_in_order_of_their_names() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        for path in ["b.yaml", "a/z.yml", "a/README.md", ".git/c.yaml", "a/.hidden.yaml", "a.yaml", "C.YAML"] {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), path).unwrap();
        }
        let files = read_tree(root).unwrap();
        let names: Vec<&str> = files.iter().map(|file| file.path.as_str()).collect();
        assert_eq!(names, ["C.YAML", "a.yaml", "a/z.yml", "b.yaml"]);
        assert_eq!(files[2].bytes, b"a/z.yml");
        assert_eq!(read_tree(&root.join("a/z.yml")).unwrap()[0].path, "z.yml");
        let error = read_tree(&root.join("nowhere")).unwrap_err();
        assert!(error.to_string().contains("nowhere"), "{error}");
    }

    #[test]
    fn a_directory_and_its_commit_ignore_the_same_files() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let manifests = [
            "site.yml",
            "prod/site.yml",
            "prod/a.ci.yml",
            "prod/b.ci.yml",
            "prod/roles/a/main.yml",
            "prod/{{a}}/b.yml",
        ];
        let ignore_files = [
            (".hafenignore", "\u{FEFF}/site.yml\r\n# CI\r\n*.ci.yml\r\nprod/roles/\r\n"),
            ("prod/.hafenignore", "!b.ci.yml\n{{a}}/"),
        ];
        for (path, text) in manifests.map(|path| (path, WEB_MANIFEST)).into_iter().chain(ignore_files) {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), text).unwrap();
        }
        for command in ["init", "add .", "-c user.name=a -c user.email=a@example.org commit -m first"] {
            crate::input::git_remote::run_git(root, &Vec::from_iter(command.split(' '))).unwrap();
        }
        let repo = hafen_source::PathInWorkingTree::discover(root).unwrap().repo;
        let names = |files: Vec<SourceFile>| Vec::from_iter(files.iter().map(|file| file.path.replace("prod/", "")));
        for subdir in ["", "prod"] {
            let commit = hafen_daemon::read_manifests(&repo, &repo.resolve("HEAD").unwrap(), subdir).unwrap();
            assert_eq!(names(commit.files), ["b.ci.yml", "site.yml"]);
            assert_eq!(names(read_tree(&root.join(subdir)).unwrap()), ["b.ci.yml", "site.yml"]);
        }
    }

    #[test]
    fn the_working_tree_is_refused_for_what_refuses_its_commit() {
        let pointer = "version https://git-lfs.github.com/spec/v1\n";
        let add_submodule = "update-index --add --cacheinfo 160000,1111111111111111111111111111111111111111,m/common";
        for (name, text, command, reason) in [
            ("m/common/web.yaml", WEB_MANIFEST, add_submodule, FileSkipReason::Submodule),
            ("m/web.yaml", pointer, "add .", FileSkipReason::LfsPointer),
            ("m/we\tb.yaml", WEB_MANIFEST, "add .", FileSkipReason::UnprintableName),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let root = dir.path();
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), text).unwrap();
            for command in ["init", command, "-c user.name=a -c user.email=a@example.org commit -m first"] {
                crate::input::git_remote::run_git(root, &Vec::from_iter(command.split(' '))).unwrap();
            }
            // Git LFS puts the content into the working tree.
            fs::write(root.join(name), WEB_MANIFEST).unwrap();
            let repo = hafen_source::PathInWorkingTree::discover(root).unwrap().repo;
            let refusal = hafen_daemon::read_manifests(&repo, &repo.resolve("HEAD").unwrap(), "m").err().unwrap();
            assert!(refusal.to_string().contains(&reason.to_string()), "{refusal}");
            let error = read_tree(&root.join("m")).unwrap_err();
            assert!(error.to_string().contains(&reason.to_string()), "{error}");
        }
    }

    #[test]
    fn files_that_a_commit_would_lack_are_not_read() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        fs::create_dir(root.join("common")).unwrap();
        for name in ["web.yaml", "web.local.yaml", "common/a.j2", "c.j2"] {
            fs::write(root.join(name), WEB_MANIFEST).unwrap();
        }
        fs::write(root.join(".gitignore"), "*.local.yaml").unwrap();
        fs::write(root.join("b.j2"), "version https://git-lfs.github.com/spec/v1\n").unwrap();
        let add_submodule = "update-index --add --cacheinfo 160000,1111111111111111111111111111111111111111,common";
        for command in ["init", "add b.j2 c.j2", add_submodule] {
            crate::input::git_remote::run_git(&root, &Vec::from_iter(command.split(' '))).unwrap();
        }
        let files = scan_manifest_tree(&root).unwrap().files;
        assert_eq!(Vec::from_iter(files.iter().map(|file| file.path.as_str())), ["web.yaml"]);
        let is_read = |name| read_template(&root, Some(&root), name).unwrap().is_some();
        assert_eq!(["common/a.j2", "b.j2", "c.j2"].map(is_read), [false, false, true]);
    }

    #[test]
    fn files_that_look_like_manifests_are_read_or_reported() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("m");
        let repository = git2::Repository::init(dir.path()).unwrap();
        fs::create_dir_all(root.join("more")).unwrap();
        for name in ["more/web.yaml.txt", "web.yaml~", "old.yaml.bak"] {
            fs::write(root.join(name), WEB_MANIFEST).unwrap();
        }
        fs::write(dir.path().join(".gitignore"), "*.bak\nresult\n").unwrap();
        fs::write(root.join("README"), "text").unwrap();
        nix::unistd::mkfifo(&root.join("pipe.yaml"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let skipped_file = |path: &str, reason| SkippedFile { path: path.into(), reason };
        let mut expected = vec![
            skipped_file("more/web.yaml.txt", FileSkipReason::WrongName),
            skipped_file("pipe.yaml", FileSkipReason::NotRegularFile),
        ];
        assert_eq!(scan_manifest_tree(&root).unwrap().skipped, expected);
        assert!(read_tree(&root).unwrap().is_empty());

        // The links that a push refuses, and some that it does not.
        for (name, target) in [
            ("a.yaml", "gone.yaml"),
            ("away", "../../elsewhere"),
            ("folder", "more"),
            ("result", "/"),
            ("text", "README"),
            ("up", "../.gitignore"),
        ] {
            symlink(target, root.join(name)).unwrap();
        }
        expected.extend(["a.yaml", "away", "folder"].map(|name| skipped_file(name, FileSkipReason::Symlink)));
        expected.sort();
        assert_eq!(scan_manifest_tree(&root).unwrap().skipped, expected);
        let error = read_tree(&root).unwrap_err().to_string();
        expect!["failed to read `DIR/m/a.yaml`: symbolic links are not followed; commit a copy of the file or directory instead of the link"].assert_eq(&error.replace(dir.path().to_str().unwrap(), "DIR"));
        // A file that git tracks is in a push even if a rule ignores it.
        let mut index = repository.index().unwrap();
        index.add_path(Path::new("m/old.yaml.bak")).unwrap();
        index.write().unwrap();
        assert!(
            scan_manifest_tree(&root)
                .unwrap()
                .skipped
                .contains(&skipped_file("old.yaml.bak", FileSkipReason::WrongName))
        );
    }
}
