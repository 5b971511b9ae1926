//! An ordinary user on the client host, who reaches the nodes through their sshd.
//!
//! The nodes have three accounts for that user: `ada` in the group `hafen`, `vera` in `hafen-view`, and `otto` in none.

use crate::cluster::WAIT_TIMEOUT;
use crate::lab::{Lab, Link, Output};
use crate::manifests::Manifests;
use crate::paths::hafen_binary;
use std::fs;
use tempfile::TempDir;

/// A host that runs sshd passes its enabled unit on to the nodes, so port 22 may be taken.
pub const SSH_PORT: u16 = 2222;

/// Creates the accounts and starts sshd. Call it before the daemons start, which read the groups.
pub fn prepare_nodes(lab: &Lab) {
    lab.node("n1")
        .sh("cd /srv/shared && for key in user-key host-key; do ssh-keygen -q -t ed25519 -N '' -f $key; done")
        .ok();
    for node in lab.nodes() {
        node.sh(&format!(
            "set -e; groupadd -f hafen; groupadd -f hafen-view
            useradd -mp '*' -G hafen ada; useradd -mp '*' -G hafen-view vera; useradd -mp '*' otto
            ln -sf /opt/hafen/hafen /usr/local/bin/hafen
            install -m 644 /srv/shared/user-key.pub /etc/authorized_keys; mkdir -p /run/sshd
            /usr/sbin/sshd -f /dev/null -p {SSH_PORT} -h /srv/shared/host-key -o AuthorizedKeysFile=/etc/authorized_keys"
        ))
        .ok();
    }
}

pub struct Workstation<'a> {
    lab: &'a Lab,
    home: TempDir,
}

impl<'a> Workstation<'a> {
    pub fn new(lab: &'a Lab) -> Self {
        let home = tempfile::tempdir().expect("there is a temporary directory");
        let path = home.path().display();
        let mut config = format!(
            "User ada\nPort {SSH_PORT}\nIdentityFile {path}/user-key\nUserKnownHostsFile {path}/known_hosts\n\
             StrictHostKeyChecking accept-new\nBatchMode yes\nLogLevel ERROR\n"
        );
        for node in lab.nodes() {
            config += &format!("Host {}\nHostName {}\n", node.name(), node.address(Link::Eth0));
        }
        fs::write(home.path().join("ssh_config"), config).expect("the directory is writable");
        let (shared, program) = (lab.shared(), hafen_binary().expect("hafen is built"));
        let (shared, program) = (shared.display(), program.display());
        lab.client_sh(&format!(
            "cd {path} && mkdir prod && cp {shared}/user-key {program} . && chown -R nobody {path}"
        ))
        .ok();
        let workstation = Self { lab, home };
        workstation
            .sh("git config --global user.name Ada && git config --global user.email ada@example.org &&
                git config --global core.sshCommand \"ssh -F $HOME/ssh_config\"")
            .ok();
        workstation
    }

    /// Runs a script as the user `nobody`, in the directory of the repository.
    pub fn sh(&self, script: &str) -> Output {
        let (home, script) = (self.home.path().display(), script.replace('\'', "'\\''"));
        let command = format!(
            "cd {home}/prod && exec setpriv --reuid nobody --regid nogroup --clear-groups \
             env -i HOME={home} PATH={home}:/usr/local/bin:/usr/bin bash -c '{script}'"
        );
        self.lab.client_sh_for(&command, 3 * WAIT_TIMEOUT)
    }

    pub fn write(&self, manifests: &Manifests) {
        for (name, text) in manifests {
            self.sh(&format!("mkdir -p $(dirname {name}) && cat >{name} <<'MANIFEST'\n{text}\nMANIFEST")).ok();
        }
    }
}
