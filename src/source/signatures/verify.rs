//! Verifies the signature of one commit and finds its signer.
//!
//! The allowed signers are given as an `allowed_signers` file and as armored OpenPGP keys. The result is the commit's
//! signer, or the reason why the signature does not count. The verifier runs `ssh-keygen` and `gpg` with a temporary
//! `HOME` that contains only these signers, so that no key, setting or agent of the daemon's user has an influence. It
//! does not use `git verify-commit`, which checks whether a key was valid at the date in the commit: the owner of an
//! expired key could write an earlier date.
//!
//! Invariant: [`SignatureStatus::Good`] is returned only if the commit has exactly one signature, the signature covers
//! exactly this commit, and its key is listed and neither expired nor revoked at the present time.

use super::super::error::SourceError;
use super::super::process::{ProgramOutput, run_with_clean_environment};
use super::super::repo::{Repo, parse_oid};
use hafen_model::Revision;
use std::fmt;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The timeout of one run of `ssh-keygen` or `gpg`. Each computes for about a millisecond and uses no network.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(5);
/// The most principals (signer names) that are tried if an SSH key is listed under several.
const MAX_PRINCIPALS: usize = 8;
/// The maximum size of a signature. With a long RSA key it has 1 KiB.
const MAX_SIGNATURE_BYTES: usize = 64 * 1024;
/// The maximum length, in characters, of a program's output in a message.
const MAX_OUTPUT_CHARS: usize = 200;

/// The result of verifying the signature of a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SignatureStatus {
    None,
    Good(Signer),
    /// There is a signature, but it does not count. The text gives the reason.
    Untrusted(String),
}

/// Like [`SignatureStatus`], but with the reason for a rejection as a value instead of a text.
pub(super) enum Verification {
    Unsigned,
    Good(Signer),
    Untrusted(SignatureRejection),
}

impl From<Verification> for SignatureStatus {
    fn from(verification: Verification) -> Self {
        match verification {
            Verification::Unsigned => Self::None,
            Verification::Good(signer) => Self::Good(signer),
            Verification::Untrusted(rejection) => Self::Untrusted(rejection.to_string()),
        }
    }
}

/// The signer of a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signer {
    /// The name in the list of signers; for OpenPGP the name in the key.
    pub name: String,
    /// `SHA256:…` for an SSH key, the fingerprint for an OpenPGP key.
    pub key: String,
}

impl fmt::Display for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.key)
    }
}

/// Verifies signatures against the signers of one rule. It writes their keys for `ssh-keygen` and `gpg` to a temporary
/// directory, which is removed when the verifier is dropped.
pub(super) struct SignatureVerifier {
    repo: Repo,
    directory: PathBuf,
    has_ssh_signers: bool,
    has_gpg_keys: bool,
    /// Whether the OpenPGP keys were already imported into the keyring.
    is_keyring_imported: std::cell::Cell<bool>,
}

impl Drop for SignatureVerifier {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}

