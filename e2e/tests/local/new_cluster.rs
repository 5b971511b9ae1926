//! `hafen new` before a cluster exists.

use std::path::Path;
use std::process::Command;

fn hafen(dir: &Path, arguments: &str) -> bool {
    let mut command = Command::new(env!("CARGO_BIN_EXE_hafen"));
    command
        .args(arguments.split(' '))
        .current_dir(dir)
        .env("GIT_SSH_COMMAND", "false")
        .env("GIT_DEFAULT_HASH", "sha256");
    command.status().unwrap().success()
}

#[test]
fn names_and_addresses_give_a_valid_repository() {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = temp_dir.path();
    for nodes in ["a", "a=192.0.2.1/24", "a=192.0.2.1 --node a=192.0.2.2", "a=192.0.2.1 --node b=192.0.2.1"] {
        assert!(!hafen(dir, &format!("new cluster --node {nodes}")), "{nodes}");
        assert_eq!(dir.read_dir().unwrap().count(), 0);
    }
    assert!(hafen(dir, "new cluster --name prod --node a=192.0.2.1,2001:db8::1 --node b=192.0.2.2,2001:db8::2"));
    assert!(hafen(dir, "new service ntp --address 192.0.2.9/24 --nodes a,b --distribution rhel"));
    assert!(hafen(dir, "validate --agents snapshot"));
    let config = std::fs::read_to_string(dir.join(".git/config")).unwrap();
    assert!(config.contains("a:/var/lib/hafen/repo.git") && !config.contains("sha256"), "{config}");
}
