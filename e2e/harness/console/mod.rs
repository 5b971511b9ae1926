//! Signs in to the console, with a browser or with curl.

pub mod browser;

use crate::cluster::Cluster;
use browser::{Browser, ENTER};

/// Returns the link that `hafen login` prints.
pub fn login(cluster: &Cluster, node: &str, options: &str) -> String {
    cluster.lab.node(node).sh(&format!("hafen login {options} 2>/dev/null")).ok()
}

pub fn sign_in(browser: &Browser<'_>, link: &str) {
    browser.open(link);
    browser.click("button.main");
    browser.shows("#age", "live");
}

/// Signs in without a browser. Returns a command that lacks only the path.
pub fn curl(cluster: &Cluster, link: &str) -> String {
    let (origin, secret) = link.split_once("/login/").expect("a link");
    let jar = cluster.lab.dir().join(secret);
    cluster.lab.client_sh(&format!("curl -skf --noproxy '*' -c {jar:?} -H 'Origin: {origin}' -d '' {link}")).ok();
    format!("curl -sk --noproxy '*' -b {jar:?} {origin}")
}

/// Gives the reason in the open form, and sends it.
#[track_caller]
pub fn agree(browser: &Browser<'_>, title: &str) {
    browser.shows("#act h1", title);
    browser.press("#act [name=reason]", &format!("<i>why</i>{ENTER}"));
    browser.shows(".said[role=status]", "");
}
