//! Tests a Debian cloud image on hosts with Debian's defaults. These tests are slow, so only `make guest-test` runs
//! them.

use hafen_harness::checks::{assert_contains, event_count, wait_for_command};
use hafen_harness::console::browser::Browser;
use hafen_harness::console::{create_login_link, sign_in};
use hafen_harness::guests::{Hosts, guest};
use hafen_harness::lab::Output;
use hafen_harness::manifests::{document, edit};
use hafen_harness::paths::repository_path;
use std::time::Duration;

/// An emulated Debian needs one to two minutes on an idle machine.
const BOOT_TIMEOUT: Duration = Duration::from_secs(600);
const SHOP_ADDRESS: &str = "10.77.0.50";

fn try_ssh(hosts: &Hosts, address: &str, command: &str) -> Output {
    let key = hosts.cluster.lab.shared().join("key");
    let options =
        "-F none -o BatchMode=yes -o ConnectTimeout=10 -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null";
    hosts.cluster.lab.client_sh(&format!("ssh -q {options} -i {key:?} admin@{address} '{command}'"))
}

/// Runs a command in a guest as soon as it lets the user in.
#[track_caller]
fn ssh(hosts: &Hosts, address: &str, command: &str) -> String {
    hosts.cluster.lab.wait_until(BOOT_TIMEOUT, "the user can log in", || {
        std::thread::sleep(Duration::from_secs(2));
        try_ssh(hosts, address, "true").success()
    });
    try_ssh(hosts, address, command).ok()
}

/// `ssh n2` works, but a migration uses the address on the second link.
fn the_check_finds_unknown_host_keys(hosts: &Hosts) {
    let findings = hosts.sh("n1", "! hafen vm check");
    assert_contains(&findings, "no guest can move live from n1 to n2");
    assert_contains(&findings, "virsh -c qemu+ssh://10.78.0.12/system uri");
    assert_contains(&findings, "n1 has no KVM");
    for node in ["n1", "n2", "n3"] {
        hosts.sh(node, "ssh-keyscan 10.78.0.11 10.78.0.12 10.78.0.13 >/etc/ssh/ssh_known_hosts");
    }
}

fn create_in_browser(hosts: &mut Hosts) {
    let public_key = hosts.sh("n1", "cat /srv/shared/key.pub");
    let link = create_login_link(&hosts.cluster, "n1", "");
    let browser = Browser::new(&hosts.cluster.lab);
    sign_in(&browser, &link);
    browser.open("/new-machine");
    browser.wait_for_text("#free", "2GiB");
    browser.run("for (const name of ['memory', 'size']) document.querySelector(`[name=${name}]`).value = ''");
    for (field, text) in [
        ("name", "shop"),
        ("memory", "384MiB"),
        ("driver", "emulated"),
        ("image", "debian-12"),
        ("size", "2GiB"),
        ("data", "8MiB"),
        ("place", "/srv/shared"),
        ("bridge", "br0"),
        ("address", &format!("{SHOP_ADDRESS}/24")),
        ("keys", &public_key),
        ("backups", "/srv/shared/backups"),
    ] {
        browser.press(&format!("main [name={field}]"), text);
    }
    browser.click("button.main");
    browser.wait_for_text("#edit", "disk shop-root is created in /srv/shared with 2GiB");
    browser.click("#apply");
    browser.wait_for_text(".said", "is applied");
    // Later pushes of this test must build on the browser's commit.
    let pull = "cd /root/manifests && git pull -q /var/lib/hafen/repo.git main";
    wait_for_command(&hosts.cluster, "n1", &format!("{pull} && test -e shop.yaml"));
    hosts.manifests.insert("shop.yaml".into(), hosts.sh("n1", "cat /root/manifests/shop.yaml"));
}

