//! The life of a guest, from its document to its destroyed disk.

use hafen_harness::checks::{has, until};
use hafen_harness::cluster::SOON;
use hafen_harness::console::browser::Browser;
use hafen_harness::console::{agree, curl, login, sign_in};
use hafen_harness::guests::{Hosts, by_hand, guest, unlocked};
use hafen_harness::manifests::edit;

const MORE: &str = ", networks: [{ bridge: br0 }], cloudInit: init.j2, cdrom: [www]";

#[test]
fn a_guest_lives_by_one_document() {
    let mut hosts = Hosts::new("");
    for node in ["n1", "n2", "n3"] {
        hosts.sh(node, "setsid python3 -m http.server -b 127.0.0.1 -d /srv/shared 8080 </dev/null >/dev/null 2>&1 &");
        until(&hosts.cluster, node, "curl -fsI http://127.0.0.1:8080/writer.img");
    }
    hosts.manifests.insert("init.j2".into(), "#cloud-config\nhostname: {{ 6 * 7 }}".into());
    hosts.deploy("shop.yaml", &guest("shop", MORE));
    let boot = hosts.boot_of("shop");
    assert_eq!(hosts.host_of("shop"), "n1");
    has(&hosts.sh("n2", "hafen vm list"), "shop  running  n1  1 CPU  32MiB  shop-root: 2MiB in /srv/shared");
    has(&hosts.sh("n1", "cd /root/manifests; hafen render --of shop"), "ocf:hafen:VirtualMachine");
    hosts.sh("n1", "grep -a 'hostname: 42' /var/lib/libvirt/images/hafen/shop.seed.iso; ip link | grep 'master br0'");
    has(&hosts.sh("n3", "(sleep 1; printf q; sleep 1; printf '\\035') | hafen vm console shop"), "\nK ");
    has(&hosts.cluster.events("n1"), "root opened the serial console of shop");

    moves_and_changes_without_a_restart(&mut hosts);
    assert_eq!(hosts.boot_of("shop"), boot);
    needs_no_libvirt_to_go_on_or_to_stop(&hosts);
    assert_eq!(hosts.fenced(), 0);
    boots_again_after_a_crash_and_a_power_cut(&hosts);
    has_its_disk_until_that_is_destroyed(&mut hosts);
}

fn moves_and_changes_without_a_restart(hosts: &mut Hosts) {
    hosts.sh("n1", "hafen drain n1");
    assert_ne!(hosts.host_of("shop"), "n1");
    hosts.sh("n1", "hafen undrain n1 --return");
    assert_eq!(hosts.host_of("shop"), "n1");

    let said =
        hosts.deploy("shop.yaml", &guest("shop", MORE).replace("32MiB", "48MiB").replace("size: 2MiB", "size: 3MiB"));
    has(&said, "shop runs on, and gets 48MiB of memory at its next start");
    has(&hosts.sh("n2", "hafen status || true"), "shop gets 48MiB of memory at its next start");
    until(
        &hosts.cluster,
        "n1",
        "virsh qemu-monitor-command shop '{\"execute\":\"query-block\"}' | grep 'virtual-size\":3145728'",
    );
    for (from, to, refusal) in [
        ("driver", "uuid: 11111111-2222-3333-4444-555555555555, driver", "runs with another UUID"),
        ("/srv/shared", "/srv", "does not move it"),
    ] {
        let mut changed = hosts.manifests.clone();
        edit(&mut changed, "shop.yaml", from, to);
        has(&hosts.cluster.push("n1", &changed, "").stdout, refusal);
    }

    let mut crowded = hosts.manifests.clone();
    crowded.insert("big.yaml".into(), ["a", "b", "c"].map(|name| guest(name, "").replace("32MiB", "1200MiB")).concat());
    edit(&mut crowded, "cluster.yaml", "hosts:", "survive: 1, hosts:");
    let refused = hosts.cluster.push("n1", &crowded, "");
    assert!(!refused.success() && refused.stdout.contains("room"), "{refused:?}");

    hosts.sh("n1", "hafen move shop --to n2");
    hosts.sh("n2", &by_hand("shop", "n1"));
    assert_eq!(hosts.host_of("shop"), "n1");
}

