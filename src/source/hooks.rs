//! The two hooks that `git receive-pack` runs: short shell scripts that call hafen.

use super::durable::replace_file;
use super::error::SourceError;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The git hooks that hafen installs. `pre-receive` validates a push and prints its plan. `proc-receive` proposes the
/// pushed commit as the cluster's new target.
pub(super) const HOOKS: [&str; 2] = ["pre-receive", "proc-receive"];

pub(super) fn are_installed(git_dir: &Path) -> bool {
    HOOKS.iter().all(|name| git_dir.join("hooks").join(name).exists())
}

/// Writes the hooks whose content or mode is wrong, each one atomically.
pub(super) fn install_hooks(git_dir: &Path, hafen_binary: &Path, socket: &Path) -> Result<(), SourceError> {
    let directory = git_dir.join("hooks");
    fs::create_dir_all(&directory)
        .map_err(|error| SourceError::io("creating the hooks directory", &directory, error))?;
    for name in HOOKS {
        let path = directory.join(name);
        let expected_script = hook_script(name, hafen_binary, socket);
        let is_executable = fs::metadata(&path).is_ok_and(|meta| meta.permissions().mode() & 0o111 == 0o111);
        if is_executable && fs::read(&path).is_ok_and(|existing_script| existing_script == expected_script) {
            continue;
        }
        replace_file(&path, &expected_script, 0o755)?;
    }
    Ok(())
}

fn hook_script(name: &str, hafen_binary: &Path, socket: &Path) -> Vec<u8> {
    let hafen_binary = shell_quote(hafen_binary);
    let mut text = b"#!/bin/sh\n# Written by hafen at every start; changes made here are lost.\n".to_vec();
    text.extend_from_slice(b"[ -x ");
    text.extend_from_slice(&hafen_binary);
    text.extend_from_slice(b" ] || { printf '%s is missing: push refused\\n' ");
    text.extend_from_slice(&hafen_binary);
    text.extend_from_slice(b" >&2; exit 1; }\nexec ");
    text.extend_from_slice(&hafen_binary);
    text.extend_from_slice(format!(" hook {name} --socket ").as_bytes());
    text.extend_from_slice(&shell_quote(socket));
    text.push(b'\n');
    text
}

/// Quotes a path as one word for the shell, whatever bytes it contains.
fn shell_quote(path: &Path) -> Vec<u8> {
    let mut quoted = vec![b'\''];
    for byte in path.as_os_str().as_bytes() {
        match byte {
            b'\'' => quoted.extend_from_slice(b"'\\''"),
            other => quoted.push(*other),
        }
    }
    quoted.push(b'\'');
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_with_spaces_and_quotes_stay_one_word() {
        let text = hook_script("pre-receive", Path::new("/opt/my hafen/it's"), Path::new("/run/a b.sock"));
        let text = String::from_utf8(text).unwrap();
        assert!(text.contains("exec '/opt/my hafen/it'\\''s' hook pre-receive --socket '/run/a b.sock'\n"), "{text}");
    }

    #[test]
    fn an_unchanged_hook_is_left_alone_and_a_changed_one_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let hafen_binary = Path::new("/bin/hafen");
        let socket = Path::new("/run/hafen.sock");
        install_hooks(directory.path(), hafen_binary, socket).unwrap();
        let hook = directory.path().join("hooks/proc-receive");
        let inode_of = |path: &Path| std::os::unix::fs::MetadataExt::ino(&fs::metadata(path).unwrap());
        let first_inode = inode_of(&hook);
        install_hooks(directory.path(), hafen_binary, socket).unwrap();
        assert_eq!(inode_of(&hook), first_inode);
        fs::write(&hook, "#!/bin/sh\nexit 0\n").unwrap();
        install_hooks(directory.path(), hafen_binary, socket).unwrap();
        assert_eq!(fs::read(&hook).unwrap(), hook_script("proc-receive", hafen_binary, socket));
        assert_eq!(fs::metadata(&hook).unwrap().permissions().mode() & 0o777, 0o755);
    }
}
