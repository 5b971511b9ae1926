//! Which files are manifests, and the limits for reading a tree of them.
//!
//! The name of a file and its first bytes decide its [`FileKind`]. Directories and commits are both read with these
//! rules, so a push reads the same files as `hafen validate`.

use crate::Kind;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum number of manifest files. A large installation has about a tenth as many.
pub const MAX_FILES: usize = 100_000;
/// The maximum size of one manifest file. Ten thousand documents take about 5 MB.
pub const MAX_FILE_BYTES: u64 = 16 << 20;
/// The maximum total size of all manifest files, enough for more than a hundred thousand documents. A daemon holds
/// several copies in memory while it checks a push. The stored form of the target has the same limit.
pub const MAX_TOTAL_BYTES: u64 = 64 << 20;
/// The maximum number of files and directories that are visited, whether they are manifests or not. Without it, a few
/// crafted git trees that refer to each other many times could expand to billions of entries.
pub const MAX_TREE_ENTRIES: usize = 1_000_000;
/// How deep directories may be nested.
pub const MAX_DEPTH: usize = 64;

/// How many bytes are read from the start of a file to detect a manifest with a wrong file name.
pub const SNIFF_BYTES: usize = 4096;
/// The maximum number of files that are opened to detect manifests with a wrong file name. It keeps a repository full
/// of pictures or programs fast to read.
pub const MAX_SNIFFED_FILES: usize = 10_000;
/// Larger files are not opened to detect a misnamed manifest, unless their name contains a manifest suffix, as in
/// `db.yaml.bak`.
const MAX_SNIFFED_FILE_BYTES: u64 = 64 << 10;

/// The file that lists other YAML files, in the syntax of `.gitignore`.
pub const IGNORE_FILE: &str = ".hafenignore";

pub fn is_ignore_file(path: &[u8]) -> bool {
    path.rsplit(|byte| *byte == b'/').next() == Some(IGNORE_FILE.as_bytes())
}

/// The file name suffixes of manifests: YAML files, and SOPS files in JSON.
const MANIFEST_SUFFIXES: [&str; 4] = [".yaml", ".yml", ".enc.json", ".sops.json"];
/// The file name suffixes of editors' backup and swap files.
const EDITOR_BACKUP_SUFFIXES: [&str; 4] = ["~", "#", ".swp", ".swo"];
/// The top-level fields of a manifest. A file counts as a misnamed manifest only if it begins with one of them.
const TOP_LEVEL_FIELDS: [&str; 4] = ["apiVersion:", "kind:", "metadata:", "spec:"];

/// Whether a file is read as a manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// The file is read as a manifest.
    Manifest,
    /// The file's content looks like a manifest, but it is not read because of its name.
    MisnamedManifest,
    /// The file is not a manifest.
    Other,
}

/// Whether a file with this name is read as a manifest. Case is ignored.
pub fn is_manifest(name: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    MANIFEST_SUFFIXES.iter().any(|suffix| name.ends_with(suffix.as_bytes()))
}

/// Classifies a file by its name and, if the name does not decide, by its content. `read_first_bytes` gets a size
/// limit. It returns the first [`SNIFF_BYTES`] bytes of the file, or no bytes if the file exceeds the limit.
pub fn classify_file<E>(name: &[u8], read_first_bytes: impl FnOnce(u64) -> Result<Vec<u8>, E>) -> Result<FileKind, E> {
    if is_manifest(name) {
        return Ok(FileKind::Manifest);
    }
    let name = String::from_utf8_lossy(name).to_ascii_lowercase();
    if EDITOR_BACKUP_SUFFIXES.iter().any(|suffix| name.ends_with(suffix)) {
        return Ok(FileKind::Other);
    }
    let max_file_bytes = if MANIFEST_SUFFIXES.iter().any(|suffix| name.contains(suffix)) {
        MAX_FILE_BYTES
    } else {
        MAX_SNIFFED_FILE_BYTES
    };
    if begins_like_manifest(&read_first_bytes(max_file_bytes)?) {
        return Ok(FileKind::MisnamedManifest);
    }
    Ok(FileKind::Other)
}

/// Whether the first bytes of a file look like a manifest. This is false for a manual that only quotes a manifest, and
/// for hafen's own output, such as an exported state.
pub fn begins_like_manifest(first_bytes: &[u8]) -> bool {
    let mut text = String::new();
    for line in first_bytes.split(|byte| *byte == b'\n').filter(|line| !is_comment(line)) {
        text.extend(line.iter().copied().filter_map(normalize_byte));
        text.push('\n');
    }
    let first_line = text.lines().find(|line| !line.is_empty() && *line != "---" && !line.starts_with('%'));
    let kind_name = text.lines().find_map(|line| line.strip_prefix("kind:"));
    first_line.is_some_and(|line| TOP_LEVEL_FIELDS.iter().any(|field| line.starts_with(field)))
        && text.lines().any(|line| line.starts_with("apiVersion:hafen/"))
        && kind_name.is_some_and(|kind_name| Kind::from_name(kind_name).is_some())
}

/// Drops quotes, brackets and spaces so that JSON reads like YAML, and drops NUL so that UTF-16 reads like UTF-8.
fn normalize_byte(byte: u8) -> Option<char> {
    match byte {
        b',' | b'}' | b'#' | b'\r' => Some('\n'),
        b' ' | b'\t' | b'\0' | b'"' | b'\'' | b'{' => None,
        _ => byte.is_ascii().then_some(char::from(byte)),
    }
}

