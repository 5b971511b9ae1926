//! Runs hafen under its own systemd units, as the packages do.

use crate::lab::{Lab, Node};

pub fn write_file(node: Node<'_>, path: &str, text: &str) {
    node.sh(&format!("mkdir -p $(dirname {path}) && cat >{path} <<'FILE'\n{text}\nFILE")).ok();
}

/// Installs the repository's units, with the lab's paths, and makes hafen's unit start the daemon of the nodes.
pub fn install_hafen_units(lab: &Lab) {
    for node in lab.nodes() {
        install_hafen_units_on(node);
    }
}

pub fn install_hafen_units_on(node: Node<'_>) {
    let files = [
        ("hafen.service", include_str!("../../dist/hafen.service")),
        ("hafen-shutdown.service", include_str!("../../dist/hafen-shutdown.service")),
        ("hafen-dependencies.target", include_str!("../../dist/hafen-dependencies.target")),
        ("session-.scope.d/hafen.conf", include_str!("../../dist/sessions.conf")),
    ];
    for (name, text) in files {
        write_file(node, &format!("/etc/systemd/system/{name}"), &text.replace("/usr/bin/hafen", "/opt/hafen/hafen"));
    }
    use_installed_hafen_units(node);
}

/// Gives hafen's unit the lab's environment, and makes it start the daemon of the node.
pub fn use_installed_hafen_units(node: Node<'_>) {
    let path = "/opt/hafen:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    let drop_in = format!(
        "[Service]\nEnvironment=HAFEN_BOOT_ID_FILE=/run/hafen-boot-id OCF_ROOT=/usr/lib/ocf PATH={path}\n\
         StandardOutput=append:/var/log/hafen.log\nStandardError=append:/var/log/hafen.log\n"
    );
    write_file(node, "/etc/systemd/system/hafen.service.d/lab.conf", &drop_in);
    node.sh("systemctl daemon-reload").ok();
    node.set_daemon_command("systemctl start hafen hafen-shutdown");
}
