//! Reads a folder of manifests from disk.
//!
//! Input → output: a path → the manifests below it, in order of their names, and what looks like one and is not read.
//! Their paths are relative to the given path, with `/` between parts on every system. If the path is a file, only that
//! file is read. The bases that overlays build on are read too: the path of a base begins with `../` if the base is not
//! below the given path.
//!
//! The same files count as in a push, with the same limits (`model::files`), and the same links are refused. What git
//! ignores is not named, because a push does not have it.
//!
//! Deliberately absent: following symbolic links below the path, because a push does not carry the files that they
//! point to; reading names that begin with a dot. Errors: the system's message with the path; a limit was exceeded.

use crate::author::plan;
use crate::print::term;
use hafen_files::MAX_TEMPLATE_BYTES;
use hafen_manifest::{self as manifest, SourceFile, Tree};
use hafen_model::Severity;
use hafen_model::git::files::{
    self, FileKind, LOOKED_AT, MAX_DEPTH, MAX_ENTRIES, MAX_FILES, MAX_LOOKED_INTO, MAX_TOTAL_BYTES, PassedOver, Why,
};
use hafen_source::is_ignored;
use std::convert::Infallible;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

/// Reads all manifests below `path`, the bases that their overlays build on, and their templates.
pub fn find(path: &Path) -> io::Result<Tree> {
    let root = if path.is_dir() { path } else { path.parent().unwrap_or(Path::new("")) };
    let root = if root == Path::new("") { Path::new(".") } else { root };
    let repository = repository(root);
    let mut reader = Reader::default();
    let own = reader.read(path, "")?;
    let read = |folder: &str| -> io::Result<Vec<SourceFile>> {
        let below = root.join(folder);
        match std::fs::canonicalize(&below) {
            // A push carries only files of the repository, so ignore a base outside it.
            Ok(real) if repository.as_ref().is_some_and(|repository| !real.starts_with(repository)) => Ok(Vec::new()),
            Ok(real) if real.is_dir() => {
                let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
                reader.read(&below, &prefix)
            }
            Ok(_) => Ok(Vec::new()),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Ok(Vec::new())
            }
            Err(error) => Err(at(&below, error)),
        }
    };
    let files = manifest::with_bases(own, read)?;
    let files = manifest::with_templates(files, |name| template(root, repository.as_deref(), name))?;
    // A base may be a folder that was read already.
    reader.passed_over.sort();
    reader.passed_over.dedup();
    Ok(Tree { files, passed_over: reader.passed_over })
}

/// None: a push would not carry it, because it is missing, behind a link or outside of the repository.
fn template(root: &Path, repository: Option<&Path>, name: &str) -> io::Result<Option<Vec<u8>>> {
    let path = plain(&std::fs::canonicalize(root)?.join(name));
    let is_plain = std::fs::canonicalize(&path).is_ok_and(|real| real == path) && path.is_file();
    if !is_plain
        || repository
            .is_some_and(|repository| !path.starts_with(repository) || path.starts_with(repository.join(".git")))
    {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    let read =
        std::fs::File::open(&path).and_then(|file| file.take(MAX_TEMPLATE_BYTES as u64 + 1).read_to_end(&mut bytes));
    read.map(|_| Some(bytes)).map_err(|error| at(&path, error))
}

/// Like [`find`], for commands that do not check manifests: names on stderr what looks like a manifest and is not read.
/// Fails at links, as a push does.
pub fn read_tree(path: &Path) -> io::Result<Vec<SourceFile>> {
    let Tree { files, passed_over } = find(path)?;
    for mut found in manifest::not_read(&passed_over) {
        found.file = from_here(path, &found.file);
        if found.severity == Severity::Error {
            let help = found.help.unwrap_or_default();
            return Err(io::Error::other(format!("failed to read `{}`: {}; {help}", found.file, found.message)));
        }
        term::say(&plan::diagnostic(&found));
    }
    Ok(files)
}

/// The root of the git repository that contains a folder, without symbolic links. `None` if no repository contains it.
pub fn repository(folder: &Path) -> Option<PathBuf> {
    let real = std::fs::canonicalize(folder).ok()?;
    real.ancestors().find(|folder| folder.join(".git").exists()).map(Path::to_owned)
}

/// The manifests below `path`, without the bases of overlays.
pub fn read_alone(path: &Path) -> io::Result<Vec<SourceFile>> {
    Reader::default().read(path, "")
}

/// Like [`read_tree`], but with paths relative to the working directory, so that editors and code hosts find the files.
pub fn read_from_here(path: &Path) -> io::Result<Vec<SourceFile>> {
    let mut files = read_tree(path)?;
    files.iter_mut().for_each(|file| file.path = from_here(path, &file.path));
    Ok(files)
}

/// Converts a path that is relative to `path` into one that is relative to the working directory.
pub fn from_here(path: &Path, file: &str) -> String {
    let root = if path.is_dir() { path } else { path.parent().unwrap_or(Path::new("")) };
    plain(&root.strip_prefix(".").unwrap_or(root).join(file)).to_string_lossy().into_owned()
}

/// Simplifies `prod/../base` to `base`. Keeps a leading `..`, which leads out of the working directory.
fn plain(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir if matches!(plain.components().next_back(), Some(Component::Normal(_))) => {
                plain.pop();
            }
            part => plain.push(part),
        }
    }
    plain
}

