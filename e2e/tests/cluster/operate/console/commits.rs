//! Edits, rollbacks and reverts, on a cluster that receives pushes and on one that follows a forge.

use super::{AUTHOR_OPTION, Console, QUEUE_STATE_FILE, UNDO_LINK, link_to_action, shop_manifests};
use hafen_harness::checks::{assert_contains, wait_for_command};
use hafen_harness::cluster::deploy;
use hafen_harness::console::{create_login_link, sign_in};
use hafen_harness::manifests::{document, edit};

const QUEUE_EDITOR_PATH: &str = "/edit/shop.yaml?at=13";
const UNWRITABLE_STATE_FILE: &str = "/rnu/queue.state";
const SUBJECT: &str = "Move the queue’s state";

/// Runs git on the repository of n1.
#[track_caller]
fn git(console: &Console<'_>, arguments: &str) -> String {
    console.cluster.lab.node("n1").sh(&format!("git -C /var/lib/hafen/repo.git {arguments}")).ok()
}

/// Changes a word in the editor, and waits for the plan.
#[track_caller]
fn type_edit(console: &Console<'_>, path: &str, word: &str, replacement: &str) {
    console.browser.open(path);
    console.browser.replace("textarea", word, replacement);
    console.browser.wait_for_text(".diff .in", replacement);
    console.browser.press("[name=message]", SUBJECT);
}

#[track_caller]
fn apply(console: &Console<'_>, form: &str) {
    console.submit_form(form, "#apply");
    console.browser.wait_for_text(".said[role=status]", "");
}

#[track_caller]
fn wait_until_synced(console: &Console<'_>) {
    wait_for_command(console.cluster, "n1", "hafen wait --for synced");
}

/// Nobody confirms the first commit, and there is none to roll back to.
pub fn acknowledges_the_alarm_of_a_first_commit(console: &Console<'_>) {
    let Console { cluster, browser, .. } = console;
    let mut manifests = shop_manifests();
    edit(
        &mut manifests,
        "cluster.yaml",
        "spec: {}",
        "spec: { confirmation: { by: Operator, deadline: 2s, stable: 1s } }",
    );
    cluster.push("n1", &manifests, "").ok();
    sign_in(browser, &create_login_link(cluster, "n1", AUTHOR_OPTION));
    cluster.settle();
    console.act(".steps", "acknowledge");
    assert!(console.status()["alarms"][0]["over"].is_string());
    deploy(cluster, "n1", &shop_manifests());
    cluster.lab.node("n1").sh("for node in n1 n2 n3; do hafen fence trust $node --reason tested; done").ok();
    browser.open("/");
    console.with_many_windows(|| {
        browser.click("nav a[href='/edit']");
        browser.wait_for_text("main a[href^='/edit/shop.yaml']", "");
    });
    console.check_page("list-edit");
}

/// It ends with a commit that keeps the queue from starting.
pub fn applies_only_the_plan_that_was_shown(console: &Console<'_>) {
    let Console { cluster, browser, .. } = console;
    type_edit(console, QUEUE_EDITOR_PATH, "params", "parms");
    browser.wait_for_text("#plan", "shop.yaml:16:3");
    browser.replace("textarea", "parms", &"\n".repeat(9));
    assert_eq!(browser.wait_for_text(".line-numbers", "").lines().collect::<Vec<_>>()[..2], ["11", "12"]);
    let hidden_height = "const text = document.querySelector('textarea'); return text.scrollHeight - text.clientHeight";
    assert_eq!(browser.run(hidden_height), 0);

    type_edit(console, QUEUE_EDITOR_PATH, QUEUE_STATE_FILE, UNWRITABLE_STATE_FILE);
    browser.wait_for_text(".sum", "mail and queue");
    console.check_page("edit");
    cluster.hafen("n1", "stop mail").ok();
    let commit_before = cluster.target("n1");
    browser.click("#apply");
    browser.wait_for_text("#plan .refused", "");
    assert_eq!(cluster.target("n1"), commit_before);

    // Somebody else changes another document of the file, and moves the edited one down.
    let mut manifests = shop_manifests();
    edit(&mut manifests, "shop.yaml", "kind: Clone", "# two replicas\nkind: Clone");
    deploy(cluster, "n1", &manifests);
    let their_text = git(console, "show main:shop.yaml");
    apply(console, "/edit");
    assert_eq!(
        git(console, "log -1 --format='%an <%ae> %s' main"),
        format!("Ada Lovelace <ada@example.org> {SUBJECT}")
    );
    assert_eq!(git(console, "show main:shop.yaml"), their_text.replace(QUEUE_STATE_FILE, UNWRITABLE_STATE_FILE));
    cluster.hafen("n1", "start mail --no-wait").ok();
}

