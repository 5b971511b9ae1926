//! Tests what is done to guests that run: checks of their hosts, media, backups, locked disks and health checks.

use hafen_harness::checks::{assert_contains, event_count, wait_for_command};
use hafen_harness::guests::{Hosts, guest};
use hafen_harness::manifests::document;

const BACKUP_FIELD: &str = ", backup: { directory: /srv/shared/backups, keep: 1 }";

#[test]
fn a_running_guest_gets_media_and_backups() {
    let mut hosts = Hosts::new("");
    hosts.deploy("shop.yaml", &guest("shop", BACKUP_FIELD));
    let boot = hosts.wait_for_boot_id("shop");
    a_missing_directory_is_found_before_and_by_a_backup(&hosts);
    no_backup_begins_that_would_fill_its_directory(&hosts);
    a_bridge_that_ignores_vlans_is_found(&mut hosts);
    a_medium_that_cannot_be_fetched_is_found(&mut hosts);
    media_change_and_follow_a_migration(&mut hosts);
    let backup = a_backup_replaces_the_previous_one_only_when_it_is_complete(&hosts);
    a_guest_whose_destination_is_drained_migrates_twice(&hosts);
    assert_eq!(hosts.wait_for_boot_id("shop"), boot);
    a_backup_runs_restored_or_as_it_is(&mut hosts, &backup);
    a_start_waits_for_a_locked_disk(&hosts);
    assert_eq!(event_count(&hosts.cluster, "n1", "Failed"), 0, "{}", hosts.cluster.events("n1"));
    an_unhealthy_guest_is_restarted(&mut hosts);
    a_guest_that_hangs_in_its_boot_can_be_powered_off(&hosts);
}

fn a_missing_directory_is_found_before_and_by_a_backup(hosts: &Hosts) {
    assert_contains(&hosts.sh("n2", "! hafen vm check"), "n3 cannot find /srv/shared/backups");
    assert_contains(&hosts.sh("n2", "! hafen vm backup shop"), "/srv/shared/backups does not exist");
    let status = hosts.sh("n2", "! hafen status");
    assert_contains(&status, "the last backup of shop failed");
    assert_contains(&status, "n3 cannot find /srv/shared/backups");
    assert_contains(&hosts.sh("n2", "mkdir /srv/shared/backups && hafen vm check"), "n3  ready  /srv/shared: ");
}

fn no_backup_begins_that_would_fill_its_directory(hosts: &Hosts) {
    let host = hosts.wait_for_host("shop");
    hosts.sh(&host, "mount -t tmpfs -o size=2m small /srv/shared/backups");
    assert_contains(&hosts.sh(&host, "! hafen vm backup shop"), "its directory has 2MiB free, but must have 6MiB");
    wait_for_command(&hosts.cluster, &host, "umount /srv/shared/backups");
}

fn a_bridge_that_ignores_vlans_is_found(hosts: &mut Hosts) {
    hosts.sh("n3", "ip link add br7 type bridge");
    let fields = format!("{BACKUP_FIELD}, networks: [{{ bridge: br7, vlan: 7 }}]");
    hosts.manifests.insert("shop.yaml".into(), guest("shop", &fields));
    hosts.cluster.push("n1", &hosts.manifests, "").ok();
    assert_contains(&hosts.sh("n1", "! hafen vm check"), "the bridge br7 of n3 ignores VLANs");
}

fn a_medium_that_cannot_be_fetched_is_found(hosts: &mut Hosts) {
    hosts.manifests.insert("shop.yaml".into(), guest("shop", &format!("{BACKUP_FIELD}, cdrom: [www]")));
    hosts.cluster.push("n1", &hosts.manifests, "").ok();
    assert_contains(&hosts.sh("n1", "! hafen vm check"), "n3 cannot fetch a CD-ROM of shop");
}

fn media_change_and_follow_a_migration(hosts: &mut Hosts) {
    let medium_in_drive = "virsh domblklist shop | grep 'sdu.*/var/lib/libvirt/images/hafen/'";
    hosts.sh("n1", "cd /srv/shared && mv writer.img intact.img && echo truncated >writer.img");
    hosts.manifests.insert("shop.yaml".into(), guest("shop", &format!("{BACKUP_FIELD}, cdrom: [writer]")));
    let plan = hosts.cluster.push("n1", &hosts.manifests, "").ok();
    assert_contains(&plan, "the CD-ROMs of shop are changed while it runs");
    assert_contains(&hosts.sh("n1", "! hafen vm check"), "n3 cannot fetch a CD-ROM of shop");
    hosts.sh("n1", "cd /srv/shared && mv intact.img writer.img && hafen vm check");
    wait_for_command(&hosts.cluster, "n1", "hafen events | grep 'the CD-ROMs of shop were changed'");
    wait_for_command(&hosts.cluster, "n3", "cmp /srv/shared/writer.img /var/lib/libvirt/images/hafen/*[0-9a-f]");
    hosts.sh("n1", "hafen move shop --to n2 && ! hafen vm list | grep 'next start'");
    hosts.sh("n2", medium_in_drive);
    hosts.deploy("shop.yaml", &guest("shop", BACKUP_FIELD));
    wait_for_command(&hosts.cluster, "n2", &format!("! {medium_in_drive}"));
}