/// Reads folders. The limits hold for all of them together.
#[derive(Default)]
struct Reader {
    /// The manifests of the present folder.
    files: Vec<SourceFile>,
    passed_over: Vec<PassedOver>,
    count: usize,
    entries: usize,
    looked_into: usize,
    bytes: u64,
}

impl Reader {
    /// The manifests below `path`, in order of their names. `prefix` goes before their names.
    fn read(&mut self, path: &Path, prefix: &str) -> io::Result<Vec<SourceFile>> {
        let metadata = std::fs::metadata(path).map_err(|error| at(path, error))?;
        if metadata.is_dir() {
            self.folder(path, prefix, 0)?;
        } else {
            let name = path.file_name().unwrap_or(path.as_os_str()).to_string_lossy();
            self.file(path, name.into_owned())?;
        }
        let mut files = std::mem::take(&mut self.files);
        files.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(files)
    }

    fn folder(&mut self, path: &Path, prefix: &str, depth: usize) -> io::Result<()> {
        if depth > MAX_DEPTH {
            return Err(limit(path, format!("more than {MAX_DEPTH} folders deep")));
        }
        for entry in std::fs::read_dir(path).map_err(|error| at(path, error))? {
            let entry = entry.map_err(|error| at(path, error))?;
            self.entries += 1;
            if self.entries > MAX_ENTRIES {
                return Err(limit(path, format!("more than {MAX_ENTRIES} files and folders")));
            }
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            let kind = entry.file_type().map_err(|error| at(&path, error))?;
            if name.starts_with('.') {
                continue;
            }
            let inner = format!("{prefix}{name}");
            if kind.is_dir() {
                self.folder(&path, &format!("{inner}/"), depth + 1)?;
            } else if kind.is_symlink() {
                if is_refused(&path, &name) {
                    self.pass_over(&path, inner, Why::Link);
                }
            } else if !kind.is_file() {
                if files::is_manifest(name.as_bytes()) {
                    self.pass_over(&path, inner, Why::NoFile);
                }
            } else {
                let Ok(kind) = files::kind_of(name.as_bytes(), |most| self.first_bytes(&path, most));
                match kind {
                    FileKind::Manifest => self.file(&path, inner)?,
                    FileKind::LooksLikeOne => self.pass_over(&path, inner, Why::Name),
                    FileKind::Other => {}
                }
            }
        }
        Ok(())
    }

    fn pass_over(&mut self, path: &Path, name: String, why: Why) {
        if !is_ignored(path) {
            self.passed_over.push(PassedOver { path: name, why });
        }
    }

