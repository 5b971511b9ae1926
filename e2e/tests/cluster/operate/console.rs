//! The console, in a real browser against a real cluster.

use hafen_harness::checks::{has, until};
use hafen_harness::cluster::{Cluster, SOON, deploy};
use hafen_harness::console::browser::{Browser, ENTER, LEFT};
use hafen_harness::console::{agree, curl, login, sign_in};
use hafen_harness::manifests::{Manifests, document, edit, quickstart};

const ADA: &str = "--author 'Ada Lovelace <ada@example.org>'";
const STATE: &str = "/run/queue.state";
const EDIT_QUEUE: &str = "/edit/shop.yaml?at=13";

fn shop() -> (Cluster, Manifests) {
    let (cluster, mut manifests) = (Cluster::new(3), quickstart());
    manifests.insert("shop.yaml".into(), include_str!("shop.yaml").into());
    deploy(&cluster, "n1", &manifests);
    cluster.lab.node("n1").sh("for node in n1 n2 n3; do hafen fence trust $node --reason tested; done").ok();
    (cluster, manifests)
}

fn wait_for(cluster: &Cluster, name: &str, node: &str) {
    cluster.lab.wait_until(SOON, "it has moved", || cluster.runs_on("n1", name).as_deref() == Some(node));
    cluster.settle();
}

#[test]
fn an_operator_sees_acts_and_looks_back() {
    let (cluster, _) = shop();
    let (browser, link) = (Browser::new(&cluster.lab), login(&cluster, "n1", ADA));
    browser.open(&link);
    browser.inspect("link");
    sign_in(&browser, &link);
    browser.shows("h1", "All is well");
    browser.shows("[data-moves=web] .num", " s");
    browser.inspect("well");

    strangers_and_viewers_change_nothing(&cluster, &link);
    moves_by_keys_and_by_drag(&cluster, &browser);
    drains_without_the_script(&cluster, &browser);
    holds_still_in_a_maintenance(&cluster, &browser);
    browser.open("/s/queue");
    browser.shows(".lines", "# a <b>comment</b>");
    browser.shows(".chain", "queuemail");
    browser.inspect("service");
    browser.open("/what-if");
    browser.shows("h1", "down for");
    browser.inspect("what-if");
    has(&cluster.hafen("n2", "overview --losses").ok(), "nothing stops");
    loses_a_node_and_then_the_quorum(&cluster, &browser);
}

fn strangers_and_viewers_change_nothing(cluster: &Cluster, used: &str) {
    let (origin, _) = used.split_once("/login/").expect("a link");
    let code = |command: String| cluster.lab.client_sh(&format!("{command} -o /dev/null -w '%{{http_code}}'")).ok();
    let (stranger, own) = ("curl -sk --noproxy '*'", format!("-H 'Origin: {origin}'"));
    let (viewer, operator) =
        (curl(cluster, &login(cluster, "n1", "--viewer")), curl(cluster, &login(cluster, "n1", "")));
    let (unused, drain) = (login(cluster, "n1", ""), "/act -d 'operation=drain&node=n2&reason=x'");
    for (command, expected) in [
        (format!("{stranger} {origin}/"), "303"),
        (format!("{stranger} {own} -d '' {used}"), "403"),
        (format!("{stranger} -b __Host-hafen={} {origin}/", unused.rsplit('/').next().expect("a secret")), "303"),
        (format!("{viewer}/"), "200"),
        (format!("{viewer}/edit/shop.yaml"), "403"),
        (format!("{viewer}{drain} {own}"), "403"),
        (format!("{operator}{drain}"), "403"),
        (format!("{operator}{drain} -H 'Origin: https://10.77.0.11'"), "403"),
        // The form comes back, because its plan was never shown.
        (format!("{operator}{drain} {own}"), "200"),
        (format!("{operator}/v1/export"), "403"),
    ] {
        assert_eq!(code(command.clone()), expected, "{command}");
    }
    assert_eq!(cluster.status("n1").expect("it answers")["overrides"], serde_json::json!([]));
    let page = cluster.lab.client_sh(&format!("{viewer}/s/queue -i")).ok();
    assert!(page.contains("default-src 'none'") && !page.contains(STATE) && !page.contains("/act?"), "{page}");
    cluster.lab.node("n2").sh("hafen sessions --end $(hafen sessions | awk '/ read /{print $1}')").ok();
    cluster.lab.wait_until(SOON, "the viewer is out", || code(format!("{viewer}/")) == "303");
}