impl SignatureVerifier {
    pub(super) fn new(repo: &Repo, rule_index: usize, ssh_signers: &str, gpg_keys: &str) -> Result<Self, SourceError> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let verifier_id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let directory = repo.signature_temp_dir().join(format!("{}-{verifier_id}-{rule_index}", std::process::id()));
        let to_source_error = |error| SourceError::io("checking signatures", &directory, error);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(to_source_error)?;
        let verifier = Self {
            repo: repo.clone(),
            directory: directory.clone(),
            has_ssh_signers: !ssh_signers.trim().is_empty(),
            has_gpg_keys: !gpg_keys.trim().is_empty(),
            is_keyring_imported: false.into(),
        };
        fs::write(directory.join("allowed"), format!("{}\n", ssh_signers.trim())).map_err(to_source_error)?;
        fs::write(directory.join("keys"), gpg_keys).map_err(to_source_error)?;
        Ok(verifier)
    }

    /// Verifies the signature of one commit. Fails after the deadline.
    pub(super) fn verify(&self, revision: &Revision, deadline: Instant) -> Result<Verification, SourceError> {
        let git = self.repo.open_libgit2()?;
        let (signature, content) = match git.extract_signature(&parse_oid(revision)?, None) {
            Ok(extracted) => extracted,
            Err(error) if error.code() == git2::ErrorCode::NotFound => return Ok(Verification::Unsigned),
            Err(error) => return Err(self.repo.git_error("reading a signature", error)),
        };
        if signature.len() > MAX_SIGNATURE_BYTES {
            return Ok(Verification::Untrusted(SignatureRejection::TooLarge));
        }
        self.write_file("signature", &signature)?;
        self.write_file("content", &content)?;
        let text = String::from_utf8_lossy(&signature);
        if text.starts_with("-----BEGIN SSH SIGNATURE-----") {
            self.verify_ssh(deadline)
        } else if text.starts_with("-----BEGIN PGP SIGNATURE-----") {
            self.verify_gpg(deadline)
        } else {
            Ok(Verification::Untrusted(SignatureRejection::UnknownFormat))
        }
    }

    /// Verifies an SSH signature (ssh-keygen(1)): `find-principals` lists the names of the key's owners, and `verify`
    /// checks the signature for one name. Both use the present time.
    fn verify_ssh(&self, deadline: Instant) -> Result<Verification, SourceError> {
        let check_output = self.ssh_keygen(&["-Y", "check-novalidate", "-n", "git", "-s", "signature"], deadline)?;
        if !check_output.status.success() {
            let program_error = last_stderr_line(&check_output);
            return Ok(Verification::Untrusted(SignatureRejection::BadSshSignature { program_error }));
        }
        // The output is `Good "git" signature with ED25519 key SHA256:…`.
        let stdout = String::from_utf8_lossy(&check_output.stdout).into_owned();
        let key = stdout.split_whitespace().rfind(|word| word.starts_with("SHA256:")).unwrap_or("unknown").to_owned();
        if !self.has_ssh_signers {
            return Ok(Verification::Untrusted(SignatureRejection::NoSshSigners { key }));
        }
        let principals_output =
            self.ssh_keygen(&["-Y", "find-principals", "-f", "allowed", "-s", "signature"], deadline)?;
        let principals = if principals_output.status.success() {
            String::from_utf8_lossy(&principals_output.stdout)
        } else {
            "".into()
        };
        for name in principals.lines().take(MAX_PRINCIPALS) {
            let verify_output = self
                .ssh_keygen(&["-Y", "verify", "-n", "git", "-f", "allowed", "-I", name, "-s", "signature"], deadline)?;
            if verify_output.status.success() {
                return Ok(Verification::Good(Signer { name: printable(name), key }));
            }
        }
        let stderr_line = last_stderr_line(&principals_output);
        let has_detail = !stderr_line.is_empty() && !stderr_line.contains("No principal matched");
        let program_error = has_detail.then_some(stderr_line);
        Ok(Verification::Untrusted(SignatureRejection::UnknownSshKey { key, program_error }))
    }

    fn ssh_keygen(&self, args: &[&str], deadline: Instant) -> Result<ProgramOutput, SourceError> {
        let content = self.directory.join("content");
        let stdin =
            fs::File::open(&content).map_err(|error| SourceError::io("checking signatures", &content, error))?;
        self.run("ssh-keygen", args, stdin.into(), deadline)
    }

    /// Verifies an OpenPGP signature. GnuPG's doc/DETAILS explains the status lines. All imported keys are trusted,
    /// because the rule has listed them.
    fn verify_gpg(&self, deadline: Instant) -> Result<Verification, SourceError> {
        if !self.has_gpg_keys {
            return Ok(Verification::Untrusted(SignatureRejection::NoGpgSigners));
        }
        if !self.is_keyring_imported.get() {
            // Ignore the result: some of the keys may be unusable, and the verification below decides.
            self.run_gpg(&["--import", "keys"], deadline)?;
            self.is_keyring_imported.set(true);
        }
        let verify_output = self.run_gpg(&["--verify", "signature", "content"], deadline)?;
        let status = String::from_utf8_lossy(&verify_output.stdout).into_owned();
        match parse_gpg_status(&status) {
            Ok(signer) => Ok(Verification::Good(signer)),
            Err(rejection) => Ok(Verification::Untrusted(rejection)),
        }
    }

    fn run_gpg(&self, args: &[&str], deadline: Instant) -> Result<ProgramOutput, SourceError> {
        let mut all_args = vec![
            "--homedir",
            ".",
            "--no-options",
            "--batch",
            "--no-tty",
            "--no-autostart",
            "--disable-dirmngr",
            "--no-auto-key-retrieve",
            "--no-auto-check-trustdb",
            "--trust-model",
            "always",
            "--status-fd",
            "1",
        ];
        all_args.extend(args);
        self.run("gpg", &all_args, Stdio::null(), deadline)
    }

    fn run(
        &self,
        program: &'static str,
        args: &[&str],
        stdin: Stdio,
        deadline: Instant,
    ) -> Result<ProgramOutput, SourceError> {
        let time_left = deadline.saturating_duration_since(Instant::now()).min(PROGRAM_TIMEOUT);
        let timeout_error = SourceError::TimedOut { command: "verify-commit", timeout: time_left };
        if time_left.is_zero() {
            return Err(timeout_error);
        }
        run_with_clean_environment(program, args, &self.directory, stdin, time_left)?.ok_or(timeout_error)
    }

    fn write_file(&self, name: &str, bytes: &[u8]) -> Result<(), SourceError> {
        let path: &Path = &self.directory.join(name);
        fs::write(path, bytes).map_err(|error| SourceError::io("checking signatures", path, error))
    }
}

