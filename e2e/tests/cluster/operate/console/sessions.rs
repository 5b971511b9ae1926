//! Signing in and out, what strangers and viewers may do, and error pages.

use super::{AUTHOR_OPTION, Console, QUEUE_STATE_FILE};
use hafen_harness::cluster::WAIT_TIMEOUT;
use hafen_harness::console::{create_login_link, signed_in_curl_command};

/// Returns the link that it has used.
pub fn signs_in(console: &Console<'_>) -> String {
    let link = create_login_link(console.cluster, "n1", AUTHOR_OPTION);
    console.browser.open(&link);
    console.check_page("link");
    console.browser.click("a[href='/login']");
    console.browser.wait_for_text(".cmd", "hafen login");
    console.browser.open(&link);
    console.submit_form("/login", "form button");
    console.browser.wait_for_text("#age", "live");
    link
}

pub fn strangers_and_viewers_change_nothing(console: &Console<'_>, used_link: &str) {
    let Console { cluster, browser, .. } = console;
    let (origin, _) = used_link.split_once("/login/").expect("a link");
    let http_status =
        |command: String| cluster.lab.client_sh(&format!("{command} -o /dev/null -w '%{{http_code}}'")).ok();
    let anonymous_curl = "curl -sk --noproxy '*'";
    let origin_header = format!("-H 'Origin: {origin}'");
    let viewer_curl = signed_in_curl_command(cluster, &create_login_link(cluster, "n1", "--viewer"));
    let operator_curl = signed_in_curl_command(cluster, &create_login_link(cluster, "n1", ""));
    let unused_link = create_login_link(cluster, "n1", "");
    let drain_request = "/act -d 'operation=drain&node=n2&reason=x'";
    for (command, expected) in [
        (format!("{anonymous_curl} {origin}/"), "303"),
        (format!("{anonymous_curl} {origin_header} -d '' {used_link}"), "403"),
        (
            format!("{anonymous_curl} -b __Host-hafen={} {origin}/", unused_link.rsplit('/').next().expect("a secret")),
            "303",
        ),
        (format!("{viewer_curl}/"), "200"),
        (format!("{viewer_curl}/edit/shop.yaml"), "403"),
        (format!("{viewer_curl}{drain_request} {origin_header}"), "403"),
        (format!("{operator_curl}{drain_request}"), "403"),
        (format!("{operator_curl}{drain_request} -H 'Origin: https://10.77.0.11'"), "403"),
        // The console shows the form again instead of acting, because the plan of the action was never shown.
        (format!("{operator_curl}{drain_request} {origin_header}"), "200"),
        (format!("{operator_curl}/v1/export"), "403"),
        (format!("{anonymous_curl} {origin}/nowhere"), "404"),
        (format!("{anonymous_curl} {origin}/v1/nowhere -d ''"), "404"),
        (format!("{operator_curl}/act {origin_header} -m 5 -X POST -H 'Content-Length: 1073741824' --http1.1"), "413"),
    ] {
        assert_eq!(http_status(command.clone()), expected, "{command}");
    }
    assert_eq!(cluster.status("n1").expect("it answers")["overrides"], serde_json::json!([]));
    let page = cluster.lab.client_sh(&format!("{viewer_curl}/s/queue -i")).ok();
    assert!(
        page.contains("default-src 'none'") && !page.contains(QUEUE_STATE_FILE) && !page.contains("/act?"),
        "{page}"
    );
    let viewer_id = cluster.lab.node("n2").sh("hafen sessions | awk '/ read-only /{print $1}'").ok();
    browser.click(".me summary");
    browser.click("a[href='/sessions']");
    console.check_page("list-sessions");
    console.submit_form("/sessions", &format!("form[action='/sessions/{viewer_id}/end'] button"));
    cluster.lab.wait_until(WAIT_TIMEOUT, "the viewer is out", || http_status(format!("{viewer_curl}/")) == "303");
    let operator_id = cluster.lab.node("n2").sh("hafen sessions | awk '/root@n1/ && !/unused/{print $1}'").ok();
    cluster.hafen("n2", &format!("sessions --end {operator_id}")).ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the operator is out", || http_status(format!("{operator_curl}/")) == "303");
}

pub fn errors_are_pages(console: &Console<'_>) {
    for path in ["/s/nothing", "/go", "/nowhere"] {
        console.browser.open(path);
        console.browser.wait_for_text("header.bar nav", "");
        console.browser.wait_for_text("main .refused", "");
    }
    console.browser.click("main a[href='/']");
    console.browser.wait_for_text("#map", "");
}

pub fn signs_out(console: &Console<'_>) {
    console.browser.click(".me summary");
    console.submit_form("/logout", "form[action='/logout'] button");
    console.browser.wait_for_text(".door", "");
    console.browser.open("/");
    assert_eq!(console.current_path(), "/login");
}