/// It begins with the broken queue, and ends with that commit rolled back.
pub fn rolls_back_and_applies_again(console: &Console<'_>) {
    let Console { cluster, browser, .. } = console;
    let bad_commit = cluster.target("n1");
    browser.open("/");
    browser.wait_for_text(".words mark", UNWRITABLE_STATE_FILE);
    browser.wait_for_text(".hot mark", UNWRITABLE_STATE_FILE);
    browser.wait_for_text(&link_to_action(".steps li:first-child", "rollback"), SUBJECT);
    console.check_page("fails");
    console.act(".steps", "cleanup");
    console.wait_for_status("the cleanup is recorded", |_| {
        cluster.all_events("n1").iter().any(|event| event["kind"] == "Cleanup")
    });

    console.act(".steps", "rollback");
    let undo_link = browser.run(&format!("return document.querySelector('{UNDO_LINK}').href"));
    assert_ne!(cluster.target("n1"), bad_commit);
    wait_until_synced(console);
    browser.open(undo_link.as_str().expect("there is a way back"));
    console.submit_action("retry");
    assert_eq!(cluster.target("n1"), bad_commit);
    cluster.hafen("n1", "rollback").ok();
    wait_until_synced(console);
}

pub fn fixes_the_commit_that_was_rolled_back(console: &Console<'_>) {
    let Console { cluster, browser, .. } = console;
    type_edit(console, "/edit/web.yaml", "40s", "45s");
    browser.wait_for_text("#plan a[href='/revert']", "");
    browser.wait_for_text("#apply:disabled", "");
    browser.click("[name=allow-held]");
    browser.wait_for_text("#apply:enabled", "");

    browser.open("/s/queue");
    browser.click("main a[href^='/edit/shop.yaml']");
    browser.click("a[href*='form=true']");
    browser.replace("[name=v1]", "/rnu/queue", "/run/the-queue");
    browser.wait_for_text(".diff .in", "state: /run/the-queue.state    # a <b>comment</b>");
    console.check_page("form");
    browser.press("[name=message]", SUBJECT);
    apply(console, "/edit");
    wait_until_synced(console);
    assert!(cluster.find_file("/run/the-queue.state").is_some());
}

pub fn reverts_in_git(console: &Console<'_>) {
    let Console { cluster, browser, .. } = console;
    let good_tree = git(console, "rev-parse main^{tree}");
    type_edit(console, "/edit/web.yaml", "40s", "45s");
    apply(console, "/edit");
    browser.click(UNDO_LINK);
    browser.wait_for_text(".diff .in", "40s");
    browser.open("/edit");
    console.act("main", "rollback");
    assert_eq!(console.current_path(), "/edit");

    browser.open("/");
    browser.wait_for_text(".steps li:first-child a[href='/revert']", SUBJECT);
    console.check_page("rolled-back");
    wait_for_command(cluster, "n2", &format!("hafen overview | grep -A1 '^  hafen revert' | grep \"{SUBJECT}\""));
    assert_contains(&cluster.hafen("n2", "status").stdout, "`hafen revert`");
    browser.click(".steps a[href='/revert']");
    browser.press("[name=message]", "It was too slow");
    console.check_page("revert");
    apply(console, "/revert");
    assert_eq!(git(console, "rev-parse main^{tree}"), good_tree);
    assert_eq!(git(console, "log -1 --format='%an: %s' main"), format!("Ada Lovelace: Revert '{SUBJECT}'"));
    console.wait_for_status("all is well", |status| status["health"] == "Healthy");
    assert_eq!(cluster.hafen("n1", "revert").status, Some(105), "nothing is left to revert");
}

pub fn confirms_a_commit_and_folds_the_map(console: &Console<'_>) {
    let Console { cluster, browser, .. } = console;
    let mut manifests = shop_manifests();
    let stopped_resource_document =
        |n| document("Resource", &format!("idle{n:02}"), "agent: \"ocf:heartbeat:Dummy\", targetRole: Stopped");
    manifests.insert("idle.yaml".into(), (0..61).map(stopped_resource_document).collect());
    let slow_resource_spec =
        "agent: \"ocf:heartbeat:Delay\", params: { startdelay: \"12\", stopdelay: \"0\", mondelay: \"0\" }";
    manifests.insert("slow.yaml".into(), document("Resource", "slow", slow_resource_spec));
    edit(&mut manifests, "cluster.yaml", "spec: {}", "spec: { confirmation: { by: Operator, deadline: 10m } }");
    cluster.push("n1", &manifests, "").ok();
    browser.open("/");
    browser.wait_for_text("#map", "▸");
    browser.wait_for_text("#map", "slow");
    console.check_page("folded");
    console.act(".notes", "confirm");
    assert_eq!(console.status()["rollout"]["trial"], "Passed");
}

