//! Tests rendered files on a single machine, under failed checks, edits by hand, a full disk and crashes.

use hafen_harness::checks::{assert_contains, etc_checksum, wait_for_command};
use hafen_harness::cluster::{Cluster, deploy, with_systemd};
use hafen_harness::manifests::{Manifests, document, edit};

fn manifests(word: &str) -> Manifests {
    let app = include_str!("manifests/app.yaml").replace("first", word);
    [("cluster.yaml".into(), include_str!("manifests/single.yaml").into()), ("app.yaml".into(), app)].into()
}

#[track_caller]
fn assert_refused(cluster: &Cluster, manifests: &Manifests, reason: &str) {
    let push_output = cluster.push("n1", manifests, "");
    assert!(!push_output.success());
    assert_contains(&push_output.stdout, reason);
}

/// Waits until the rendered files contain `word`, and the service has read them.
#[track_caller]
fn wait_until_service_has_read(cluster: &Cluster, word: &str) {
    wait_for_command(
        cluster,
        "n1",
        &format!(
            "grep -q {word} /run/app.read && cat /etc/app/conf.d/a /mnt/small/b | cmp - /run/app.read && systemctl is-active app"
        ),
    );
}

#[track_caller]
fn wait_until_status_contains(cluster: &Cluster, words: &str) {
    wait_for_command(cluster, "n1", &format!("{{ hafen status; :; }} | grep -q '{words}'"));
}

#[test]
fn files_and_service_agree_whatever_happens_to_a_single_machine() {
    let prepare =
        "echo sesame >/var/key; echo mine >/etc/issue; mkdir /mnt/small; mount -t tmpfs -o size=64k small /mnt/small";
    let cluster = with_systemd(1, prepare);
    let node = cluster.lab.node("n1");
    let etc_before = etc_checksum(node);
    for (from, to, reason) in [
        (", adopt: true", "", "/etc/issue exists and is not managed"),
        ("{{ params.image", "{{ params.imag", "app.yaml:34:"),
        ("word: first", "word: typo", "failed: typo (hidden)"),
    ] {
        let mut invalid_manifests = manifests("first");
        edit(&mut invalid_manifests, "app.yaml", from, to);
        assert_refused(&cluster, &invalid_manifests, reason);
    }
    assert_eq!(etc_checksum(node), etc_before);

    assert_contains(
        &deploy(&cluster, "n1", &manifests("first")),
        "if the file already exists, it is backed up and overwritten",
    );
    wait_until_service_has_read(&cluster, "sesame");
    assert_eq!(node.sh("stat -c '%U %a' /mnt/small/b /etc/app").ok(), "nobody 600\nroot 755");
    assert_contains(&node.sh("ip address").ok(), "10.77.0.105/24");
    assert_contains(&node.sh("cat /etc/containers/systemd/wiki.container").ok(), "PublishPort=10.77.0.105:80:8080");
    assert_contains(&node.sh("hafen why /etc/issue").ok(), "Resource/app (app.yaml:4:");

    // Renew a secret and edit a rendered file by hand. The node notices both by itself, even while a push hangs in the
    // check of its files.
    node.sh("echo renewed >/var/key; echo edit >>/etc/containers/systemd/wiki.container").ok();
    assert_refused(&cluster, &manifests("hang"), "the command timed out");
    wait_until_service_has_read(&cluster, "renewed");
    wait_until_status_contains(&cluster, "was edited by hand");
    wait_until_status_contains(&cluster, "Next: restore it with `hafen cleanup wiki --node n1`");
    node.sh(
        "hafen cleanup wiki --node n1 && hafen wait --for synced && grep -qx edit /var/lib/hafen/files/edits/wiki.*",
    )
    .ok();
    assert_contains(&cluster.events("n1"), "the edited file is backed up as");

    cluster.push("n1", &manifests("poison"), "").ok();
    wait_until_status_contains(&cluster, "so the previous files are back");
    wait_until_status_contains(&cluster, "Next: read `hafen logs app --node n1`");
    assert!(!cluster.hafen("n1", "logs app --node n1").ok().is_empty());
    wait_until_service_has_read(&cluster, "first");

    node.sh("cat /dev/zero >/mnt/small/filler");
    cluster.push("n1", &manifests("roomy"), "").ok();
    wait_until_status_contains(&cluster, "No space left");
    wait_until_service_has_read(&cluster, "first");
    // The owner of the folder puts symbolic links into it. hafen runs as root, and must not write through them.
    node.sh("rm /mnt/small/filler; ln -sf /etc/hostname /mnt/small/b; ln -s /etc/hostname /mnt/small/.b.hafen~; hafen cleanup app").ok();
    wait_until_service_has_read(&cluster, "roomy");

    for (word, pause_ms) in [("early", 0), ("midway", 150), ("late", 400)] {
        cluster.push("n1", &manifests(word), "").ok();
        std::thread::sleep(std::time::Duration::from_millis(pause_ms));
        node.kill_daemon();
        node.start_daemon();
        wait_until_service_has_read(&cluster, word);
        wait_for_command(&cluster, "n1", "hafen wait --for synced --timeout 5s");
    }
    cluster.push("n1", &manifests("dark"), "").ok();
    node.off();
    node.on();
    wait_until_service_has_read(&cluster, "dark");

    // /lib is a link to /usr/lib, so both paths are one file.
    for path in ["/lib/app.conf", "/usr/lib/app.conf"] {
        let mut manifests_with_link = manifests("dark");
        manifests_with_link
            .insert("lib.yaml".into(), document("Files", "lib", &format!("files: {{ {path}: {{ text: one }} }}")));
        deploy(&cluster, "n1", &manifests_with_link);
        assert_eq!(node.sh("cat /usr/lib/app.conf").ok(), "one");
    }

    let mut manifests_without_app = manifests("");
    manifests_without_app.remove("app.yaml");
    deploy(&cluster, "n1", &manifests_without_app);
    assert_eq!(etc_checksum(node), etc_before);
}