/// Returns the path of the last backup.
fn a_backup_replaces_the_previous_one_only_when_it_is_complete(hosts: &Hosts) -> String {
    let back_up = || hosts.sh("n1", "hafen vm backup shop 2>/dev/null");
    let wait_for_only = |backup: &str| {
        wait_for_command(&hosts.cluster, "n1", &format!("test \"$(echo /srv/shared/backups/shop/*)\" = {backup}"));
    };
    let first_backup = back_up();
    assert_contains(&hosts.sh("n3", "hafen status || true"), "shop: backed up");
    assert_contains(&hosts.sh("n3", "hafen metrics"), "hafen_guest_backup_age_seconds{");

    // The wrapper of virsh holds the backup after its start, until the move has been granted.
    hosts.sh("n2", "cp /srv/shared/virsh /usr/local/bin/ && echo 'after backup-begin' >/run/hold");
    hosts.sh("n2", "hafen vm backup shop --no-wait");
    wait_for_command(&hosts.cluster, "n2", "test -e /run/held && hafen move shop --to n1 --no-wait");
    wait_for_command(&hosts.cluster, "n2", "hafen events | grep 'the backup of shop was aborted' && rm /run/hold");
    assert_eq!(hosts.wait_for_host("shop"), "n1");
    wait_for_only(&first_backup);

    let second_backup = back_up();
    wait_for_only(&second_backup);
    second_backup
}

fn a_guest_whose_destination_is_drained_migrates_twice(hosts: &Hosts) {
    hosts.sh("n1", "cp /srv/shared/virsh /usr/local/bin/ && echo 'before migrate' >/run/hold");
    hosts.sh("n1", "hafen move shop --to n2 --no-wait");
    wait_for_command(&hosts.cluster, "n1", "test -e /run/held");
    hosts.sh("n1", "hafen drain n2 --no-wait && rm /run/hold && hafen drain n2 && hafen undrain n2");
    assert_ne!(hosts.wait_for_host("shop"), "n2");
}

fn a_backup_runs_restored_or_as_it_is(hosts: &mut Hosts, backup: &str) {
    hosts.sh("n1", &format!("cp {backup}/root.qcow2 /srv/shared/old.qcow2"));
    hosts.sh("n1", "qemu-img convert -O vmdk /srv/shared/old.qcow2 /srv/shared/esx.vmdk");
    let guest_with_disk = |name: &str, disk: &str| {
        let fields = format!("memory: 32MiB, driver: Emulated, shutdownTimeout: 1s, disks: {{ root: {{ {disk} }} }}");
        document("VirtualMachine", name, &fields)
    };
    let documents = guest_with_disk("copy", &format!("restore: {backup}/root.qcow2, folder: /srv/shared"))
        + &guest_with_disk("old", "device: /srv/shared/old.qcow2, format: Qcow2")
        + &guest_with_disk("esx", "device: /srv/shared/esx.vmdk, format: Vmdk")
            .replace("memory", "os: Windows, memory");
    hosts.deploy("copies.yaml", &documents);
    hosts.wait_for_boot_id("copy");
    for name in ["old", "esx"] {
        let has_written = format!("virsh domblkstat {name} | grep 'wr_req [1-9]'");
        wait_for_command(&hosts.cluster, &hosts.wait_for_host(name), &has_written);
    }
    // The second backup begins only after the first has deleted those that have expired.
    hosts.deploy("copies.yaml", &guest_with_disk("look", &format!("device: {backup}/root.qcow2, format: Qcow2")));
    hosts.sh("n1", &format!("hafen vm backup shop && hafen vm backup shop && test -s {backup}/root.qcow2"));
    hosts.deploy("copies.yaml", "");
}

fn a_start_waits_for_a_locked_disk(hosts: &Hosts) {
    let hold_lock = "import fcntl, os, time; f = open('/srv/shared/shop-root.raw', 'r+'); fcntl.lockf(f, fcntl.LOCK_EX); \
                     os.system('hafen vm start shop --no-wait'); time.sleep(4)";
    hosts.sh("n1", &format!("hafen vm power-off shop && python3 -c \"{hold_lock}\""));
    hosts.wait_for_boot_id("shop");
}

fn an_unhealthy_guest_is_restarted(hosts: &mut Hosts) {
    let fields = ", health: { command: [sh, -c, '! rm /srv/shared/hung && test ! -e /srv/shared/hangs'], failures: 1 }, \
                  operations: { monitor: { interval: 1s } }";
    assert_contains(&hosts.deploy("shop.yaml", &guest("shop", fields)), "the new health check of shop applies at once");
    let boot = hosts.wait_for_boot_id("shop");
    hosts.sh("n1", "touch /srv/shared/hung");
    wait_for_command(&hosts.cluster, "n1", "hafen events | grep 'health check'");
    hosts.wait_for_host("shop");
    assert_ne!(hosts.wait_for_boot_id("shop"), boot);
}

fn a_guest_that_hangs_in_its_boot_can_be_powered_off(hosts: &Hosts) {
    hosts.sh("n1", "hafen vm power-off shop && touch /srv/shared/hangs && hafen vm start shop --no-wait");
    hosts.wait_for_boot_id("shop");
    hosts.sh("n1", "hafen vm power-off shop --timeout 30s");
    assert_eq!(hosts.hosts_running("shop"), [""; 0]);
}
