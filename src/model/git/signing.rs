//! Rules of the Cluster document that say whose signature a change needs, depending on the changed paths.
//!
//! This module does no IO: it only finds the rules for a path. The crate `source` verifies the signatures, with SSH and
//! GnuPG.

use crate::Origin;
use globset::{GlobBuilder, GlobSet, GlobSetBuilder};
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// The longest allowed pattern. Paths in git have at most 4 KiB.
pub const MAX_PATTERN_BYTES: usize = 1024;
/// The maximum number of entries in the `signers` of one signature rule, counting both keys and key files.
pub const MAX_SIGNERS: usize = 1000;
/// The maximum number of signature rules in a Cluster document.
pub const MAX_SIGNATURE_RULES: usize = 100;

/// Every commit that changes one of these paths must be signed by one of these signers. If the changed paths match
/// several rules, the commit must satisfy each of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignatureRule {
    /// Patterns, relative to the root of the repository. `*` and `?` match within a name, `**` matches across
    /// directories. A directory such as `prod/` stands for everything below it.
    pub paths: Vec<String>,
    pub require: SignatureKind,
    pub signers: Signers,
    /// Where the rule is written.
    pub origin: Origin,
}

/// Which form of signature a rule accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub enum SignatureKind {
    /// An SSH or an OpenPGP signature.
    #[default]
    Any,
    /// An SSH signature: `git -c gpg.format=ssh commit -S`.
    Ssh,
    /// An OpenPGP signature: `git commit -S`.
    Gpg,
}

/// The public keys whose signatures a rule accepts. Nothing here is secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signers {
    /// Lines of an `allowed_signers` file (ssh-keygen(1), ALLOWED SIGNERS).
    pub ssh: Vec<String>,
    /// Armored OpenPGP public keys.
    pub gpg: Vec<String>,
    /// Files in the repository that contain `allowed_signers` lines or OpenPGP keys. Paths are relative to its root.
    /// The files are read at the same commit as the rule.
    pub files: Vec<String>,
}

impl SignatureRule {
    /// Builds a matcher for the paths that this rule applies to.
    pub fn path_matcher(&self) -> SignedPathMatcher {
        SignedPathMatcher::new(&self.paths)
    }
}

/// The compiled path patterns of a signature rule. Build it once and reuse it for many paths.
#[derive(Debug, Clone)]
pub struct SignedPathMatcher(Option<GlobSet>);

impl SignedPathMatcher {
    pub fn new<'a>(patterns: impl IntoIterator<Item = &'a String>) -> Self {
        let mut glob_set = GlobSetBuilder::new();
        for pattern in patterns {
            let pattern = pattern.strip_prefix('/').unwrap_or(pattern);
            let recursive_pattern = pattern.strip_suffix('/').map(|dir| format!("{dir}/**"));
            let mut glob = GlobBuilder::new(recursive_pattern.as_deref().unwrap_or(pattern));
            match glob.literal_separator(true).backslash_escape(false).build() {
                Ok(glob) => _ = glob_set.add(glob),
                Err(_) => return Self(None),
            }
        }
        Self(glob_set.build().ok())
    }

    /// Whether a change of this path needs a signature. An ignore file could hide any protected manifest.
    pub fn protects(&self, path: &[u8]) -> bool {
        self.matches(path) || super::files::is_ignore_file(path)
    }

    /// Whether a pattern matches this path. The path is relative to the root of the repository, in the bytes that git
    /// stores. An invalid pattern matches every path, so that the rule protects more and not less. [`check_pattern`]
    /// refuses such patterns.
    pub fn matches(&self, path: &[u8]) -> bool {
        self.0.as_ref().is_none_or(|patterns| patterns.is_match(OsStr::from_bytes(path)))
    }
}

/// Why a pattern of a [`SignatureRule`] is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("a pattern must have 1 to {MAX_PATTERN_BYTES} characters")]
    Length,
    #[error("`{0}` is not a valid path in a repository")]
    NotInRepository(String),
    #[error("`**` in `{0}` must be a whole path component")]
    PartialRecursiveWildcard(String),
    #[error("`{0}` uses unsupported syntax; the only wildcards are `*`, `**` and `?`")]
    UnsupportedSyntax(String),
}