fn moves_by_keys_and_by_drag(cluster: &Cluster, browser: &Browser<'_>) {
    let from = cluster.runs_on("n1", "mail").expect("it runs");
    let to = if from == "n1" { "n2" } else { "n1" };
    browser.press("[data-moves=mail] th a", &format!("m{ENTER}"));
    browser.shows("dialog .sum", "mail is down for");
    browser.shows("dialog .cmd", &format!("hafen move mail --to {to}"));
    browser.inspect("move");
    agree(browser, "Move mail");
    let undo = browser.run("return document.querySelector('.said a').href");
    wait_for(cluster, "mail", to);
    browser.open(undo.as_str().expect("there is a way back"));
    agree(browser, &format!("Move mail to {from}"));
    wait_for(cluster, "mail", &from);

    browser.shows("h1", "All is well");
    browser.drag("[data-moves=mail] .c a", "[data-moves=mail] .c:empty");
    browser.shows("dialog h1", &format!("Move mail to {to}"));
    browser.click("dialog .leave");
}

fn drains_without_the_script(cluster: &Cluster, browser: &Browser<'_>) {
    browser.set_script(false);
    browser.open("/");
    browser.shows("#age", "as of");
    browser.click("[data-node=n3] summary");
    browser.click("[data-node=n3] a[href*=drain]");
    browser.click("option[value='2h']");
    agree(browser, "Drain n3");
    browser.shows(".notes", "by Ada Lovelace (root): <i>why</i>");
    let wished = cluster.status("n1").expect("it answers")["overrides"][0].clone();
    assert!(wished["what"] == "drain" && wished["expiresMs"].is_u64(), "{wished}");
    cluster.hafen("n1", "wait --for synced").ok();
    browser.click(".said a");
    agree(browser, "End the drain of n3");
    browser.set_script(true);
}

fn holds_still_in_a_maintenance(cluster: &Cluster, browser: &Browser<'_>) {
    // The node cannot store its past, as on a full disk.
    cluster.lab.node("n1").sh("ln -sf /dev/full /var/lib/hafen/past.jsonl").ok();
    browser.open("/");
    browser.click("p.key a[href*=maintenance]");
    browser.shows("#act", "nothing that fails there is recovered");
    agree(browser, "aintenance");
    browser.shows(".notes", "maintenance");
    browser.inspect("maintenance");
    browser.click(".said a");
    agree(browser, "End");
    browser.open("/act?operation=cleanup&resource=queue");
    agree(browser, "queue");
    browser.shows(".said", "failures of queue are forgotten");
    until(cluster, "n1", "test -f /var/lib/hafen/past.jsonl");
}

fn loses_a_node_and_then_the_quorum(cluster: &Cluster, browser: &Browser<'_>) {
    cluster.hafen("n1", "move web --to n2").ok();
    // A node gathers changes for a moment before it stores them.
    until(cluster, "n1", "hafen overview --at 999999 | grep 'web-server.*runs on n2'");
    let before = cluster.status("n1").expect("it answers")["index"].clone();
    cluster.lab.node("n2").set_stack("sleep infinity");
    browser.open("/act?fence=n2");
    browser.shows("#act", "cannot be undone");
    browser.shows(".sum", "web-ip");
    agree(browser, "Switch n2 off");
    browser.shows("h1", "n2 is lost. No service is down");
    browser.inspect("lost");
    browser.press("#when", LEFT);
    browser.shows("h1", "As it was");

    cluster.lab.node("n1").kill_daemon();
    browser.shows("#age", "s old");
    cluster.lab.node("n1").start_daemon();
    until(cluster, "n1", &format!("hafen overview --at {before} | grep 'web-server.*runs on n2'"));
    browser.open(&format!("/?at={before}"));
    browser.shows("#stamp", "leader");
    browser.inspect("earlier");

    browser.open("/");
    cluster.lab.node("n3").off();
    browser.shows("h1", "n1 has no quorum");
    sign_in(browser, &login(cluster, "n1", ADA));
    browser.shows(".me", "May read");
    browser.inspect("no-quorum");
}

/// Changes a word in the document of the queue, and waits for the plan.
#[track_caller]
fn change(browser: &Browser<'_>, word: &str, with: &str) {
    browser.open(EDIT_QUEUE);
    browser.replace("textarea", word, with);
    browser.shows(".diff .in", with);
    browser.press("[name=message]", "Move the queue’s state");
}

