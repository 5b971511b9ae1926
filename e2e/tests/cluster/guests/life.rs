//! Tests the life cycle of a guest, from pushing its document to destroying its disk.

use hafen_harness::checks::{assert_contains, event_count, wait_for_command};
use hafen_harness::cluster::WAIT_TIMEOUT;
use hafen_harness::console::browser::Browser;
use hafen_harness::console::{create_login_link, sign_in, signed_in_curl_command, submit_form_with_reason};
use hafen_harness::guests::{Hosts, guest, guest_without_disk_lock, virsh_migrate_command};
use hafen_harness::manifests::edit;

const EXTRA_GUEST_FIELDS: &str = ", networks: [{ bridge: br0 }], cloudInit: init.j2, cdrom: [www]";

#[test]
fn a_guest_lives_by_one_document() {
    let mut hosts = Hosts::new("");
    for node in ["n1", "n2", "n3"] {
        hosts.sh(node, "setsid python3 -m http.server -b 127.0.0.1 -d /srv/shared 8080 </dev/null >/dev/null 2>&1 &");
        wait_for_command(&hosts.cluster, node, "curl -fsI http://127.0.0.1:8080/writer.img");
    }
    hosts.manifests.insert("init.j2".into(), "#cloud-config\nhostname: {{ 6 * 7 }}".into());
    hosts.deploy("shop.yaml", &guest("shop", EXTRA_GUEST_FIELDS));
    let boot = hosts.wait_for_boot_id("shop");
    assert_eq!(hosts.wait_for_host("shop"), "n1");
    assert_contains(
        &hosts.sh("n2", "hafen vm list"),
        "shop  running  n1  1 CPU  32MiB  shop-root: 2MiB in /srv/shared",
    );
    assert_contains(&hosts.sh("n1", "cd /root/manifests; hafen render --of shop"), "ocf:hafen:VirtualMachine");
    hosts.sh("n1", "grep -a 'hostname: 42' /var/lib/libvirt/images/hafen/shop.seed.iso; ip link | grep 'master br0'");
    assert_contains(&hosts.sh("n3", "(sleep 1; printf q; sleep 1; printf '\\035') | hafen vm console shop"), "\nK ");
    assert_contains(&hosts.cluster.events("n1"), "root opened the serial console of shop");

    moves_and_changes_without_a_restart(&mut hosts);
    assert_eq!(hosts.wait_for_boot_id("shop"), boot);
    needs_no_libvirt_to_go_on_or_to_stop(&hosts);
    assert_eq!(hosts.power_off_request_count(), 0);
    boots_again_after_a_crash_and_a_power_cut(&hosts);
    has_its_disk_until_that_is_destroyed(&mut hosts);
}

fn moves_and_changes_without_a_restart(hosts: &mut Hosts) {
    hosts.sh("n1", "hafen drain n1");
    assert_ne!(hosts.wait_for_host("shop"), "n1");
    hosts.sh("n1", "hafen undrain n1 --return");
    assert_eq!(hosts.wait_for_host("shop"), "n1");

    let output_text = hosts.deploy(
        "shop.yaml",
        &guest("shop", EXTRA_GUEST_FIELDS).replace("32MiB", "48MiB").replace("size: 2MiB", "size: 3MiB"),
    );
    assert_contains(&output_text, "shop keeps running and gets 48MiB of memory at its next start");
    assert_contains(&hosts.sh("n2", "hafen status || true"), "shop gets 48MiB of memory at its next start");
    wait_for_command(
        &hosts.cluster,
        "n1",
        "virsh qemu-monitor-command shop '{\"execute\":\"query-block\"}' | grep 'virtual-size\":3145728'",
    );
    for (from, to, refusal) in [
        ("driver", "uuid: 11111111-2222-3333-4444-555555555555, driver", "is running with a different UUID"),
        ("/srv/shared", "/srv", "cannot move it"),
    ] {
        let mut changed_manifests = hosts.manifests.clone();
        edit(&mut changed_manifests, "shop.yaml", from, to);
        assert_contains(&hosts.cluster.push("n1", &changed_manifests, "").stdout, refusal);
    }

    let mut overcommitted_manifests = hosts.manifests.clone();
    overcommitted_manifests
        .insert("big.yaml".into(), ["a", "b", "c"].map(|name| guest(name, "").replace("32MiB", "1200MiB")).concat());
    edit(&mut overcommitted_manifests, "cluster.yaml", "hosts:", "survive: 1, hosts:");
    let push_output = hosts.cluster.push("n1", &overcommitted_manifests, "");
    assert!(!push_output.success() && push_output.stdout.contains("HA0701"), "{push_output:?}");

    hosts.sh("n1", "hafen move shop --to n2");
    hosts.sh("n2", &virsh_migrate_command("shop", "n1"));
    assert_eq!(hosts.wait_for_host("shop"), "n1");
}