impl PatternError {
    /// A hint that shows the user a valid pattern.
    pub fn help(&self) -> &'static str {
        match self {
            Self::Length => "use `**` to match every file",
            Self::NotInRepository(_) => "write the path relative to the repository root, like `prod/**`",
            Self::PartialRecursiveWildcard(_) => "put `**` between slashes, like `prod/**/*.yaml`",
            Self::UnsupportedSyntax(_) => "write a separate pattern for each alternative",
        }
    }
}

/// Checks one of the `paths` of a rule.
pub fn check_pattern(pattern: &str) -> Result<(), PatternError> {
    if pattern.is_empty() || pattern.len() > MAX_PATTERN_BYTES {
        return Err(PatternError::Length);
    }
    let parts: Vec<&str> = pattern.strip_suffix('/').unwrap_or(pattern).split('/').collect();
    if pattern.starts_with('/') || parts.iter().any(|part| matches!(*part, "" | "." | "..")) {
        return Err(PatternError::NotInRepository(pattern.to_owned()));
    }
    if parts.iter().any(|part| part.contains("**") && *part != "**") {
        return Err(PatternError::PartialRecursiveWildcard(pattern.to_owned()));
    }
    if pattern.contains(['[', ']', '{', '}', '!', '\\']) {
        return Err(PatternError::UnsupportedSyntax(pattern.to_owned()));
    }
    Ok(())
}

/// Why a line of an `allowed_signers` file is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SshSignerError {
    #[error("the entry has more than one line")]
    SeveralLines,
    #[error("the key type is missing, such as `ssh-ed25519`")]
    NoKeyType,
    #[error("the signer's name (principal) is missing before the key")]
    NoPrincipal,
    #[error("only a name and options are allowed before the key")]
    TooManyFields,
    #[error("the key is incomplete or invalid")]
    InvalidKey,
    #[error("the key is limited to the namespaces {namespaces}, which do not include git")]
    NotForGit { namespaces: String },
}

/// Checks the form of a line of an `allowed_signers` file: `PRINCIPALS [OPTIONS] KEY-TYPE KEY`.
pub fn check_ssh_signer(line: &str) -> Result<(), SshSignerError> {
    if line.lines().count() > 1 {
        return Err(SshSignerError::SeveralLines);
    }
    let fields = split_signer_fields(line);
    let type_index = match fields.iter().position(|field| is_key_type(field)) {
        None => return Err(SshSignerError::NoKeyType),
        Some(0) => return Err(SshSignerError::NoPrincipal),
        Some(index @ (1 | 2)) => index,
        Some(_) => return Err(SshSignerError::TooManyFields),
    };
    if !fields.get(type_index + 1).is_some_and(|key| is_key_of_type(&fields[type_index], key)) {
        return Err(SshSignerError::InvalidKey);
    }
    for options in &fields[1..type_index] {
        if let Some(namespaces) = namespaces_option(options)
            && !namespaces.split(',').any(|name| matches!(name, "git" | "*"))
        {
            return Err(SshSignerError::NotForGit { namespaces: namespaces.to_owned() });
        }
    }
    Ok(())
}

/// The value of `namespaces="…"` among the options of a signer.
fn namespaces_option(options: &str) -> Option<&str> {
    options.split("namespaces=\"").nth(1)?.split('"').next()
}

/// Splits a line at spaces, but not inside quotes.
fn split_signer_fields(line: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut is_in_quotes = false;
    for c in line.trim().chars() {
        is_in_quotes ^= c == '"';
        if is_in_quotes || !c.is_whitespace() {
            field.push(c);
        } else if !field.is_empty() {
            fields.push(std::mem::take(&mut field));
        }
    }
    fields.push(field);
    fields
}

fn is_key_type(field: &str) -> bool {
    field.strip_prefix("sk-").unwrap_or(field).starts_with("ssh-")
        || field.trim_start_matches("sk-").starts_with("ecdsa-sha2-")
}

/// Whether a base64-encoded SSH key has this type. The decoded key must begin with the length and the name of the type
/// (RFC 4253, 6.6).
fn is_key_of_type(key_type: &str, base64_key: &str) -> bool {
    use base64::Engine;
    let Ok(bytes) = base64::engine::general_purpose::STANDARD.decode(base64_key) else { return false };
    let length = bytes.first_chunk::<4>().map_or(0, |length| u32::from_be_bytes(*length) as usize);
    bytes.get(4..4usize.saturating_add(length)).is_some_and(|name| name == key_type.as_bytes())
        && bytes.len() > length + 4
}

