//! Reads the secrets of the daemon itself. Each is in its own file on this node.

use std::io::Read;

/// The longest secret. Tokens have some hundred characters, and the limit gives an error for a file such as
/// `/dev/zero`.
const MAX_SECRET_LEN: u64 = hafen_api::transport::webhook::MAX_SECRET_BYTES as u64;

/// Reads a secret: the first line of its file.
///
/// # Errors
///
/// A message for people, with the path but never with the content. The file cannot be read, is empty, is longer than 4
/// KiB, or is not text.
pub(super) fn read_secret(path: &str) -> Result<String, String> {
    let read_error = |cause: &dyn std::fmt::Display| format!("the secret in `{path}` cannot be read: {cause}");
    let file = std::fs::File::open(path).map_err(|error| read_error(&error))?;
    let mut text = String::new();
    file.take(MAX_SECRET_LEN + 1).read_to_string(&mut text).map_err(|error| read_error(&error.kind()))?;
    if text.len() as u64 > MAX_SECRET_LEN {
        return Err(read_error(&"it is longer than 4 KiB"));
    }
    match text.lines().next().map(str::trim_end).filter(|line| !line.is_empty()) {
        Some(line) => Ok(line.to_owned()),
        None => Err(read_error(&"its first line is empty")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_the_first_line_of_its_file_and_never_in_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, bytes: &[u8]| {
            let path = dir.path().join(name);
            std::fs::write(&path, bytes).unwrap();
            path.display().to_string()
        };
        assert_eq!(read_secret(&write("a", b"hunter22\r\n")).as_deref(), Ok("hunter22"));
        assert_eq!(read_secret(&write("b", b"hunter22\nmore")).as_deref(), Ok("hunter22"));
        for (name, bytes) in [("c", &b"\nhunter22"[..]), ("d", b""), ("e", b"hunter22\xff"), ("f", &[b'h'; 5000])] {
            let error = read_secret(&write(name, bytes)).unwrap_err();
            assert!(error.contains(name) && !error.contains("hunter22") && !error.contains("hhh"), "{error}");
        }
        assert!(read_secret("/dev/zero").is_err() && read_secret("/nowhere/secret").is_err());
    }
}
