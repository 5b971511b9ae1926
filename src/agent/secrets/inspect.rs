//! Describes the file of a secret, so that nodes can compare their files without sending the secret.

use super::encrypt::{EncryptError, random_bytes};
use super::read_secret_file;
use ring::hmac;
use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const READ_BY_OTHERS: u32 = 0o004;
const SEARCH_BY_OTHERS: u32 = 0o001;

/// Random bytes for one comparison. They make its digests useless for any other purpose.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Salt([u8; 32]);

impl Salt {
    pub fn generate() -> Result<Self, EncryptError> {
        Ok(Self(*random_bytes()?))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SecretFileState {
    /// Equal for two files if they have the same secret, and were inspected with the same salt.
    pub salted_digest: Vec<u8>,
    pub is_readable_by_others: bool,
}

/// Returns `None` if the file is missing or has no valid secret. Whatever needs the secret reports that.
pub fn inspect_file(path: &Path, salt: Salt) -> Option<SecretFileState> {
    let real_path = std::fs::canonicalize(path).ok()?;
    let metadata = std::fs::metadata(&real_path).ok()?;
    if !metadata.is_file() {
        return None;
    }
    let secret = read_secret_file(&real_path).ok()?;
    let digest = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &salt.0), secret.as_bytes());
    let is_reachable = real_path.ancestors().skip(1).all(can_others_search);
    Some(SecretFileState {
        salted_digest: digest.as_ref().to_vec(),
        is_readable_by_others: is_reachable && metadata.mode() & READ_BY_OTHERS != 0,
    })
}

fn can_others_search(directory: &Path) -> bool {
    std::fs::metadata(directory).is_ok_and(|metadata| metadata.mode() & SEARCH_BY_OTHERS != 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{Permissions, set_permissions, write};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn the_digest_depends_on_the_salt_and_the_secret_but_not_on_a_final_newline() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let digest = |text: &str, salt: Salt| {
            write(file.path(), text).unwrap();
            inspect_file(file.path(), salt).unwrap().salted_digest
        };
        let salt = Salt::generate().unwrap();
        assert_eq!(digest("one", salt), digest("one\n", salt));
        assert_ne!(digest("one", salt), digest("two", salt));
        assert_ne!(digest("one", salt), digest("one", Salt::generate().unwrap()));
    }

    #[test]
    fn a_private_directory_protects_a_readable_file() {
        // The directory of `TMPDIR` may be private itself.
        let dir = tempfile::tempdir_in("/tmp").unwrap();
        let path = dir.path().join("secret");
        write(&path, "hush").unwrap();
        for (dir_mode, file_mode, expected) in [(0o755, 0o644, true), (0o755, 0o640, false), (0o700, 0o644, false)] {
            set_permissions(dir.path(), Permissions::from_mode(dir_mode)).unwrap();
            set_permissions(&path, Permissions::from_mode(file_mode)).unwrap();
            let state = inspect_file(&path, Salt::generate().unwrap()).unwrap();
            assert_eq!(state.is_readable_by_others, expected, "{dir_mode:o} {file_mode:o}");
        }
    }
}