fn needs_no_libvirt_to_go_on_or_to_stop(hosts: &Hosts) {
    let boot = hosts.boot_of("shop");
    hosts.kill_libvirt("n2");
    has(&hosts.sh("n1", "! hafen move shop --to n2"), "on n2: libvirt does not answer");
    hosts.kill_libvirt("n1");
    hosts.cluster.lab.node("n1").kill_daemon();
    hosts.cluster.lab.node("n1").start_daemon();
    assert_eq!((hosts.host_of("shop"), hosts.boot_of("shop")), ("n1".into(), boot));
    hosts.kill_libvirt("n1");
    hosts.sh("n3", "hafen vm stop shop");
    assert_eq!(hosts.hosts_of("shop"), [""; 0]);
    ["n1", "n2"].iter().for_each(|node| hosts.start_libvirt(node));
    hosts.sh("n3", "hafen cleanup shop && hafen vm start shop");
    has(&hosts.sh("n3", "hafen vm list"), "1 CPU  48MiB");
    let boot = hosts.boot_of("shop");
    hosts.sh("n3", "hafen vm reboot shop");
    assert_ne!(hosts.boot_of("shop"), boot);
}

fn boots_again_after_a_crash_and_a_power_cut(hosts: &Hosts) {
    let (host, first) = (hosts.host_of("shop"), hosts.boot_of("shop"));
    hosts.sh(&host, "kill -9 $(cat /run/libvirt/qemu/shop.pid)");
    let (second, host) = (hosts.boot_of("shop"), hosts.host_of("shop"));
    hosts.cluster.lab.node(&host).off();
    let third = hosts.boot_of("shop");
    assert!(first != second && second != third && hosts.host_of("shop") != host);
    hosts.cluster.lab.wait_until(SOON, "the host is back", || hosts.cluster.online(&host).len() == 3);
}

fn has_its_disk_until_that_is_destroyed(hosts: &mut Hosts) {
    let (disk, document) = ("/srv/shared/shop-root.raw", hosts.manifests["shop.yaml"].clone());
    has(&hosts.sh("n1", "! hafen vm disk destroy shop-root"), "shop uses shop-root");
    hosts.sh("n1", &format!("hafen vm stop shop && mv {disk} {disk}.away && hafen vm start shop --no-wait"));
    until(&hosts.cluster, "n1", "hafen events | grep 'no empty one is made'");
    hosts.sh("n1", &format!("test ! -e {disk} && mv {disk}.away {disk}"));

    has(&hosts.deploy("shop.yaml", ""), "the disk shop-root is kept in /srv/shared");
    has(&hosts.sh("n2", "hafen vm disk destroy shop-root --dry-run"), "would destroy 3MiB in /srv/shared");
    let locked = format!(
        "! python3 -c \"import fcntl, os; f = open('{disk}', 'r+'); fcntl.lockf(f, fcntl.LOCK_EX); \
         exit(os.system('hafen vm disk destroy shop-root') != 0)\""
    );
    has(&hosts.sh("n2", &locked), "is in use, and is not destroyed");
    hosts.sh("n2", &format!("cp {disk} {disk}.backup && hafen vm disk destroy shop-root && test ! -e {disk}"));

    let written = hosts.sh("n1", &format!("mv {disk}.backup {disk} && sha256sum {disk}"));
    hosts.manifests.insert("shop.yaml".into(), document);
    hosts.cluster.push("n1", &hosts.manifests, "").ok();
    until(&hosts.cluster, "n1", "hafen events | grep 'hafen vm disk adopt shop-root'");
    assert_eq!(hosts.sh("n1", &format!("sha256sum {disk}")), written);
    let before = hosts.read("shop").0;
    hosts.sh("n1", "hafen vm disk adopt shop-root && hafen cleanup shop");
    hosts.boot_of("shop");
    assert!(hosts.read("shop").0 > before);
}