// The names that earlier releases used.
#[doc(hidden)]
pub use self::{MAX_SIGNATURE_RULES as MAX_RULES, SignedPathMatcher as Covered};

#[deprecated = "use `SignedPathMatcher`"]
pub fn matches(pattern: &str, path: &[u8]) -> bool {
    SignedPathMatcher::new([&pattern.to_owned()]).matches(path)
}

#[deprecated = "use `check_pattern`"]
pub fn pattern_fault(pattern: &str) -> Option<(String, &'static str)> {
    check_pattern(pattern).err().map(|error| (error.to_string(), error.help()))
}

#[deprecated = "use `check_ssh_signer`"]
pub fn ssh_signer_fault(line: &str) -> Option<String> {
    check_ssh_signer(line).err().map(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_from_the_root_within_names_and_across_directories() {
        for (pattern, path, expected) in [
            ("**", "a/b/c.yaml", true),
            ("*", "a.yaml", true),
            ("*", "a/b.yaml", false),
            ("prod/**", "prod/a/b.yaml", true),
            ("prod/**", "prod", false),
            ("prod/**", "product/a.yaml", false),
            ("prod/", "prod/a/b.yaml", true),
            ("prod/", "prod", false),
            ("prod", "prod/a.yaml", false),
            ("**/db.yaml", "db.yaml", true),
            ("**/db.yaml", "a/b/db.yaml", true),
            ("**/db.yaml", "a/mydb.yaml", false),
            ("a/**/z.yaml", "a/z.yaml", true),
            ("a/**/z.yaml", "a/b/c/z.yaml", true),
            ("a/**/z.yaml", "ab/z.yaml", false),
            ("db-?.yaml", "db-1.yaml", true),
            ("db-?.yaml", "db-/.yaml", false),
            ("*.yaml", "a.yaml.bak", false),
            ("*a*a*b", "aaaaaaaaaaaaaaaaaaaaaaaaaaaaac", false),
        ] {
            assert_eq!(
                SignedPathMatcher::new(&[pattern.to_owned()]).matches(path.as_bytes()),
                expected,
                "{pattern} {path}"
            );
        }
        assert!(SignedPathMatcher::new(&["prod/*.yaml".to_owned()]).matches(b"prod/\xff.yaml"));
    }

    #[test]
    fn invalid_patterns_and_signers_are_reported() {
        for valid_text in ["**", "prod/**", "prod/", "**/a*.yaml", "a?c"] {
            assert_eq!(check_pattern(valid_text), Ok(()), "{valid_text}");
        }
        for invalid_text in ["", "/prod", "../x", "a//b", "prod**", "a/**b/c", "a[bc]", "!a", "{a,b}"] {
            assert!(check_pattern(invalid_text).is_err(), "{invalid_text}");
        }
        let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHJ7Ya5kZ0lZcWpYc0d6R2tVdkV4bWJvM2pPd1J6a3hC";
        let key_line = |prefix: &str| format!("{prefix}{key}");
        for valid_text in [
            key_line("ada@x "),
            key_line("ada@x,bob@x namespaces=\"git, file\" "),
            key_line("* valid-before=\"20300101\" ") + " ada",
        ] {
            assert_eq!(check_ssh_signer(&valid_text.replace("git, file", "git,file")), Ok(()), "{valid_text}");
        }
        for (invalid_text, expected_error) in [
            (key_line(""), SshSignerError::NoPrincipal),
            (key_line("ada@x namespaces=\"file\" "), SshSignerError::NotForGit { namespaces: "file".to_owned() }),
            (key_line("ada@x of the team "), SshSignerError::TooManyFields),
            ("ada@x ssh-ed25519".to_owned(), SshSignerError::InvalidKey),
            ("ada@x ssh-ed25519 AAAA".to_owned(), SshSignerError::InvalidKey),
            (key_line("ada@x ").replace("ssh-ed25519 ", "ssh-rsa "), SshSignerError::InvalidKey),
            ("ada@x".to_owned(), SshSignerError::NoKeyType),
            (key_line("ada@x ") + "\n" + &key_line("bob@x "), SshSignerError::SeveralLines),
        ] {
            assert_eq!(check_ssh_signer(&invalid_text), Err(expected_error), "{invalid_text}");
        }
    }
}
