//! Fencing, lost nodes and the loss of the quorum.

use super::coverage::actions_on_page;
use super::{AUTHOR_OPTION, Console, link_to_action};
use hafen_harness::checks::{assert_contains, wait_for_command};
use hafen_harness::console::browser::LEFT;
use hafen_harness::console::{create_login_link, sign_in};
use hafen_harness::lab::PduMode;

/// Follows the steps that the first page offers while the fencing of n3 is untested.
pub fn tests_the_fencing(console: &Console<'_>) {
    let Console { cluster, browser, .. } = console;
    cluster.lab.node("n1").sh("for node in n1 n2; do hafen fence trust $node --reason tested; done").ok();
    let boot_id = cluster.lab.node("n3").boot_id();
    browser.wait_for_text(".steps", "hafen fence test n3");
    console.check_page("untested");
    console.act(".steps", "drain");
    cluster.hafen("n1", "wait --for synced").ok();
    console.act(".steps", "test-fencing");
    console.wait_for_status("the test has passed", |status| {
        status["health"] == "Healthy" && status["fencing"][0].is_object()
    });
    assert_ne!(cluster.lab.node("n3").boot_id(), boot_id);
    cluster.settle();
    console.act(".notes", "undrain");
    browser.wait_for_text(".verdict .well", "");
    browser.wait_for_text("[data-moves=web] .num", " s");
    console.check_page("well");
}

pub fn simulates_losses(console: &Console<'_>) {
    console.browser.click("[data-node=n2] summary");
    console.browser.click("[data-node=n2] a[href^='/what-if']");
    console.browser.wait_for_text(".losses [aria-current]", "n2");
    console.check_page("what-if");
    assert_contains(&console.cluster.hafen("n2", "overview --losses").ok(), "no service stops");
}

pub fn confirms_that_a_lost_node_is_off(console: &Console<'_>) {
    let Console { cluster, browser, .. } = console;
    cluster.hafen("n1", "move mail --to n2").ok();
    browser.open("/");
    cluster.lab.set_pdu("pdu-a", PduMode::Fails);
    cluster.lab.node("n2").off();
    browser.click(&link_to_action(".steps", "confirmOff"));
    browser.wait_for_text("dialog .sum", "mail");
    console.check_page("confirm-off");
    console.submit_action("confirmOff");
    cluster.settle();
    assert_ne!(cluster.node_running("n1", "mail").expect("it runs"), "n2");

    cluster.lab.set_pdu("pdu-a", PduMode::Works);
    cluster.lab.node("n2").on();
    cluster.settle();
}

pub fn fences_a_node_and_looks_back(console: &Console<'_>) {
    let Console { cluster, browser, .. } = console;
    cluster.hafen("n1", "move web --to n2").ok();
    // A node gathers changes for a moment before it stores them.
    wait_for_command(cluster, "n1", "hafen overview --at 999999 | grep 'web-server.*running on n2'");
    let index_before = console.status()["index"].clone();
    cluster.lab.node("n2").set_daemon_command("sleep infinity");
    // The end of the move changes the headline at about this time, which shifts the table. Do not leave that to chance.
    browser.run("addEventListener('mousedown', () => document.body.style.paddingTop = '50px', { once: true })");
    browser.click("[data-node=n2] summary");
    browser.click(&link_to_action("[data-node=n2]", "fence"));
    browser.wait_for_text("#act", "cannot be undone");
    browser.wait_for_text(".sum", "web-ip");
    console.submit_action("fence");
    browser.wait_for_text("h1", "n2 is lost. No service is down");
    console.check_page("lost");
    browser.press("#when", LEFT);
    browser.wait_for_text("h1", "Cluster state at");
    browser.click(".verdict a[href='/']");
    browser.wait_for_text("h1", "n2");

    cluster.lab.node("n1").kill_daemon();
    browser.wait_for_text("#age", "s old");
    cluster.lab.node("n1").start_daemon();
    wait_for_command(cluster, "n1", &format!("hafen overview --at {index_before} | grep 'web-server.*running on n2'"));
    browser.open(&format!("/?at={index_before}"));
    browser.wait_for_text("#stamp", "leader");
    console.check_page("earlier");
}

pub fn offers_no_action_without_a_quorum(console: &Console<'_>) {
    let Console { cluster, browser, .. } = console;
    browser.open("/");
    cluster.lab.node("n3").off();
    browser.wait_for_text("h1", "n1 has no quorum");
    for path in ["/", "/s/mail", "/machines", "/edit", "/sessions"] {
        browser.open(path);
        assert_eq!(actions_on_page(browser), ["/logout"], "{path}");
    }
    sign_in(browser, &create_login_link(cluster, "n1", AUTHOR_OPTION));
    browser.wait_for_text(".me", "read-only");
    console.check_page("no-quorum");
}