#[test]
fn a_change_in_the_console_is_a_commit() {
    let (cluster, mut manifests) = shop();
    let (browser, node) = (Browser::new(&cluster.lab), cluster.lab.node("n1"));
    let git = |what: &str| node.sh(&format!("git -C /var/lib/hafen/repo.git {what}")).ok();
    let first = git("show main:shop.yaml");
    sign_in(&browser, &login(&cluster, "n1", ADA));

    change(&browser, "params", "parms");
    browser.shows("#plan", "shop.yaml:16:3");
    change(&browser, STATE, "/rnu/queue.state");
    browser.shows(".sum", "mail and queue are down");
    browser.inspect("edit");
    cluster.hafen("n1", "stop db").ok();
    browser.click("#apply");
    browser.shows("#plan", "the plan has changed");
    browser.click("#apply");
    browser.shows("h1", "queue does not start, and mail waits for it");
    assert_eq!(git("log -1 --format='%an <%ae> %s' main"), "Ada Lovelace <ada@example.org> Move the queue’s state");
    assert_eq!(git("show main:shop.yaml"), first.replace("/run/", "/rnu/"));
    cluster.hafen("n1", "start db").ok();

    browser.open("/");
    browser.shows(".words mark", "/rnu/queue.state");
    browser.shows(".hot mark", "/rnu/queue.state");
    browser.shows(".steps li", "mail and queue run in");
    browser.inspect("fails");
    browser.click(".steps .main");
    agree(&browser, "Go back");
    browser.click(".said a");
    browser.shows("#act .sum", "queue");
    cluster.hafen("n1", "wait --for synced").ok();

    browser.open(&format!("{EDIT_QUEUE}&form=true"));
    browser.replace("[name=v1]", "/rnu/queue", "/run/the queue");
    browser.shows(".diff .in", "state: \"/run/the queue.state\"    # a <b>comment</b>");
    browser.inspect("form");
    for page in ["edit", "sessions"] {
        browser.open(&format!("/{page}"));
        browser.inspect(&format!("list-{page}"));
    }

    confirms_a_commit_and_folds_the_map(&cluster, &browser, manifests.clone());

    node.sh("git init -q --bare -b main /srv/shared/forge.git; ssh-keygen -q -t ed25519 -N '' -f /root/ada").ok();
    let signers =
        format!("signers: {{ ssh: [\"ada@example.org {}\"] }}", node.sh("cut -d' ' -f1,2 /root/ada.pub").ok());
    let rules = format!(
        "spec: {{ source: {{ url: /srv/shared/forge.git }}, signatures: [{{ paths: [web.yaml, cluster.yaml], {signers} }}] }}"
    );
    edit(&mut manifests, "cluster.yaml", "spec: {}", &rules);
    cluster.commit(node, &manifests);
    node.sh("cd /root/manifests && git config gpg.format ssh && git config user.signingKey /root/ada && git commit -q --amend -S --no-edit \
             && git push -qu /srv/shared/forge.git main && git push -q -o allow-removals /var/lib/hafen/repo.git main && hafen wait --for synced").ok();
    goes_to_the_forge_and_is_never_signed(&cluster, &browser);
}

fn confirms_a_commit_and_folds_the_map(cluster: &Cluster, browser: &Browser<'_>, mut manifests: Manifests) {
    let idle = |n| document("Resource", &format!("idle{n:02}"), "agent: \"ocf:heartbeat:Dummy\", targetRole: Stopped");
    manifests.insert("idle.yaml".into(), (0..61).map(idle).collect());
    let slow = "agent: \"ocf:heartbeat:Delay\", params: { startdelay: \"12\", stopdelay: \"0\", mondelay: \"0\" }";
    manifests.insert("slow.yaml".into(), document("Resource", "slow", slow));
    edit(&mut manifests, "cluster.yaml", "spec: {}", "spec: { confirmation: { by: Operator, deadline: 10m } }");
    cluster.push("n1", &manifests, "-o allow-held").ok();
    browser.open("/");
    browser.shows("#map", "▸");
    browser.shows("#map", "slow");
    browser.inspect("folded");
    browser.click(".notes a[href*=confirm]");
    agree(browser, "");
    browser.shows(".said", "is confirmed");
}

fn goes_to_the_forge_and_is_never_signed(cluster: &Cluster, browser: &Browser<'_>) {
    let (node, follows) =
        (cluster.lab.node("n1"), "hafen status --revision $(git -C /srv/shared/forge.git rev-parse main)");
    change(browser, "comment", "remark");
    browser.click("#apply");
    browser.shows(".said", "is on the forge");
    until(cluster, "n1", follows);
    has(&node.sh("cd /root/manifests && git pull -q && cat shop.yaml").ok(), "remark");

    browser.open("/edit/web.yaml");
    browser.replace("textarea", "40s", "50s");
    browser.shows("#apply", "Propose");
    browser.press("[name=message]", "Wait longer");
    browser.click("#apply");
    browser.shows("h1", "proposed");
    browser.inspect("proposed");
    has(&node.sh("git -C /srv/shared/forge.git branch --no-merged main").ok(), "proposed/");
    let link = browser.run("const { href, download } = document.querySelector('[download]'); return `${href.split(',')[1]} | base64 -d >${download}`");
    node.sh(&format!(
        "cd /root/manifests && echo {} && {}",
        link.as_str().expect("a patch"),
        browser.shows(".cmd", "git am")
    ))
    .ok();
    until(cluster, "n1", &format!("{follows} && hafen history | grep 'Wait longer'"));
}
