//! The console's map, search, event log, failover timeline and pages of nodes and groups, in a real browser.

use hafen_harness::checks::event_count;
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT, deploy};
use hafen_harness::console::browser::{Browser, ENTER};
use hafen_harness::console::{create_login_link, sign_in, submit_form_with_reason};
use hafen_harness::lab::PduMode;
use hafen_harness::manifests::{Manifests, document, edit, quickstart};
use serde_json::json;

/// A start of `slow` does not end while this file exists. All nodes see it.
const HOLD_FILE: &str = "/srv/shared/hold";
const SLOW_AGENT: &str = "/usr/lib/ocf/resource.d/test/Slow";

#[test]
fn an_operator_finds_services_nodes_and_events() {
    let cluster = Cluster::new(3);
    let mut manifests = quickstart();
    manifests.insert("shop.yaml".into(), include_str!("../shop.yaml").into());
    manifests.insert("slow.yaml".into(), slow_service_on_n2(&cluster));
    for address in ["10.78.0.11]", "10.78.0.12]", "10.78.0.13]"] {
        edit(&mut manifests, "nodes.yaml", address, &format!("{address}\n  capacity: {{ cpu: 8 }}"));
    }
    deploy(&cluster, "n1", &manifests);
    // Trusting n2 twice gives the event log a repeat.
    cluster.lab.node("n1").sh("for node in n1 n2 n2 n3; do hafen fence trust $node --reason tested; done").ok();
    let browser = Browser::new(&cluster.lab);
    sign_in(&browser, &create_login_link(&cluster, "n1", ""));

    browser.click("#next-failure p a");
    wait_for_element(&browser, ".losses [aria-current]");
    searches(&browser);
    opens_a_group(&cluster, &browser);
    marks_drains_and_maintenance(&cluster, &browser);
    follows_a_failover(&cluster, &browser);
    reads_the_event_log(&browser);
    filters_and_folds_the_map(&cluster, &browser, manifests);
}

/// A service that prefers n2, and another one that starts after it.
fn slow_service_on_n2(cluster: &Cluster) -> String {
    let agent = format!(
        "#!/bin/sh\nwhile [ $1 = start -a -e {HOLD_FILE} ]; do sleep 0.1; done\nexec /usr/lib/ocf/resource.d/heartbeat/Dummy $1"
    );
    for node in cluster.lab.nodes() {
        node.sh(&format!("mkdir -p $(dirname {SLOW_AGENT}) && echo '{agent}' >{SLOW_AGENT} && chmod +x {SLOW_AGENT}"))
            .ok();
    }
    [
        document(
            "Resource",
            "slow",
            "agent: \"ocf:test:Slow\", utilization: { cpu: 2 }, operations: { start: { timeout: 5m } }",
        ),
        document("Location", "slow-on-n2", "resource: slow, nodes: [n2], strength: Preferred, weight: 500"),
        document("Resource", "late", "agent: \"ocf:heartbeat:Dummy\""),
        document("Order", "slow-first", "first: { resource: slow }, then: { resource: late }"),
    ]
    .concat()
}

#[track_caller]
fn wait_for_element(browser: &Browser<'_>, selector: &str) {
    browser.wait_for_text(selector, "");
}

fn count(browser: &Browser<'_>, selector: &str) -> u64 {
    browser.run(&format!("return document.querySelectorAll({selector:?}).length")).as_u64().expect("a count")
}

/// Clicks a link to an action, checks the command in its dialog, and closes the dialog.
#[track_caller]
fn previews(browser: &Browser<'_>, link: &str, command: &str) {
    browser.click(link);
    browser.wait_for_text("dialog[open] .cmd", command);
    browser.click("dialog .leave");
}

