//! Installs the machines of an episode. They run hafen's own units, and the test can disturb their clocks, disks and
//! agents.

use super::case::Setup;
use super::faults::{set_agents_available, set_clock};
use crate::cluster::Cluster;
use crate::lab::{Lab, Node};
use crate::units::{install_hafen_units, install_hafen_units_on, write_file};
use std::fs;
use std::path::PathBuf;

/// The library of Debian's package `faketime`, below the library folder of the machine's architecture.
const FAKETIME_LIBRARY: &str = "faketime/libfaketimeMT.so.1";

/// A cluster without manifests.
pub fn install(setup: &Setup) -> Cluster {
    Cluster::with_systemd(setup.shape.node_count(), |lab| {
        fs::create_dir_all(lab.shared().join("chaos")).expect("the shared folder is writable");
        lab.build_library("stall");
        lab.start_watchdogs();
        for node in lab.nodes() {
            prepare_node(lab, node);
        }
        install_hafen_units(lab);
    })
}

/// Boots a new machine in the place of one that is off. It has not joined yet.
pub fn replace(lab: &Lab, node: Node<'_>) {
    node.erase_disk();
    node.on_without_daemon();
    prepare_node(lab, node);
    install_hafen_units_on(node);
}

fn prepare_node(lab: &Lab, node: Node<'_>) {
    set_clock(lab, node.name(), 0);
    set_agents_available(lab, node.name(), true);
    let folder = format!("/srv/shared/chaos/{}.agents", node.name());
    node.sh(&format!("mkdir -p /usr/lib/ocf/resource.d && ln -sfn {folder} /usr/lib/ocf/resource.d/chaos")).ok();
    // The test can change the daemon's wall clock, but not its monotonic clocks. The lab finds the daemon by its pid file.
    let drop_in = format!(
        "[Service]\nExecStart=\nExecStart=/bin/sh -c 'echo $$$$ >/run/stack.pid; : >>/dev/watchdog; exec env \
         LD_PRELOAD=/srv/shared/stall.so:/srv/shared/watchdog.so:{} DONT_FAKE_MONOTONIC=1 FAKETIME_CACHE_DURATION=1 \
         FAKETIME_TIMESTAMP_FILE=/srv/shared/.lab/%H.clock hafen agent'",
        faketime_library().display()
    );
    write_file(node, "/etc/systemd/system/hafen.service.d/chaos.conf", &drop_in);
}

fn faketime_library() -> PathBuf {
    let folders = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let library = folders.map(|folder| folder.path().join(FAKETIME_LIBRARY)).find(|path| path.exists());
    // Fail here: without the library, the report would count clock faults that never happened.
    library.unwrap_or_else(|| panic!("{FAKETIME_LIBRARY} is missing: `make deps` installs it"))
}