fn needs_no_libvirt_to_go_on_or_to_stop(hosts: &Hosts) {
    let boot = hosts.wait_for_boot_id("shop");
    hosts.kill_libvirt("n2");
    assert_contains(&hosts.sh("n1", "! hafen move shop --to n2"), "n2 cannot take over: libvirt does not respond");
    hosts.kill_libvirt("n1");
    hosts.cluster.lab.node("n1").kill_daemon();
    hosts.cluster.lab.node("n1").start_daemon();
    assert_eq!((hosts.wait_for_host("shop"), hosts.wait_for_boot_id("shop")), ("n1".into(), boot));
    hosts.kill_libvirt("n1");
    hosts.sh("n3", "hafen vm stop shop");
    assert_eq!(hosts.hosts_running("shop"), [""; 0]);
    ["n1", "n2"].iter().for_each(|node| hosts.start_libvirt(node));
    hosts.sh("n3", "hafen cleanup shop && hafen vm start shop");
    assert_contains(&hosts.sh("n3", "hafen vm list"), "1 CPU  48MiB");
    let boot = hosts.wait_for_boot_id("shop");
    hosts.sh("n3", "hafen vm reboot shop");
    assert_ne!(hosts.wait_for_boot_id("shop"), boot);
}

fn boots_again_after_a_crash_and_a_power_cut(hosts: &Hosts) {
    let host = hosts.wait_for_host("shop");
    let first_boot = hosts.wait_for_boot_id("shop");
    hosts.sh(&host, "kill -9 $(cat /run/libvirt/qemu/shop.pid)");
    let second_boot = hosts.wait_for_boot_id("shop");
    let host = hosts.wait_for_host("shop");
    hosts.cluster.lab.node(&host).off();
    let third_boot = hosts.wait_for_boot_id("shop");
    assert!(first_boot != second_boot && second_boot != third_boot && hosts.wait_for_host("shop") != host);
    // The host itself begins with its stored state, in which it has never been away.
    let survivor = hosts.cluster.other_running_node(&host);
    hosts.cluster.lab.wait_until(WAIT_TIMEOUT, "the host is back", || hosts.cluster.online_nodes(&survivor).len() == 3);
}

fn has_its_disk_until_that_is_destroyed(hosts: &mut Hosts) {
    let disk = "/srv/shared/shop-root.raw";
    let document = hosts.manifests["shop.yaml"].clone();
    assert_contains(&hosts.sh("n1", "! hafen vm disk destroy shop-root"), "shop is using shop-root");
    hosts.sh("n1", &format!("hafen vm stop shop && mv {disk} {disk}.away && hafen vm start shop --no-wait"));
    wait_for_command(&hosts.cluster, "n1", "hafen events | grep 'will not create an empty one'");
    hosts.sh("n1", &format!("test ! -e {disk} && mv {disk}.away {disk}"));

    assert_contains(&hosts.deploy("shop.yaml", ""), "shop-root is no longer used, but is kept in /srv/shared");
    assert_contains(&hosts.sh("n2", "hafen vm disk destroy shop-root --dry-run"), "would destroy 3MiB in /srv/shared");
    let destroy_while_locked = format!(
        "! python3 -c \"import fcntl, os; f = open('{disk}', 'r+'); fcntl.lockf(f, fcntl.LOCK_EX); \
         exit(os.system('hafen vm disk destroy shop-root') != 0)\""
    );
    assert_contains(&hosts.sh("n2", &destroy_while_locked), "was not destroyed, because it is in use");
    hosts.sh("n2", &format!("cp {disk} {disk}.backup && hafen vm disk destroy shop-root && test ! -e {disk}"));

    let disk_checksum = hosts.sh("n1", &format!("mv {disk}.backup {disk} && sha256sum {disk}"));
    hosts.manifests.insert("shop.yaml".into(), document);
    hosts.cluster.push("n1", &hosts.manifests, "").ok();
    wait_for_command(&hosts.cluster, "n1", "hafen events | grep 'hafen disk adopt shop-root'");
    assert_eq!(hosts.sh("n1", &format!("sha256sum {disk}")), disk_checksum);
    let earlier_write = hosts.read_disk("shop").0;
    hosts.sh("n1", "hafen vm disk adopt shop-root && hafen cleanup shop");
    hosts.wait_for_boot_id("shop");
    assert!(hosts.read_disk("shop").0 > earlier_write);
}