fn searches(browser: &Browser<'_>) {
    // The field must also be there on a phone, where a hidden element could not be typed into.
    browser.set_window_width(390);
    for (text, selector, part) in [
        ("10.78.0.12", "h1", "n2 "),
        ("10.77.0.100", "h1", "web-ip "),
        ("n3", "h1", "n3 "),
        ("db-pair", "h1", "db-pair "),
        ("web-", "#map-filter small", "2 of 7"),
    ] {
        browser.press("#go", &format!("{text}{ENTER}"));
        browser.wait_for_text(selector, part);
    }
    browser.set_window_width(1440);
}

fn opens_a_group(cluster: &Cluster, browser: &Browser<'_>) {
    browser.click("#map .group a");
    browser.wait_for_text("h1", "web ");
    assert_eq!(count(browser, "#map [data-moves=web]"), 2);
    browser.check_accessibility("group");
    previews(browser, ".verdict a[href*=stop]", "hafen stop web");
    previews(browser, ".verdict a[href*=move]", "hafen move web");
    previews(browser, ".verdict a[href*=maintenance]", "--resource web");
    cluster.hafen("n1", "stop web").ok();
    browser.click(".verdict a[href*='operation=start']");
    submit_form_with_reason(browser, "web");
    wait_for_element(browser, ".verdict a[href*='operation=stop']");
    cluster.hafen("n1", "wait").ok();

    browser.click("#map a[href='/s/web-server']");
    browser.wait_for_text("h1", "web-server ");
    let repeated_reasons = browser.run(
        "return [...document.querySelectorAll('.facts td')].flatMap(cell =>
            [...cell.children].map(p => p.textContent).filter((text, at, all) => all.indexOf(text) < at))",
    );
    assert_eq!(repeated_reasons, json!([]));
    browser.click(".verdict a[href='/s/web']");
    wait_for_element(browser, "#map .group");
}

fn marks_drains_and_maintenance(cluster: &Cluster, browser: &Browser<'_>) {
    browser.open("/");
    browser.click("[data-node=n3] summary");
    browser.click("[data-node=n3] a[href='/n/n3']");
    previews(browser, ".verdict a[href*=maintenance]", "--node n3");
    previews(browser, ".verdict a[href*='fence=']", "hafen fence n3");
    browser.click(".verdict a[href*=drain]");
    submit_form_with_reason(browser, "n3");
    cluster.hafen("n1", "maintenance on --resource mail --reason test").ok();

    browser.open("/");
    wait_for_element(browser, "[data-node=n3] .state");
    wait_for_element(browser, "#map tr:has(a[href='/s/mail']) .note.care");
    assert_eq!((count(browser, "#map .state"), count(browser, "#map .note.care")), (1, 1));
    assert_eq!(count(browser, "#map td:nth-child(4).may"), 0, "nothing could run on n3");
    browser.check_accessibility("drained");
    browser.click("[data-node=n3] summary");
    previews(browser, "[data-node=n3] a[href*=undrain]", "hafen undrain n3");
    cluster.lab.node("n1").sh("hafen undrain n3 && hafen maintenance off --resource mail").ok();
    cluster.settle();
}

