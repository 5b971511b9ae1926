//! The console, in a real browser against a real cluster.

use hafen_harness::checks::{assert_contains, wait_for_command};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT, deploy};
use hafen_harness::console::browser::{Browser, ENTER, LEFT};
use hafen_harness::console::{create_login_link, sign_in, signed_in_curl_command, submit_form_with_reason};
use hafen_harness::manifests::{Manifests, document, edit, quickstart};

const AUTHOR_OPTION: &str = "--author 'Ada Lovelace <ada@example.org>'";
const QUEUE_STATE_FILE: &str = "/run/queue.state";
const QUEUE_EDITOR_PATH: &str = "/edit/shop.yaml?at=13";

fn start_shop_cluster() -> (Cluster, Manifests) {
    let cluster = Cluster::new(3);
    let mut manifests = quickstart();
    manifests.insert("shop.yaml".into(), include_str!("shop.yaml").into());
    deploy(&cluster, "n1", &manifests);
    cluster.lab.node("n1").sh("for node in n1 n2 n3; do hafen fence trust $node --reason tested; done").ok();
    (cluster, manifests)
}

fn wait_until_runs_on(cluster: &Cluster, name: &str, node: &str) {
    cluster.lab.wait_until(WAIT_TIMEOUT, "it has moved", || cluster.node_running("n1", name).as_deref() == Some(node));
    cluster.settle();
}

#[test]
fn an_operator_sees_acts_and_looks_back() {
    let (cluster, _) = start_shop_cluster();
    let browser = Browser::new(&cluster.lab);
    let link = create_login_link(&cluster, "n1", AUTHOR_OPTION);
    browser.open(&link);
    browser.check_accessibility("link");
    sign_in(&browser, &link);
    browser.wait_for_text("h1", "All is well");
    browser.wait_for_text("[data-moves=web] .num", " s");
    browser.check_accessibility("well");

    strangers_and_viewers_change_nothing(&cluster, &link);
    moves_by_keys_and_by_drag(&cluster, &browser);
    drains_without_the_script(&cluster, &browser);
    holds_still_in_a_maintenance(&cluster, &browser);
    browser.open("/s/queue");
    browser.wait_for_text(".lines", "# a <b>comment</b>");
    browser.wait_for_text(".chain", "queuemail");
    browser.check_accessibility("service");
    browser.open("/what-if");
    browser.wait_for_text("h1", "down for");
    browser.check_accessibility("what-if");
    assert_contains(&cluster.hafen("n2", "overview --losses").ok(), "nothing stops");
    loses_a_node_and_then_the_quorum(&cluster, &browser);
}

fn strangers_and_viewers_change_nothing(cluster: &Cluster, used_link: &str) {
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
    ] {
        assert_eq!(http_status(command.clone()), expected, "{command}");
    }
    assert_eq!(cluster.status("n1").expect("it answers")["overrides"], serde_json::json!([]));
    let page = cluster.lab.client_sh(&format!("{viewer_curl}/s/queue -i")).ok();
    assert!(
        page.contains("default-src 'none'") && !page.contains(QUEUE_STATE_FILE) && !page.contains("/act?"),
        "{page}"
    );
    cluster.lab.node("n2").sh("hafen sessions --end $(hafen sessions | awk '/ read /{print $1}')").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the viewer is out", || http_status(format!("{viewer_curl}/")) == "303");
}

fn moves_by_keys_and_by_drag(cluster: &Cluster, browser: &Browser<'_>) {
    let source_node = cluster.node_running("n1", "mail").expect("it runs");
    let destination_node = if source_node == "n1" { "n2" } else { "n1" };
    browser.press("[data-moves=mail] th a", &format!("m{ENTER}"));
    browser.wait_for_text("dialog .sum", "mail is down for");
    browser.wait_for_text("dialog .cmd", &format!("hafen move mail --to {destination_node}"));
    browser.check_accessibility("move");
    submit_form_with_reason(browser, "Move mail");
    let undo_link = browser.run("return document.querySelector('.said a').href");
    wait_until_runs_on(cluster, "mail", destination_node);
    browser.open(undo_link.as_str().expect("there is a way back"));
    submit_form_with_reason(browser, &format!("Move mail to {source_node}"));
    wait_until_runs_on(cluster, "mail", &source_node);

    browser.wait_for_text("h1", "All is well");
    browser.drag("[data-moves=mail] .c a", "[data-moves=mail] .c:empty");
    browser.wait_for_text("dialog h1", &format!("Move mail to {destination_node}"));
    browser.click("dialog .leave");
}