/// Sets `frame.hasSentDelete` when the daemon has accepted input with the keysym of Delete, which is 0xffff. From then
/// on the page gets no response, as if the network had failed.
const NOTICE_DELETE_KEY_SCRIPT: &str = "
    const send = frame.defaultView.fetch.bind(frame.defaultView)
    frame.defaultView.fetch = async (url, options) => {
        const response = await send(url, options)
        const bytes = new Uint8Array(await options.body.arrayBuffer())
        frame.hasSentDelete ||= response.ok && bytes.join().includes('255,255')
        return frame.hasSentDelete ? null : response
    }";

#[test]
fn a_running_domain_is_taken_over_and_a_browser_has_its_screen() {
    let mut hosts = Hosts::new("");
    takes_over_from_pacemaker(&mut hosts);
    let cluster = &hosts.cluster;
    let link = create_login_link(&hosts.cluster, "n1", "");
    let browser = Browser::new(&cluster.lab);
    sign_in(&browser, &link);
    browser.open("/machines");
    browser.click("a[href='/new-machine']");
    browser.press("main [name=name]", "wiki");
    browser.run("for (const [name, value] of Object.entries({ memory: '32MiB', size: '2MiB', place: '/srv/shared', backups: '/srv/shared' })) document.querySelector(`[name=${name}]`).value = value");
    browser.check_accessibility("new-machine");
    browser.click("button.main");
    browser.wait_for_text("#edit .sum", "wiki");
    browser.replace("textarea", "cpus: 1", "driver: Emulated");
    browser.wait_for_text(".diff", "Emulated");
    browser.click("#apply");
    browser.wait_for_text(".said", "is applied");
    let boot = hosts.wait_for_boot_id("wiki");
    let host = hosts.wait_for_host("wiki");

    let frame_script = "const frame = document.querySelector('iframe')?.contentDocument;";
    let wait_for_script = |script: &str| {
        cluster
            .lab
            .wait_until(WAIT_TIMEOUT, script, || browser.run(&format!("{frame_script} return !!({script})")) == true)
    };
    browser.open("/machines/wiki?show=screen");
    wait_for_script("frame?.querySelector('canvas')?.width === 720");
    wait_for_script(
        "frame.querySelector('canvas').getContext('2d').getImageData(0, 0, 720, 32).data.some((part, at) => at % 4 < 3 && part > 99)",
    );
    browser.check_accessibility("machine");
    browser.click_in_frame("#full");
    wait_for_script("frame.fullscreenElement");
    browser.run("return document.exitFullscreen()");
    browser.click("a[href$=serial]");
    wait_for_script("frame?.querySelector('.xterm-rows')?.textContent.includes('W ')");
    assert_contains(&cluster.events("n2"), "opened the VNC console of wiki");
    let viewer_curl = signed_in_curl_command(cluster, &create_login_link(cluster, "n1", "--viewer"));
    assert_contains(
        &cluster
            .lab
            .client_sh(&format!(
                "{viewer_curl}/machines/wiki/console?screen=true -d '' -H 'Sec-Fetch-Site: same-origin'"
            ))
            .ok(),
        "read-only",
    );

    browser.click("main a[href*='operation=move']");
    submit_form_with_reason(&browser, "wiki");
    assert_eq!(browser.run("return location.pathname + location.search"), "/machines/wiki?show=serial");
    cluster.lab.wait_until(WAIT_TIMEOUT, "it has moved", || hosts.wait_for_host("wiki") != host);
    assert_eq!(hosts.wait_for_boot_id("wiki"), boot);
    for (operation, title, expected_state) in [("stop", "Stop wiki", "stopped"), ("start", "Start wiki", "running")] {
        browser.open("/machines");
        browser.check_accessibility("machines");
        browser.click(&format!("a[href*='operation={operation}'][href*=wiki]"));
        submit_form_with_reason(&browser, title);
        wait_for_command(cluster, "n1", &format!("hafen vm list | grep 'wiki *{expected_state}'"));
    }

    browser.open("/machines/wiki?show=screen");
    wait_for_script("frame?.querySelector('canvas')?.width === 720");
    browser.run(&format!("{frame_script} {NOTICE_DELETE_KEY_SCRIPT}"));
    browser.click_in_frame("#reset");
    wait_for_script("frame.hasSentDelete && frame.querySelector('#again:not([hidden])')");
    browser.click_in_frame("#again");
    wait_for_script("frame?.querySelector('#again[hidden]') && frame.querySelector('canvas')");
    is_backed_up_rebooted_and_deleted_in_the_browser(&hosts, &browser);
}