fn follows_a_failover(cluster: &Cluster, browser: &Browser<'_>) {
    browser.open("/n/n2");
    browser.wait_for_text("#services", "slow");
    browser.wait_for_text("#facts", "2 of 8");
    browser.wait_for_text("#links", "10.78.0.12");
    browser.wait_for_text("#fencing", "pdu");
    browser.check_accessibility("node");
    browser.click("a[href='/?filter=n2']");
    browser.click("#map-filter .clear");
    wait_for_element(browser, "#map-filter:not(:has(.clear))");
    assert_eq!(count(browser, "a[href*=confirmOff]"), 0);

    cluster.lab.node("n1").sh(&format!("touch {HOLD_FILE}")).ok();
    cluster.lab.set_pdu("pdu-a", PduMode::Fails);
    cluster.lab.node("n2").off();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the fencing has failed", || event_count(cluster, "n1", "FenceFailed") > 0);
    browser.click("[data-node=n2] summary");
    browser.click("[data-node=n2] a[href*=confirmOff]");
    submit_form_with_reason(browser, "n2");

    browser.open("/");
    browser.wait_for_text("#failover .failed", "n2");
    browser.wait_for_text("#failover ol:has(.failed ~ .done)", "n2 was confirmed off");
    browser.wait_for_text("#failover ol:has(.doing)", "slow");
    browser.wait_for_text("#failover ol:has(.todo)", "late");
    // An overdue step keeps the line of the present at the right end, so the line is put back before it must move.
    browser.run("for (const line of document.querySelectorAll('#failover .now')) line.setAttribute('x1', '0%')");
    wait_for_element(browser, "#failover .now:not([x1='0%'])");
    browser.check_accessibility("failover");
    cluster.lab.node("n1").sh(&format!("rm {HOLD_FILE}")).ok();
    browser.wait_for_text(".strip g title", "n2");
    browser.click(".verdict a[href='/n/n2']");
    wait_for_element(browser, "#links .fail");
    assert_eq!(count(browser, "a[href*=confirmOff]"), 0, "n2 is known to be off");
}

fn reads_the_event_log(browser: &Browser<'_>) {
    let log_text = || browser.wait_for_text(".log .events", "");
    browser.click(".all-events");
    wait_for_element(browser, "option[value=n2]:checked");
    wait_for_element(browser, ".log .repeats");
    browser.click("#event-filter .clear");
    wait_for_element(browser, "option[value='']:checked");
    for detail in [" ms", "boot ", "epoch", "claim"] {
        assert!(!log_text().contains(detail), "{detail}: {}", log_text());
    }
    browser.check_accessibility("events");

    browser.click("[name=verbose]");
    browser.click("#event-filter button");
    wait_for_element(browser, "[name=verbose][checked]");
    let first_page = log_text();
    browser.click("[rel=next]");
    wait_for_element(browser, "[rel=first]");
    assert_ne!(log_text(), first_page);
    browser.click("[rel=first]");
    wait_for_element(browser, ".log:not(:has([rel=first]))");

    browser.click("option[value=n2]");
    browser.press("[name=service]", "slow");
    browser.press("[name=text]", &format!("SLOW{ENTER}"));
    wait_for_element(browser, "[name=text][value=SLOW]");
    let entries = browser.run("return [...document.querySelectorAll('.events li')].map(entry => entry.textContent)");
    let entries: Vec<String> = serde_json::from_value(entries).expect("texts");
    assert!(!entries.is_empty() && entries.iter().all(|entry| entry.contains("slow")), "{entries:?}");
}

fn filters_and_folds_the_map(cluster: &Cluster, browser: &Browser<'_>, mut manifests: Manifests) {
    let idle_document =
        |n| document("Resource", &format!("idle{n:02}"), "agent: \"ocf:heartbeat:Dummy\", targetRole: Stopped");
    manifests.insert("idle.yaml".into(), (0..54).map(idle_document).collect());
    cluster.push("n1", &manifests, "").ok();
    browser.open("/");
    browser.click("#fold-web-ip a");
    wait_for_element(browser, "#map a[href='/s/web-server']");
    browser.click("#fold-web-ip [aria-expanded=true]");
    wait_for_element(browser, "#map:not(:has(a[href='/s/web-server']))");
    browser.click("#map-filter .expand");
    wait_for_element(browser, "#map:not(:has([aria-expanded=false]))");
    assert_eq!(count(browser, "#map tr:not(.group) > th > a[href^='/s/']"), 61);
    browser.click("#map-filter .expand");
    wait_for_element(browser, "#map:not(:has(a[href='/s/idle07']))");
    browser.check_accessibility("folded-by-file");
    browser.press("[name=filter]", "idle07");
    browser.click("#map-filter button");
    browser.wait_for_text("#map-filter small", "1 of 61");
    assert_eq!(count(browser, "#map tbody tr"), 1);
}