/// Why the signature of a commit is not accepted. `program_error` is the last line that `ssh-keygen` wrote to stderr.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SignatureRejection {
    #[error("the signature is too large")]
    TooLarge,
    #[error("the signature is not in SSH or OpenPGP format")]
    UnknownFormat,
    #[error("the signature does not match this commit ({program_error})")]
    BadSshSignature { program_error: String },
    #[error("it is an SSH signature (key {key}), but the rule lists no SSH signer")]
    NoSshSigners { key: String },
    #[error(
        "the SSH key {key} is not listed as a currently valid signer for git{}",
        program_error.as_ref().map(|error| format!(" ({error})")).unwrap_or_default()
    )]
    UnknownSshKey { key: String, program_error: Option<String> },
    #[error("it is an OpenPGP signature, but the rule lists no OpenPGP key")]
    NoGpgSigners,
    #[error("there is more than one OpenPGP signature")]
    SeveralGpgSignatures,
    #[error("the signature does not match this commit (OpenPGP key {key})")]
    BadGpgSignature { key: String },
    #[error("its key is revoked (OpenPGP key {key})")]
    RevokedGpgKey { key: String },
    #[error("its key has expired (OpenPGP key {key})")]
    ExpiredGpgKey { key: String },
    #[error("the signature has expired (OpenPGP key {key})")]
    ExpiredGpgSignature { key: String },
    #[error("the OpenPGP key {key} is not listed as a signer")]
    UnknownGpgKey { key: String },
    #[error("the OpenPGP signature could not be verified")]
    InconclusiveGpgOutput,
}

/// Finds the signer in the status lines of `gpg --verify`.
fn parse_gpg_status(status: &str) -> Result<Signer, SignatureRejection> {
    let lines: Vec<&str> = status.lines().filter_map(|line| line.strip_prefix("[GNUPG:] ")).collect();
    if lines.iter().filter(|line| line.starts_with("NEWSIG")).count() > 1 {
        return Err(SignatureRejection::SeveralGpgSignatures);
    }
    if let Some(key) = gpg_status_key_id(&lines, "BADSIG") {
        return Err(SignatureRejection::BadGpgSignature { key });
    }
    if let Some(key) = gpg_status_key_id(&lines, "REVKEYSIG") {
        return Err(SignatureRejection::RevokedGpgKey { key });
    }
    if let Some(key) = gpg_status_key_id(&lines, "EXPKEYSIG") {
        return Err(SignatureRejection::ExpiredGpgKey { key });
    }
    if let Some(key) = gpg_status_key_id(&lines, "EXPSIG") {
        return Err(SignatureRejection::ExpiredGpgSignature { key });
    }
    if let Some(key) = gpg_status_key_id(&lines, "NO_PUBKEY").or_else(|| gpg_status_key_id(&lines, "ERRSIG")) {
        return Err(SignatureRejection::UnknownGpgKey { key });
    }
    let goodsig_arguments = gpg_status_arguments(&lines, "GOODSIG").ok_or(SignatureRejection::InconclusiveGpgOutput)?;
    let validsig_arguments =
        gpg_status_arguments(&lines, "VALIDSIG").ok_or(SignatureRejection::InconclusiveGpgOutput)?;
    let name = goodsig_arguments.split_once(' ').map_or("", |(_, name)| name);
    // The last word is the fingerprint of the primary key.
    let key = validsig_arguments.split(' ').next_back().unwrap_or_default();
    Ok(Signer { name: printable(name), key: printable(key) })
}

/// The rest of the first status line with this keyword.
fn gpg_status_arguments<'a>(lines: &[&'a str], keyword: &str) -> Option<&'a str> {
    for line in lines {
        let (line_keyword, arguments) = line.split_once(' ').unwrap_or((line, ""));
        if line_keyword == keyword {
            return Some(arguments.trim());
        }
    }
    None
}

/// The id of the key in the first status line with this keyword.
fn gpg_status_key_id(lines: &[&str], keyword: &str) -> Option<String> {
    gpg_status_arguments(lines, keyword)?.split(' ').next().map(printable)
}

fn last_stderr_line(output: &ProgramOutput) -> String {
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    printable(text.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or_default())
}

fn printable(text: &str) -> String {
    text.trim().chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_OUTPUT_CHARS).collect()
}
