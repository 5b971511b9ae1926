//! Works with a cluster as an ordinary user of another machine, over real sshd and with a token.

use hafen_harness::checks::{assert_contains, wait_for_membership};
use hafen_harness::cluster::{Cluster, DAEMON_COMMAND};
use hafen_harness::lab::Output;
use hafen_harness::manifests::{Manifests, base_manifests, document, edit};
use hafen_harness::workstation::{Workstation, prepare_nodes};

const SHOP: &str = r#"agent: "systemd:shop", check: [sh, -c, "touch /srv/shared/checked; ! grep typo /etc/shop.conf"],
  params: { workers: 2 }, files: { /etc/shop.conf: { text: "workers={{ params.workers }}" },
  /etc/systemd/system/shop.service: { text: "[Service]\nExecStart=tail -f /etc/shop.conf" } }"#;

fn manifests() -> Manifests {
    let mut manifests = base_manifests();
    let settings = "spec: { fencing: { action: \"Off\" }, confirmation: { deadline: 1m, stable: 1s } }";
    edit(&mut manifests, "cluster.yaml", "spec: {}", settings);
    manifests.insert("shop/shop.yaml".into(), document("Resource", "shop", SHOP));
    manifests
}

#[track_caller]
fn assert_exits(output: Output, code: i32, parts: &[&str]) {
    let text = output.stdout + &output.stderr;
    assert_eq!(output.status, Some(code), "{text}");
    for part in parts {
        assert_contains(&text, part);
    }
}

#[test]
fn an_ordinary_user_deploys_and_operates_while_the_first_node_is_off() {
    let cluster = Cluster::with_systemd(3, |lab| {
        lab.set_daemon_command(DAEMON_COMMAND);
        prepare_nodes(lab);
    });
    let you = Workstation::new(&cluster.lab);
    assert_exits(you.sh("hafen wait"), 69, &["git remote add cluster"]);
    you.sh("hafen new cluster --remote n1:/var/lib/hafen/repo.git && grep confirmation cluster.yaml && rm *.yaml").ok();
    you.write(&manifests());
    assert_exits(you.sh("hafen plan"), 0, &["git does not track", "shop/shop.yaml"]);
    you.sh("git add . && git commit -m 'The cluster' && git push && hafen wait").ok();
    check_plain_git(&you);
    check_viewers(&cluster, &you);

    // Both of these outlive the node that they are connected to.
    you.sh("sed -i '1iControlPath ../ssh-%h' ../ssh_config; timeout 120 hafen events -f &>../events &
         timeout 120 ssh -F ../ssh_config -MN n1 &>/dev/null &
         jobs -p >../pids; until [ -e ../ssh-10.77.0.11 ] && grep -q joined ../events; do sleep 0.1; done")
        .ok();
    cluster.lab.node("n1").off();
    wait_for_membership(&cluster, "n2", "n1", "Fenced");
    you.sh("sed -i 's/workers: 2/workers: 8/' shop/shop.yaml").ok();
    assert_exits(you.sh("hafen diff"), 1, &["+ workers=8", "through n2"]);
    you.sh("echo '- a' >local.yml && echo local.yml >.gitignore && hafen validate").ok();
    assert_exits(you.sh("cd shop && hafen plan && rm ../local.yml"), 0, &["+ workers=8"]);
    you.sh("git commit -am 'More workers' && git push && hafen wait").ok();
    assert_exits(you.sh("hafen status"), 1, &["by ada"]);
    assert_exits(you.sh("hafen logs shop"), 0, &["shop.service"]);
    you.sh("hafen drain n2 --reason kernel").ok();
    assert_contains(&you.sh("hafen events | grep kernel").ok(), "ada");
    you.sh("until grep -q kernel ../events; do sleep 0.1; done; kill $(cat ../pids)").ok();
    assert_contains(&you.sh("hafen login").ok(), "https://10.77.0.12:7443/");
    assert_exits(you.sh("hafen rollback --dry-run"), 0, &["undoes 1 commit", "More workers"]);
    assert_exits(you.sh("hafen status --export - | hafen diff --state -"), 0, &["no differences"]);
    assert_exits(you.sh("hafen leave"), 69, &["only on the machine that runs it"]);
    assert_exits(you.sh("hafen agent --stop --remote cluster"), 64, &["only on the machine that runs it"]);

    // This clone has never asked a node, and is one commit behind.
    assert_exits(you.sh("cd ../clone && hafen wait && hafen plan"), 107, &["run `git pull`"]);
    you.sh("cd ../clone && git pull").ok();
    assert_exits(you.sh("cd .. && HAFEN_TOKEN=$(cat token) hafen history"), 0, &["through n2", "More workers"]);
    assert_exits(
        you.sh("GIT_TEST_ASSUME_DIFFERENT_OWNER=1 GIT_CONFIG_NOSYSTEM=1 HAFEN_TOKEN=$(cat ../token) hafen wait"),
        2,
        &["dubious"],
    );
    assert_exits(you.sh("git commit --allow-empty -m Later && hafen wait"), 1, &["it was not pushed"]);
}

/// A member of the group needs no hafen on the workstation, and may have a shallow clone.
fn check_plain_git(you: &Workstation<'_>) {
    you.sh("git clone --depth 1 n1:/var/lib/hafen/repo.git ../clone && cd ../clone &&
        git commit --allow-empty -m Nothing && git push && git fetch --unshallow &&
         cd ../prod && git pull && hafen wait")
        .ok();
}

fn check_viewers(cluster: &Cluster, you: &Workstation<'_>) {
    let marker = cluster.lab.shared().join("checked");
    std::fs::remove_file(&marker).unwrap();
    you.sh("sed -i 's/workers: 2/workers: typo/' shop/shop.yaml && hafen token --role viewer >../token").ok();
    for command in ["hafen plan . --remote vera@n2:/var/lib/hafen/repo.git", "HAFEN_TOKEN=$(cat ../token) hafen plan"] {
        let output = you.sh(command);
        assert!(!output.stdout.contains("workers=2"), "{output:?}");
        assert_exits(output, 0, &["restart", "not checked", "needs the right to push"]);
    }
    assert!(!marker.exists(), "a viewer's plan has run a command");
    assert_exits(you.sh("hafen plan"), 107, &["workers=typo"]);
    you.sh("git checkout shop").ok();
    assert_exits(you.sh("HAFEN_TOKEN=$(cat ../token) hafen diff"), 2, &[]);
    assert!(!you.sh("git ls-remote vera@n2:/var/lib/hafen/repo.git").success());
    assert_exits(you.sh("hafen status --remote otto@n2:/var/lib/hafen/repo.git"), 69, &["none of the groups"]);
}