/// Makes the cluster follow a forge, and demand Ada's signature for web.yaml.
fn follow_a_forge(console: &Console<'_>) {
    let node = console.cluster.lab.node("n1");
    let mut manifests = shop_manifests();
    node.sh("git init -q --bare -b main /srv/shared/forge.git; ssh-keygen -q -t ed25519 -N '' -f /root/ada").ok();
    let signers =
        format!("signers: {{ ssh: [\"ada@example.org {}\"] }}", node.sh("cut -d' ' -f1,2 /root/ada.pub").ok());
    let rules = format!(
        "spec: {{ source: {{ url: /srv/shared/forge.git }}, signatures: [{{ paths: [web.yaml, cluster.yaml], {signers} }}] }}"
    );
    edit(&mut manifests, "cluster.yaml", "spec: {}", &rules);
    console.cluster.commit(node, &manifests);
    node.sh("cd /root/manifests && git config gpg.format ssh && git config user.signingKey /root/ada && git commit -q --amend -S --no-edit \
             && git push -qu /srv/shared/forge.git main && git push -q -o allow-removals /var/lib/hafen/repo.git main && hafen wait --for synced").ok();
}

pub fn goes_to_the_forge_and_is_never_signed(console: &Console<'_>) {
    let Console { cluster, browser, .. } = console;
    let node = cluster.lab.node("n1");
    follow_a_forge(console);
    // The daemon moves its own branch a moment after the cluster has accepted a commit, so this waits for both.
    let wait_until_forge_is_followed = || {
        let script = "tip=$(git -C /srv/shared/forge.git rev-parse main) && hafen status --revision $tip \
                      && test $tip = $(git -C /var/lib/hafen/repo.git rev-parse main)";
        wait_for_command(cluster, "n1", script);
    };
    let pull_and_read = |path: &str| node.sh(&format!("cd /root/manifests && git pull -q && cat {path}")).ok();
    type_edit(console, QUEUE_EDITOR_PATH, "comment", "remark");
    apply(console, "/edit");
    wait_until_forge_is_followed();
    assert_contains(&pull_and_read("shop.yaml"), "remark");

    type_edit(console, QUEUE_EDITOR_PATH, "queue.state", "other.state");
    apply(console, "/edit");
    wait_until_forge_is_followed();
    cluster.hafen("n1", "rollback").ok();
    wait_until_synced(console);
    cluster.hafen("n2", "revert").ok();
    wait_until_forge_is_followed();
    assert_contains(&pull_and_read("shop.yaml"), QUEUE_STATE_FILE);

    type_edit(console, "/edit/web.yaml", "40s", "50s");
    sign_and_push_proposal(console, "/edit");
    assert_contains(&node.sh("git -C /srv/shared/forge.git branch --no-merged main").ok(), "proposed/");
    wait_until_forge_is_followed();
    assert_contains(&git(console, "show main:web.yaml"), "50s");

    cluster.hafen("n1", "rollback").ok();
    let unsigned_revert = cluster.hafen("n1", "revert");
    assert!(unsigned_revert.status == Some(1) && unsigned_revert.stdout.contains("diff --git"), "{unsigned_revert:#?}");
    browser.open("/revert");
    browser.press("[name=message]", "It was too slow");
    sign_and_push_proposal(console, "/revert");
    wait_until_forge_is_followed();
    assert_contains(&git(console, "show main:web.yaml"), "40s");
}

/// Submits a commit that needs a signature, saves its patch, and runs the command that the page shows.
#[track_caller]
fn sign_and_push_proposal(console: &Console<'_>, form: &str) {
    console.submit_form(form, "#apply");
    let command = console.browser.wait_for_text(".steps .cmd", "git am");
    console.check_page("proposed");
    let save_command = console.browser.run(
        "const { href, download } = document.querySelector('[download]')
         return `echo ${href.split(',')[1]} | base64 -d >${download}`",
    );
    let save_command = save_command.as_str().expect("a patch");
    console.cluster.lab.node("n1").sh(&format!("cd /root/manifests && {save_command} && {command}")).ok();
}