#[test]
#[ignore = "make guest-test"]
fn a_guest_from_the_browser_is_moved_backed_up_and_restored() {
    let mut hosts = Hosts::with_debian_defaults();
    let image = repository_path("target/cloud-image/debian-12.qcow2");
    std::fs::copy(image, hosts.cluster.lab.shared().join("debian.qcow2")).expect("`make guest-test` builds it");
    let sha512 = hosts.sh("n1", "mkdir /srv/shared/backups && sha512sum </srv/shared/debian.qcow2 | cut -c-128");
    let images = format!("images: {{ debian-12: {{ file: /srv/shared/debian.qcow2, sha512: \"{sha512}\" }},");
    edit(&mut hosts.manifests, "cluster.yaml", "images: {", &images);
    hosts.deploy("empty.yaml", "");
    the_check_finds_unknown_host_keys(&hosts);

    create_in_browser(&mut hosts);
    let boot_id_command = "cat /proc/sys/kernel/random/boot_id";
    let boot_id = ssh(&hosts, SHOP_ADDRESS, &format!("echo kept | sudo tee /srv/file >/dev/null && {boot_id_command}"));
    let first_host = hosts.wait_for_host("shop");
    assert_eq!(hosts.sh(&first_host, "ps -o user:20= -p $(cat /run/libvirt/qemu/shop.pid)"), "libvirt-qemu");
    wait_for_command(&hosts.cluster, "n2", &format!("hafen vm list | grep {SHOP_ADDRESS}"));
    assert_contains(&hosts.sh("n2", "hafen vm check"), "n3  ready");

    let second_host = hosts.cluster.other_running_node(&first_host);
    hosts.sh("n1", &format!("hafen move shop --to {second_host}"));
    assert_eq!(
        (hosts.wait_for_host("shop"), ssh(&hosts, SHOP_ADDRESS, boot_id_command)),
        (second_host.clone(), boot_id)
    );

    // Only the freeze writes this file to the disk before the backup.
    let writer = "while :; do head -c 1M /dev/urandom >noise; sync noise; sleep 0.2; done";
    ssh(&hosts, SHOP_ADDRESS, &format!("({writer}) >/dev/null 2>&1 & echo cached >unsynced"));
    let backup_output = hosts.sh("n1", "hafen vm backup shop");
    assert!(!backup_output.contains("warning"), "{backup_output}");
    let backup = backup_output.lines().last().expect("it prints the path").to_owned();
    assert_eq!(hosts.sh("n1", &format!("ls {backup}")), "data.qcow2\nroot.qcow2");
    ssh(&hosts, SHOP_ADDRESS, "echo later >later && sync");

    hosts.cluster.lab.node(&second_host).off();
    assert_eq!(ssh(&hosts, SHOP_ADDRESS, "cat /srv/file later"), "kept\nlater");
    assert_ne!(hosts.wait_for_host("shop"), second_host);

    let login =
        format!("login: {{ user: admin, sshKeys: [\"{}\"] }}", hosts.sh(&first_host, "cat /srv/shared/key.pub"));
    let fields = format!(
        "memory: 384MiB, driver: Emulated, {login}, networks: [{{ bridge: br0, address: 10.77.0.51/24 }}], \
         disks: {{ root: {{ restore: {backup}/root.qcow2, folder: /srv/shared }} }}"
    );
    hosts.sh("n1", "test -d /root/manifests || git clone -q /var/lib/hafen/repo.git /root/manifests");
    hosts.deploy("copy.yaml", &document("VirtualMachine", "copy", &fields));
    assert_eq!(
        ssh(&hosts, "10.77.0.51", "test ! -e later && cat /srv/file unsynced && hostname"),
        "kept\ncached\ncopy"
    );
    assert_eq!(ssh(&hosts, SHOP_ADDRESS, "cat /srv/file"), "kept");

    hosts.deploy("copy.yaml", &document("VirtualMachine", "copy", &fields.replace("10.77.0.51", "10.77.0.52")));
    hosts.sh("n1", "hafen vm power-off shop && hafen vm reboot copy");
    assert_contains(
        &ssh(&hosts, "10.77.0.52", "sudo journalctl --boot=-1 --grep=guest-shutdown"),
        "guest-shutdown called",
    );
    assert_eq!(event_count(&hosts.cluster, "n1", "Failed"), 0, "{}", hosts.cluster.events("n1"));
}

#[test]
#[ignore = "make guest-test"]
fn the_tpm_and_the_uefi_variables_of_a_guest_follow_it() {
    let mut hosts = Hosts::with_debian_defaults();
    let fields = ", os: Windows, firmware: Uefi, secureBoot: false, tpm: true";
    hosts.deploy("desk.yaml", &guest("desk", fields).replace("32MiB", "128MiB"));
    let first_host = hosts.wait_for_host("desk");
    let state_file = "/srv/shared/desk.tpm/tpm2/tpm2-00.permall";
    hosts.sh(
        "n1",
        &format!("test -s {state_file} && test -s /srv/shared/desk.nvram && touch /srv/shared/desk.tpm/tpm2/same"),
    );
    let second_host = hosts.cluster.other_running_node(&first_host);
    hosts.sh("n1", &format!("hafen move desk --to {second_host}"));
    assert_eq!(hosts.wait_for_host("desk"), second_host);
    hosts.sh("n1", &format!("test -s {state_file} && test -e /srv/shared/desk.tpm/tpm2/same"));
    assert_eq!(event_count(&hosts.cluster, "n1", "Failed"), 0, "{}", hosts.cluster.events("n1"));
}