fn is_comment(line: &[u8]) -> bool {
    line.iter().find(|byte| byte.is_ascii_graphic()) == Some(&b'#')
}

/// A file or link that may be meant as a manifest, but is not read.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SkippedFile {
    pub path: String,
    pub reason: FileSkipReason,
}

/// Why a file or link that may be meant as a manifest is not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FileSkipReason {
    /// The file looks like a manifest, but its name lacks a manifest suffix.
    WrongName,
    /// A pipe, a socket or a device with the name of a manifest.
    NotRegularFile,
    /// A symbolic link that has the name of a manifest, points to a directory, or points out of the repository.
    Symlink,
    Submodule,
    /// git stores only a pointer to this manifest.
    LfsPointer,
    /// A manifest whose path is not UTF-8, or has a control character.
    UnprintableName,
}

/// Whether a character keeps a path from being shown. A byte that is not UTF-8 has become the replacement character.
pub fn is_unprintable(character: char) -> bool {
    character.is_control() || character == char::REPLACEMENT_CHARACTER
}

impl FileSkipReason {
    /// A hint that tells the user how to have the file read.
    pub fn help(self) -> &'static str {
        match self {
            Self::WrongName => {
                "rename the file to end in `.yaml`; or, to ignore it without a warning, start its name with a dot"
            }
            Self::NotRegularFile => "put the manifests in a regular file",
            Self::Symlink => "commit a copy of the file or directory instead of the link",
            Self::Submodule => "commit the manifests themselves, for example with `git subtree add`",
            Self::LfsPointer => "remove the pattern from .gitattributes and run `git add --renormalize .`",
            Self::UnprintableName => "rename the file",
        }
    }
}

impl fmt::Display for FileSkipReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::WrongName => "this file looks like a manifest, but is ignored because of its name",
            Self::NotRegularFile => {
                "this path is named like a manifest, but is ignored because it is not a regular file"
            }
            Self::Symlink => "symbolic links are not followed",
            Self::Submodule => "submodules are not supported",
            Self::LfsPointer => "the file is a Git LFS pointer, not a manifest",
            Self::UnprintableName => "the name is not UTF-8 or contains control characters",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB_MANIFEST: &str = "apiVersion: hafen/v1alpha1\nkind: Resource # one\nmetadata: { name: web }\n";

    fn classify(name: &str, text: impl AsRef<[u8]>) -> FileKind {
        classify_file(name.as_bytes(), |_| Ok::<_, ()>(text.as_ref().to_vec())).unwrap()
    }

    #[test]
    fn manifest_names_are_case_insensitive() {
        for name in ["web.yaml", "Web.YAML", "WEB.YML", "x.enc.JSON", "x.Sops.json"] {
            assert_eq!(classify(name, ""), FileKind::Manifest, "{name}");
        }
    }

    #[test]
    fn a_misnamed_manifest_is_recognised_by_its_content() {
        let utf16: Vec<u8> = format!("\u{FEFF}{WEB_MANIFEST}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for name in ["web", "web.yaml.txt", "web.yaml.BAK", "web.yaml ", "web.yam", "web.txt"] {
            assert_eq!(classify(name, WEB_MANIFEST), FileKind::MisnamedManifest, "{name}");
            assert_eq!(classify(name, &utf16), FileKind::MisnamedManifest, "{name} in UTF-16");
        }
        for text in [
            "# ours\n---\nkind: Group\napiVersion: 'hafen/v1alpha1'\n",
            "{\"kind\":\"Group\",\"apiVersion\":\"hafen/v1alpha1\"}",
            "{\n  \"apiVersion\": \"hafen/v1alpha1\",\n  \"kind\": \"Group\"\n}\n",
        ] {
            assert_eq!(classify("web.json", text), FileKind::MisnamedManifest, "{text}");
        }
    }

    #[test]
    fn unrelated_files_are_ignored() {
        for name in ["web.yaml~", ".web.yaml.swp", "#web.yaml#"] {
            assert_eq!(classify(name, WEB_MANIFEST), FileKind::Other, "{name}");
        }
        for (name, text) in [
            ("README.md", format!("# Web\n\nWrite this:\n\n```yaml\n{WEB_MANIFEST}```\n")),
            ("make.sh", format!("#!/bin/sh\ncat <<END\n{WEB_MANIFEST}END\n")),
            ("docker-compose.yaml.txt", "services: { web: { image: nginx } }\n".to_owned()),
            ("pod.yaml.txt", "apiVersion: v1\nkind: Pod\n".to_owned()),
            ("state.json", "{ \"apiVersion\": \"hafen/v1alpha1\", \"kind\": \"State\" }\n".to_owned()),
            ("empty.yaml.txt", String::new()),
        ] {
            assert_eq!(classify(name, text), FileKind::Other, "{name}");
        }
    }

    #[test]
    fn large_files_are_sniffed_only_if_their_name_suggests_a_manifest() {
        let size_limit_for = |name: &str| {
            let mut requested_limit = 0;
            let record_limit = |limit| {
                requested_limit = limit;
                Ok::<_, ()>(Vec::new())
            };
            classify_file(name.as_bytes(), record_limit).unwrap();
            requested_limit
        };
        assert_eq!(
            (size_limit_for("film.mp4"), size_limit_for("web.YAML.txt")),
            (MAX_SNIFFED_FILE_BYTES, MAX_FILE_BYTES)
        );
    }
}
