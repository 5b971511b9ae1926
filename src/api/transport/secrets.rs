//! Reads the secrets that the daemon shares with other servers: API tokens, and the secrets and URLs of
//! webhooks. Each is in its own file on this node.

use std::io::{self, Read};

/// The maximum size of a secret's file. Real tokens have a few hundred characters. The limit turns a file such as
/// `/dev/zero` into an error.
const MAX_SECRET_BYTES: u64 = 4096;

/// A secret that cannot be read. The message has the path, but never the content of the file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot read the secret in `{path}`: {problem}")]
pub struct SecretFileError {
    pub path: String,
    pub problem: SecretFileProblem,
}

/// What is wrong with the file of a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SecretFileProblem {
    /// The file cannot be opened. The string is the error message of the operating system.
    #[error("{0}")]
    Inaccessible(String),
    #[error("{0}")]
    Unreadable(io::ErrorKind),
    #[error("the file is larger than 4 KiB")]
    TooLong,
    #[error("the first line is empty")]
    Empty,
}

/// Reads a secret, which is the first line of its file, on a blocking thread.
pub async fn read_secret(path: &str) -> Result<String, SecretFileError> {
    let owned_path = path.to_owned();
    let result = match tokio::task::spawn_blocking(move || read_first_line(&owned_path)).await {
        Ok(result) => result,
        Err(error) => Err(SecretFileProblem::Inaccessible(error.to_string())),
    };
    result.map_err(|problem| SecretFileError { path: path.to_owned(), problem })
}

fn read_first_line(path: &str) -> Result<String, SecretFileProblem> {
    let file = std::fs::File::open(path).map_err(|error| SecretFileProblem::Inaccessible(error.to_string()))?;
    let mut text = String::new();
    file.take(MAX_SECRET_BYTES + 1)
        .read_to_string(&mut text)
        .map_err(|error| SecretFileProblem::Unreadable(error.kind()))?;
    if text.len() as u64 > MAX_SECRET_BYTES {
        return Err(SecretFileProblem::TooLong);
    }
    let line = text.lines().next().unwrap_or_default().trim_end();
    if line.is_empty() {
        return Err(SecretFileProblem::Empty);
    }
    Ok(line.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_secret_is_the_first_line_of_its_file_and_never_in_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let write_file = |name: &str, bytes: &[u8]| {
            let path = dir.path().join(name);
            std::fs::write(&path, bytes).unwrap();
            path.display().to_string()
        };
        assert_eq!(read_secret(&write_file("a", b"hunter22\r\n")).await.as_deref(), Ok("hunter22"));
        assert_eq!(read_secret(&write_file("b", b"hunter22\nmore")).await.as_deref(), Ok("hunter22"));
        for (name, bytes) in [("c", &b"\nhunter22"[..]), ("d", b""), ("e", b"hunter22\xff"), ("f", &[b'h'; 5000])] {
            let error = read_secret(&write_file(name, bytes)).await.unwrap_err().to_string();
            assert!(error.contains(name) && !error.contains("hunter22") && !error.contains("hhh"), "{error}");
        }
        assert!(read_secret("/dev/zero").await.is_err() && read_secret("/nowhere/secret").await.is_err());
    }
}
