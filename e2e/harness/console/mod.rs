//! Signs in to the console, with a browser or with curl.

pub mod browser;

use crate::cluster::Cluster;
use browser::{Browser, ENTER};

/// Returns the link that `hafen login` prints.
pub fn create_login_link(cluster: &Cluster, node: &str, options: &str) -> String {
    cluster.lab.node(node).sh(&format!("hafen login {options} 2>/dev/null")).ok()
}

pub fn sign_in(browser: &Browser<'_>, link: &str) {
    browser.open(link);
    browser.click("button.main");
    browser.wait_for_text("#age", "live");
}

/// Signs in without a browser. Returns a curl command line with the session cookie, to which the caller appends a path.
pub fn signed_in_curl_command(cluster: &Cluster, link: &str) -> String {
    let (origin, secret) = link.split_once("/login/").expect("a link");
    let cookie_jar = cluster.lab.dir().join(secret);
    cluster
        .lab
        .client_sh(&format!("curl -skf --noproxy '*' -c {cookie_jar:?} -H 'Origin: {origin}' -d '' {link}"))
        .ok();
    format!("curl -sk --noproxy '*' -b {cookie_jar:?} {origin}")
}

/// Waits for the form of an action with this title, types a reason, and submits the form.
#[track_caller]
pub fn submit_form_with_reason(browser: &Browser<'_>, title: &str) {
    browser.wait_for_text("#act h1", title);
    browser.press("#act [name=reason]", &format!("<i>why</i>{ENTER}"));
    browser.wait_for_text(".said[role=status]", "");
}
