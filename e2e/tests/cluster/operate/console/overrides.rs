//! Moves, drains, stops and maintenance, and the undo of each.

use super::{Console, REASON, UNDO_LINK, link_to_action};
use hafen_harness::checks::{event_count, wait_for_command};
use hafen_harness::console::browser::ENTER;
use serde_json::Value;

/// Waits until the overrides are of exactly these kinds.
#[track_caller]
fn wait_for_overrides(console: &Console<'_>, kinds: &[&str]) {
    console.wait_for_status(&format!("the overrides are {kinds:?}"), |status| {
        let overrides = status["overrides"].as_array().expect("a list");
        overrides.iter().map(|override_| &override_["what"]).eq(kinds)
    });
}

pub fn moves_by_keys_and_by_drag(console: &Console<'_>) {
    let Console { cluster, browser, .. } = console;
    let source_node = cluster.node_running("n1", "mail").expect("it runs");
    let destination_node = if source_node == "n1" { "n2" } else { "n1" };
    browser.press("[data-moves=mail] th a", &format!("m{ENTER}"));
    browser.wait_for_text("dialog .sum", "mail");
    browser.wait_for_text("dialog .cmd", &format!("hafen move mail --to {destination_node}"));
    console.check_page("move");
    console.submit_action("move");
    let undo_link = browser.run(&format!("return document.querySelector('{UNDO_LINK}').href"));
    console.wait_until_runs_on("mail", destination_node);
    browser.open(undo_link.as_str().expect("there is a way back"));
    console.submit_action("move");
    console.wait_until_runs_on("mail", &source_node);

    // The page shifts when a move ends, and a drag at that moment would begin beside the icon.
    wait_for_overrides(console, &[]);
    cluster.hafen("n1", "wait --for synced").ok();
    browser.open("/");
    browser.wait_for_text(".verdict .well", "");
    browser.drag("[data-moves=mail] .c a", "[data-moves=mail] .c:empty");
    browser.wait_for_text("dialog .cmd", &format!("hafen move mail --to {destination_node}"));
    browser.click("dialog .leave");
    browser.wait_for_text("dialog:not([open])", "");

    console.with_many_windows(|| {
        browser.click("[data-moves=mail] .c a");
        browser.click("dialog [name=to] option:last-child");
        browser.wait_for_text("dialog .cmd", "--to n3");
        console.submit_action("move");
    });
    console.wait_until_runs_on("mail", "n3");
}

/// It begins with mail on n3.
pub fn drains_and_returns_without_the_script(console: &Console<'_>) {
    let Console { cluster, browser, .. } = console;
    browser.enable_javascript(false);
    browser.open("/");
    browser.wait_for_text("#age", "as of");
    browser.click("[data-node=n3] summary");
    browser.click(&link_to_action("[data-node=n3]", "drain"));
    browser.click("option[value='2h']");
    browser.click("#act button[formmethod=get]");
    browser.wait_for_text("#act .cmd", "--until 2h");
    assert!(!browser.wait_for_text("#act", "").contains("reason \""), "the preview quotes a reason");
    console.submit_action("drain");
    browser.wait_for_text(".notes", &format!("Ada Lovelace (root): {REASON}"));
    let drain_override = console.status()["overrides"][0].clone();
    assert!(drain_override["what"] == "drain" && drain_override["expiresMs"].is_u64(), "{drain_override}");
    cluster.hafen("n1", "wait --for synced").ok();
    assert_ne!(cluster.node_running("n1", "mail").expect("it runs"), "n3");

    browser.click(UNDO_LINK);
    browser.wait_for_text("#act .cmd", "hafen move mail --to n3");
    console.submit_action("undrain");
    console.wait_until_runs_on("mail", "n3");
    wait_for_overrides(console, &[]);
    browser.enable_javascript(true);
}

pub fn acts_from_the_page_of_a_service(console: &Console<'_>) {
    let Console { cluster, browser, .. } = console;
    browser.open("/");
    browser.press("#go", &format!("queue{ENTER}"));
    browser.wait_for_text(".lines", "# a <b>comment</b>");
    console.coverage.record("/go");
    browser.wait_for_text(".chain", "queuemail");
    console.check_page("service");

    browser.click(".chain a[href='/s/mail']");
    browser.wait_for_text("h1", "mail");
    let (node, start_count) = (cluster.node_running("n1", "mail"), event_count(cluster, "n1", "Started"));
    console.act("main", "restart");
    console.wait_for_status("mail has restarted", |_| event_count(cluster, "n1", "Started") > start_count);
    wait_for_overrides(console, &[]);
    assert_eq!(cluster.node_running("n1", "mail"), node);
    browser.open("/s/mail");
    console.act("main", "stop");
    assert_eq!(console.current_path(), "/s/mail");
    cluster.settle();
    assert_eq!(cluster.node_running("n1", "mail"), None);
    console.act("main", "start");
    cluster.hafen("n1", "wait --for synced").ok();
    assert!(cluster.node_running("n1", "mail").is_some());

    console.act("main", "maintenance");
    wait_for_overrides(console, &["maintenance"]);
    console.act(".said", "endMaintenance");
    wait_for_overrides(console, &[]);
    assert_eq!(console.current_path(), "/s/mail");
    cluster.settle();
}

pub fn holds_still_in_a_maintenance(console: &Console<'_>) {
    let Console { cluster, browser, .. } = console;
    // Make the node fail to store its history of placements, as on a full disk.
    cluster.lab.node("n1").sh("ln -sf /dev/full /var/lib/hafen/past.jsonl").ok();
    browser.open("/");
    console.act("p.key", "maintenance");
    wait_for_overrides(console, &["maintenance"]);
    console.check_page("maintenance");
    console.act(".notes", "endMaintenance");
    wait_for_overrides(console, &[]);
    browser.click("[data-node=n2] summary");
    console.act("[data-node=n2]", "maintenance");
    assert_eq!(console.status()["overrides"][0]["scope"], "node n2");
    console.act(".said", "endMaintenance");
    wait_for_command(cluster, "n1", "test -f /var/lib/hafen/past.jsonl");
    cluster.settle();
}

pub fn ends_overrides_of_the_command_line(console: &Console<'_>) {
    let node = console.cluster.node_running("n1", "mail").expect("it runs");
    console.cluster.hafen("n1", &format!("move mail --to {node} --until 1h --reason 'two\nlines'")).ok();
    assert_eq!(console.status()["overrides"][0]["reason"], Value::from("two lines"));
    console.act(".notes", "unmove");
    wait_for_overrides(console, &[]);

    console.cluster.hafen("n1", "suspend --reason test").ok();
    console.act(".notes", "resume");
    wait_for_overrides(console, &[]);
    console.act(".said", "suspend");
    wait_for_overrides(console, &["suspend"]);
    console.cluster.hafen("n1", "resume").ok();
}