fn is_backed_up_rebooted_and_deleted_in_the_browser(hosts: &Hosts, browser: &Browser<'_>) {
    let operate = |operation: &str, title: &str| {
        browser.open("/machines/wiki");
        browser.click(&format!("main a[href*='operation={operation}']"));
        submit_form_with_reason(browser, title);
    };
    operate("backUpGuest", "Back up wiki");
    browser.wait_for_text("main", "Last backup");
    let boot = hosts.wait_for_boot_id("wiki");
    operate("rebootGuest", "Reboot wiki");
    wait_for_command(&hosts.cluster, "n1", "hafen events | grep 'wiki has shut down for its reboot'");
    hosts.wait_for_host("wiki");
    assert_ne!(hosts.wait_for_boot_id("wiki"), boot);
    operate("powerOffGuest", "Force wiki off");
    wait_for_command(&hosts.cluster, "n1", "hafen vm list | grep 'wiki *stopped'");

    browser.open("/machines/wiki");
    browser.click("main a[href*='remove=true']");
    browser.wait_for_text("#edit", "wiki-root is no longer used, but is kept");
    browser.click("#apply");
    browser.wait_for_text(".said", "is applied");
    wait_for_command(&hosts.cluster, "n1", "hafen vm disk list | grep 'unused, last used by wiki'");
}

/// The domain is defined on two hosts and runs on one, as under `VirtualDomain`.
fn takes_over_from_pacemaker(hosts: &mut Hosts) {
    guest_without_disk_lock(hosts, "erp");
    let xml = hosts.manifests.remove("erp.xml.j2").expect("it was made");
    let xml = xml.replace("{{ params.uuid }}", "11111111-2222-3333-4444-555555555555");
    std::fs::write(hosts.cluster.lab.shared().join("erp.xml"), xml).expect("it can be written");
    std::fs::write(hosts.cluster.lab.shared().join("cib.xml"), include_str!("cib.xml")).expect("it can be written");
    hosts.sh("n3", "virsh define /srv/shared/erp.xml");
    hosts.sh("n2", "virsh define /srv/shared/erp.xml && virsh start erp");
    let snapshot = "virsh snapshot-create-as erp 'before update' --disk-only --print-xml | \
                    sed 's,</domainsnapshot>,<state>disk-snapshot</state><creationTime>1</creationTime>,' >/tmp/snapshot.xml; \
                    (virsh dumpxml erp; echo '</domainsnapshot>') >>/tmp/snapshot.xml; \
                    virsh snapshot-create erp /tmp/snapshot.xml --redefine --disk-only";
    hosts.sh("n2", snapshot);
    let boot = hosts.wait_for_boot_id("erp");

    hosts.sh("n1", "hafen import pacemaker /srv/shared/cib.xml --out /tmp/imported || test $? = 1");
    for file in ["resources.yaml", "erp.xml.j2"] {
        hosts.manifests.insert(file.into(), hosts.sh("n1", &format!("cat /tmp/imported/{file}")));
    }
    assert_contains(&hosts.manifests["resources.yaml"], "kind: VirtualMachine");
    hosts.deploy("empty.yaml", "");
    assert_eq!(hosts.wait_for_host("erp"), "n2");
    ["n2", "n3"].iter().for_each(|node| wait_for_command(&hosts.cluster, node, "test ! -e /etc/libvirt/qemu/erp.xml"));
    hosts.sh("n1", "hafen move erp --to n3");
    assert_eq!((hosts.wait_for_host("erp"), hosts.wait_for_boot_id("erp")), ("n3".into(), boot));
    assert_eq!(event_count(&hosts.cluster, "n1", "Failed"), 0, "{}", hosts.cluster.events("n1"));
    hosts.sh("n2", "test -e '/var/lib/libvirt/images/hafen/erp.snapshots/before update.xml'");
}