    /// The beginning of a file that is no manifest by its name. Empty if it has more than `most` bytes, if enough files
    /// were looked into, or if it cannot be read: it is probably none of ours.
    fn first_bytes(&mut self, path: &Path, most: u64) -> Result<Vec<u8>, Infallible> {
        let mut bytes = Vec::new();
        self.looked_into += 1;
        if self.looked_into <= MAX_LOOKED_INTO && std::fs::metadata(path).is_ok_and(|meta| meta.len() <= most) {
            let read = std::fs::File::open(path).and_then(|file| file.take(LOOKED_AT as u64).read_to_end(&mut bytes));
            if read.is_err() {
                bytes.clear();
            }
        }
        Ok(bytes)
    }

    fn file(&mut self, path: &Path, name: String) -> io::Result<()> {
        self.count += 1;
        if self.count > MAX_FILES {
            return Err(limit(path, format!("more than {MAX_FILES} files")));
        }
        let mut bytes = Vec::new();
        let file = std::fs::File::open(path).map_err(|error| at(path, error))?;
        file.take(MAX_TOTAL_BYTES - self.bytes + 1).read_to_end(&mut bytes).map_err(|error| at(path, error))?;
        if bytes.len() as u64 > MAX_TOTAL_BYTES - self.bytes {
            return Err(limit(path, format!("more than {MAX_TOTAL_BYTES} bytes of manifests")));
        }
        self.bytes += bytes.len() as u64;
        self.files.push(SourceFile { path: name, bytes });
        Ok(())
    }
}

/// Whether a push would refuse this link: it has the name of a manifest, or leads to a folder or out of the repository.
fn is_refused(link: &Path, name: &str) -> bool {
    if files::is_manifest(name.as_bytes()) || link.is_dir() {
        return true;
    }
    let Some(folder) = link.parent().and_then(|folder| std::fs::canonicalize(folder).ok()) else { return false };
    let (Some(root), Ok(target)) = (repository(&folder), std::fs::read_link(link)) else { return false };
    target.is_absolute() || !plain(&folder.join(target)).starts_with(root)
}

fn at(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("failed to read `{}`: {error}", path.display()))
}

fn limit(path: &Path, what: String) -> io::Error {
    io::Error::new(io::ErrorKind::FileTooLarge, format!("failed to read `{}`: {what}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    const WEB: &str = "apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: { name: web }\n";

    #[test]
    fn only_manifests_are_read_in_order_of_their_names() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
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
    fn what_looks_like_a_manifest_is_read_or_named() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("m");
        let git = git2::Repository::init(folder.path()).unwrap();
        fs::create_dir_all(root.join("more")).unwrap();
        for name in ["more/web.yaml.txt", "web.yaml~", "old.yaml.bak"] {
            fs::write(root.join(name), WEB).unwrap();
        }
        fs::write(folder.path().join(".gitignore"), "*.bak\nresult\n").unwrap();
        fs::write(root.join("README"), "text").unwrap();
        nix::unistd::mkfifo(&root.join("pipe.yaml"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let passed = |path: &str, why| PassedOver { path: path.into(), why };
        let mut expected = vec![passed("more/web.yaml.txt", Why::Name), passed("pipe.yaml", Why::NoFile)];
        assert_eq!(find(&root).unwrap().passed_over, expected);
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
        expected.extend(["a.yaml", "away", "folder"].map(|name| passed(name, Why::Link)));
        expected.sort();
        assert_eq!(find(&root).unwrap().passed_over, expected);
        let error = read_tree(&root).unwrap_err().to_string();
        assert!(error.contains("symbolic links are not followed"), "{error}");
        // What git ignores and has all the same is in a push.
        let mut index = git.index().unwrap();
        index.add_path(Path::new("m/old.yaml.bak")).unwrap();
        index.write().unwrap();
        assert!(find(&root).unwrap().passed_over.contains(&passed("old.yaml.bak", Why::Name)));
    }
}