fn drains_without_the_script(cluster: &Cluster, browser: &Browser<'_>) {
    browser.enable_javascript(false);
    browser.open("/");
    browser.wait_for_text("#age", "as of");
    browser.click("[data-node=n3] summary");
    browser.click("[data-node=n3] a[href*=drain]");
    browser.click("option[value='2h']");
    submit_form_with_reason(browser, "Drain n3");
    browser.wait_for_text(".notes", "by Ada Lovelace (root): <i>why</i>");
    let drain_override = cluster.status("n1").expect("it answers")["overrides"][0].clone();
    assert!(drain_override["what"] == "drain" && drain_override["expiresMs"].is_u64(), "{drain_override}");
    cluster.hafen("n1", "wait --for synced").ok();
    browser.click(".said a");
    submit_form_with_reason(browser, "End the drain of n3");
    browser.enable_javascript(true);
}

fn holds_still_in_a_maintenance(cluster: &Cluster, browser: &Browser<'_>) {
    // Make the node fail to store its history of placements, as on a full disk.
    cluster.lab.node("n1").sh("ln -sf /dev/full /var/lib/hafen/past.jsonl").ok();
    browser.open("/");
    browser.click("p.key a[href*=maintenance]");
    browser.wait_for_text("#act", "nothing that fails there is recovered");
    submit_form_with_reason(browser, "aintenance");
    browser.wait_for_text(".notes", "maintenance");
    browser.check_accessibility("maintenance");
    browser.click(".said a");
    submit_form_with_reason(browser, "End");
    browser.open("/act?operation=cleanup&resource=queue");
    submit_form_with_reason(browser, "queue");
    browser.wait_for_text(".said", "failures of queue are forgotten");
    wait_for_command(cluster, "n1", "test -f /var/lib/hafen/past.jsonl");
}

fn loses_a_node_and_then_the_quorum(cluster: &Cluster, browser: &Browser<'_>) {
    cluster.hafen("n1", "move web --to n2").ok();
    // A node gathers changes for a moment before it stores them.
    wait_for_command(cluster, "n1", "hafen overview --at 999999 | grep 'web-server.*runs on n2'");
    let index_before = cluster.status("n1").expect("it answers")["index"].clone();
    cluster.lab.node("n2").set_daemon_command("sleep infinity");
    browser.open("/act?fence=n2");
    browser.wait_for_text("#act", "cannot be undone");
    browser.wait_for_text(".sum", "web-ip");
    submit_form_with_reason(browser, "Switch n2 off");
    browser.wait_for_text("h1", "n2 is lost. No service is down");
    browser.check_accessibility("lost");
    browser.press("#when", LEFT);
    browser.wait_for_text("h1", "As it was");

    cluster.lab.node("n1").kill_daemon();
    browser.wait_for_text("#age", "s old");
    cluster.lab.node("n1").start_daemon();
    wait_for_command(cluster, "n1", &format!("hafen overview --at {index_before} | grep 'web-server.*runs on n2'"));
    browser.open(&format!("/?at={index_before}"));
    browser.wait_for_text("#stamp", "leader");
    browser.check_accessibility("earlier");

    browser.open("/");
    cluster.lab.node("n3").off();
    browser.wait_for_text("h1", "n1 has no quorum");
    sign_in(browser, &create_login_link(cluster, "n1", AUTHOR_OPTION));
    browser.wait_for_text(".me", "May read");
    browser.check_accessibility("no-quorum");
}

/// Changes a word in the document of the queue, and waits for the plan.
#[track_caller]
fn edit_queue_document(browser: &Browser<'_>, word: &str, replacement: &str) {
    browser.open(QUEUE_EDITOR_PATH);
    browser.replace("textarea", word, replacement);
    browser.wait_for_text(".diff .in", replacement);
    browser.press("[name=message]", "Move the queue’s state");
}