#[test]
fn a_running_domain_is_taken_over_and_a_browser_has_its_screen() {
    let mut hosts = Hosts::new("");
    takes_over_from_pacemaker(&mut hosts);
    let (cluster, link) = (&hosts.cluster, login(&hosts.cluster, "n1", ""));
    let browser = Browser::new(&cluster.lab);
    sign_in(&browser, &link);
    browser.open("/machines");
    browser.click("a[href='/new-machine']");
    browser.press("main [name=name]", "wiki");
    browser.run("for (const [name, value] of Object.entries({ memory: '32MiB', size: '2MiB', place: '/srv/shared' })) document.querySelector(`[name=${name}]`).value = value");
    browser.inspect("new-machine");
    browser.click("button.main");
    browser.shows("#edit .sum", "wiki");
    browser.replace("textarea", "cpus: 1", "driver: Emulated");
    browser.shows(".diff", "Emulated");
    browser.click("#apply");
    browser.shows(".said", "is applied");
    let (boot, host) = (hosts.boot_of("wiki"), hosts.host_of("wiki"));

    let frame = "const frame = document.querySelector('iframe')?.contentDocument;";
    let sees = |script: &str| {
        cluster.lab.wait_until(SOON, script, || browser.run(&format!("{frame} return !!({script})")) == true)
    };
    browser.open("/machines/wiki?show=screen");
    sees("frame?.querySelector('canvas')?.width === 720");
    sees(
        "frame.querySelector('canvas').getContext('2d').getImageData(0, 0, 720, 32).data.some((part, at) => at % 4 < 3 && part > 99)",
    );
    browser.inspect("machine");
    browser.click("a[href$=serial]");
    sees("frame?.querySelector('.xterm-rows')?.textContent.includes('W ')");
    has(&cluster.events("n2"), "opened the screen of wiki");
    let reader = curl(cluster, &login(cluster, "n1", "--viewer"));
    has(
        &cluster
            .lab
            .client_sh(&format!("{reader}/machines/wiki/console?screen=true -d '' -H 'Sec-Fetch-Site: same-origin'"))
            .ok(),
        "only reads",
    );

    browser.open("/");
    browser.drag("[data-moves=wiki] .c a", "[data-moves=wiki] .c:empty");
    agree(&browser, "Move wiki");
    cluster.lab.wait_until(SOON, "it has moved", || hosts.host_of("wiki") != host);
    assert_eq!(hosts.boot_of("wiki"), boot);
    for (act, title, then) in [("stop", "Stop wiki", "stopped"), ("start", "Start wiki", "running")] {
        browser.open("/machines");
        browser.inspect("machines");
        browser.click(&format!("a[href*='operation={act}'][href*=wiki]"));
        agree(&browser, title);
        until(cluster, "n1", &format!("hafen vm list | grep 'wiki *{then}'"));
    }
}

/// The domain is defined on two hosts and runs on one, as under `VirtualDomain`.
fn takes_over_from_pacemaker(hosts: &mut Hosts) {
    unlocked(hosts, "erp");
    let xml = hosts.manifests.remove("erp.xml.j2").expect("it was made");
    let xml = xml.replace("{{ params.uuid }}", "11111111-2222-3333-4444-555555555555");
    std::fs::write(hosts.cluster.lab.shared().join("erp.xml"), xml).expect("it can be written");
    std::fs::write(hosts.cluster.lab.shared().join("cib.xml"), include_str!("cib.xml")).expect("it can be written");
    hosts.sh("n3", "virsh define /srv/shared/erp.xml");
    hosts.sh("n2", "virsh define /srv/shared/erp.xml && virsh start erp");
    let boot = hosts.boot_of("erp");

    hosts.sh("n1", "hafen import pacemaker /srv/shared/cib.xml --out /tmp/imported || test $? = 1");
    for file in ["resources.yaml", "erp.xml.j2"] {
        hosts.manifests.insert(file.into(), hosts.sh("n1", &format!("cat /tmp/imported/{file}")));
    }
    has(&hosts.manifests["resources.yaml"], "kind: VirtualMachine");
    hosts.deploy("empty.yaml", "");
    assert_eq!(hosts.host_of("erp"), "n2");
    ["n2", "n3"].iter().for_each(|node| until(&hosts.cluster, node, "test ! -e /etc/libvirt/qemu/erp.xml"));
    hosts.sh("n1", "hafen move erp --to n3");
    assert_eq!(hosts.boot_of("erp"), boot);
}
