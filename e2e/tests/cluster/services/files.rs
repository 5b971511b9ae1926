//! Rendered files on a single machine, on which things go wrong.

use hafen_harness::checks::{etc, has, until};
use hafen_harness::cluster::{Cluster, deploy, with_systemd};
use hafen_harness::manifests::{Manifests, document, edit};

fn manifests(word: &str) -> Manifests {
    let app = include_str!("manifests/app.yaml").replace("first", word);
    [("cluster.yaml".into(), include_str!("manifests/single.yaml").into()), ("app.yaml".into(), app)].into()
}

#[track_caller]
fn refused(cluster: &Cluster, manifests: &Manifests, why: &str) {
    let answer = cluster.push("n1", manifests, "");
    assert!(!answer.success());
    has(&answer.stdout, why);
}

/// Waits until the files say this, and the service has read them.
#[track_caller]
fn agree(cluster: &Cluster, word: &str) {
    until(
        cluster,
        "n1",
        &format!(
            "grep -q {word} /run/app.read && cat /etc/app/conf.d/a /mnt/small/b | cmp - /run/app.read && systemctl is-active app"
        ),
    );
}

#[track_caller]
fn told(cluster: &Cluster, words: &str) {
    until(cluster, "n1", &format!("{{ hafen status; :; }} | grep -q '{words}'"));
}

#[test]
fn files_and_service_agree_whatever_happens_to_a_single_machine() {
    let prepare =
        "echo sesame >/var/key; echo mine >/etc/issue; mkdir /mnt/small; mount -t tmpfs -o size=64k small /mnt/small";
    let cluster = with_systemd(1, prepare);
    let node = cluster.lab.node("n1");
    let before = etc(node);
    for (from, to, why) in [
        (", adopt: true", "", "/etc/issue is there and differs"),
        ("{{ params.image", "{{ params.imag", "app.yaml:34:"),
        ("word: first", "word: typo", "fails: typo (hidden)"),
    ] {
        let mut wrong = manifests("first");
        edit(&mut wrong, "app.yaml", from, to);
        refused(&cluster, &wrong, why);
    }
    assert_eq!(etc(node), before);

    has(&deploy(&cluster, "n1", &manifests("first")), "~ a file that lies there is replaced, and kept");
    agree(&cluster, "sesame");
    assert_eq!(node.sh("stat -c '%U %a' /mnt/small/b /etc/app").ok(), "nobody 600\nroot 755");
    has(&node.sh("ip address").ok(), "10.77.0.105/24");
    has(&node.sh("cat /etc/containers/systemd/wiki.container").ok(), "PublishPort=10.77.0.105:80:8080");
    has(&node.sh("hafen why /etc/issue").ok(), "Resource/app (app.yaml:4:");

    // The node notices both by itself, while a push hangs in its check.
    node.sh("echo renewed >/var/key; echo edit >>/etc/containers/systemd/wiki.container").ok();
    refused(&cluster, &manifests("hang"), "it did not end in time");
    agree(&cluster, "renewed");
    told(&cluster, "edited by hand; `hafen cleanup wiki --node n1`");
    node.sh(
        "hafen cleanup wiki --node n1 && hafen wait --for synced && grep -qx edit /var/lib/hafen/files/edits/wiki.*",
    )
    .ok();
    has(&cluster.events("n1"), "the edit is kept as");

    cluster.push("n1", &manifests("poison"), "").ok();
    told(&cluster, "were refused, and the former ones are back");
    agree(&cluster, "first");

    node.sh("cat /dev/zero >/mnt/small/filler");
    cluster.push("n1", &manifests("roomy"), "").ok();
    told(&cluster, "No space left");
    agree(&cluster, "first");
    // The owner of the folder tries to have root write elsewhere.
    node.sh("rm /mnt/small/filler; ln -sf /etc/hostname /mnt/small/b; ln -s /etc/hostname /mnt/small/.b.hafen~; hafen cleanup app").ok();
    agree(&cluster, "roomy");

    for (word, pause) in [("early", 0), ("midway", 150), ("late", 400)] {
        cluster.push("n1", &manifests(word), "").ok();
        std::thread::sleep(std::time::Duration::from_millis(pause));
        node.kill_daemon();
        node.start_daemon();
        agree(&cluster, word);
        until(&cluster, "n1", "hafen wait --for synced --timeout 5s");
    }
    cluster.push("n1", &manifests("dark"), "").ok();
    node.off();
    node.on();
    agree(&cluster, "dark");

    // /lib is a link to /usr/lib, so both paths are one file.
    for path in ["/lib/app.conf", "/usr/lib/app.conf"] {
        let mut linked = manifests("dark");
        linked.insert("lib.yaml".into(), document("Files", "lib", &format!("files: {{ {path}: {{ text: one }} }}")));
        deploy(&cluster, "n1", &linked);
        assert_eq!(node.sh("cat /usr/lib/app.conf").ok(), "one");
    }

    let mut none = manifests("");
    none.remove("app.yaml");
    deploy(&cluster, "n1", &none);
    assert_eq!(etc(node), before);
}