#[test]
fn a_change_in_the_console_is_a_commit() {
    let (cluster, mut manifests) = start_shop_cluster();
    let browser = Browser::new(&cluster.lab);
    let node = cluster.lab.node("n1");
    let git = |arguments: &str| node.sh(&format!("git -C /var/lib/hafen/repo.git {arguments}")).ok();
    let original_text = git("show main:shop.yaml");
    sign_in(&browser, &create_login_link(&cluster, "n1", AUTHOR_OPTION));

    edit_queue_document(&browser, "params", "parms");
    browser.wait_for_text("#plan", "shop.yaml:16:3");
    edit_queue_document(&browser, QUEUE_STATE_FILE, "/rnu/queue.state");
    browser.wait_for_text(".sum", "mail and queue are down");
    browser.check_accessibility("edit");
    cluster.hafen("n1", "stop db").ok();
    browser.click("#apply");
    browser.wait_for_text("#plan", "the plan has changed");
    browser.click("#apply");
    browser.wait_for_text("h1", "queue does not start, and mail waits for it");
    assert_eq!(git("log -1 --format='%an <%ae> %s' main"), "Ada Lovelace <ada@example.org> Move the queue’s state");
    assert_eq!(git("show main:shop.yaml"), original_text.replace("/run/", "/rnu/"));
    cluster.hafen("n1", "start db").ok();

    browser.open("/");
    browser.wait_for_text(".words mark", "/rnu/queue.state");
    browser.wait_for_text(".hot mark", "/rnu/queue.state");
    browser.wait_for_text(".steps li", "mail and queue run in");
    browser.check_accessibility("fails");
    browser.click(".steps .main");
    submit_form_with_reason(&browser, "Go back");
    browser.click(".said a");
    browser.wait_for_text("#act .sum", "queue");
    cluster.hafen("n1", "wait --for synced").ok();

    browser.open(&format!("{QUEUE_EDITOR_PATH}&form=true"));
    browser.replace("[name=v1]", "/rnu/queue", "/run/the queue");
    browser.wait_for_text(".diff .in", "state: \"/run/the queue.state\"    # a <b>comment</b>");
    browser.check_accessibility("form");
    for page in ["edit", "sessions"] {
        browser.open(&format!("/{page}"));
        browser.check_accessibility(&format!("list-{page}"));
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
    let stopped_resource_document =
        |n| document("Resource", &format!("idle{n:02}"), "agent: \"ocf:heartbeat:Dummy\", targetRole: Stopped");
    manifests.insert("idle.yaml".into(), (0..61).map(stopped_resource_document).collect());
    let slow_resource_spec =
        "agent: \"ocf:heartbeat:Delay\", params: { startdelay: \"12\", stopdelay: \"0\", mondelay: \"0\" }";
    manifests.insert("slow.yaml".into(), document("Resource", "slow", slow_resource_spec));
    edit(&mut manifests, "cluster.yaml", "spec: {}", "spec: { confirmation: { by: Operator, deadline: 10m } }");
    cluster.push("n1", &manifests, "-o allow-held").ok();
    browser.open("/");
    browser.wait_for_text("#map", "▸");
    browser.wait_for_text("#map", "slow");
    browser.check_accessibility("folded");
    browser.click(".notes a[href*=confirm]");
    submit_form_with_reason(browser, "");
    browser.wait_for_text(".said", "is confirmed");
}

fn goes_to_the_forge_and_is_never_signed(cluster: &Cluster, browser: &Browser<'_>) {
    let node = cluster.lab.node("n1");
    let target_check_command = "hafen status --revision $(git -C /srv/shared/forge.git rev-parse main)";
    edit_queue_document(browser, "comment", "remark");
    browser.click("#apply");
    browser.wait_for_text(".said", "is on the forge");
    wait_for_command(cluster, "n1", target_check_command);
    assert_contains(&node.sh("cd /root/manifests && git pull -q && cat shop.yaml").ok(), "remark");

    browser.open("/edit/web.yaml");
    browser.replace("textarea", "40s", "50s");
    browser.wait_for_text("#apply", "Propose");
    browser.press("[name=message]", "Wait longer");
    browser.click("#apply");
    browser.wait_for_text("h1", "proposed");
    browser.check_accessibility("proposed");
    assert_contains(&node.sh("git -C /srv/shared/forge.git branch --no-merged main").ok(), "proposed/");
    let link = browser.run("const { href, download } = document.querySelector('[download]'); return `${href.split(',')[1]} | base64 -d >${download}`");
    node.sh(&format!(
        "cd /root/manifests && echo {} && {}",
        link.as_str().expect("a patch"),
        browser.wait_for_text(".cmd", "git am")
    ))
    .ok();
    wait_for_command(cluster, "n1", &format!("{target_check_command} && hafen history | grep 'Wait longer'"));
}
