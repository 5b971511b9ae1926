//! Tests `hafen secret` as it is used on a workstation, which reaches the cluster only through git, and the warnings
//! about secrets in files.

use hafen_harness::checks::{assert_contains, event_count, wait_for_command};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::lab::Output;
use hafen_harness::manifests::{base_manifests, document};
use hafen_harness::paths::installed_tool;

const RESOURCE: &str = r#"agent: "ocf:heartbeat:Dummy", nodes: [n1, n3], params: { state: /run/app.state },
  secrets: { fake: { sops: { file: secrets/app.enc.yaml, key: value } } },
  files: { /etc/app.conf: { text: "{{ secrets.fake }}" } }"#;

/// Runs a script in a clone on n3, where hafen does not find the local daemon.
fn on_workstation(cluster: &Cluster, script: &str) -> Output {
    let script = format!("export HAFEN_DATA_DIR=/nonexistent; cd /root/manifests && {{ {script}; }} 2>&1");
    cluster.lab.node("n3").sh_for(&script, WAIT_TIMEOUT)
}

fn commit_and_push(cluster: &Cluster) {
    on_workstation(cluster, "git add -A && git commit -qm secrets && git push origin main").ok();
    wait_for_command(cluster, "n3", "hafen wait --for synced");
}

#[test]
fn a_secret_reaches_a_node_with_a_new_key_without_a_restart() {
    let cluster = Cluster::new(3);
    let n3 = cluster.lab.node("n3");
    let mut manifests = base_manifests();
    manifests.insert("app.yaml".into(), document("Resource", "app", RESOURCE));
    cluster.commit(n3, &manifests);
    assert_contains(&on_workstation(&cluster, "hafen validate").stdout, "create it with `hafen secret set app`");
    let add_own_key = "mkdir secrets && hafen keygen --file /root/own.key >secrets/recipients.txt";
    on_workstation(&cluster, &format!("git remote add origin /var/lib/hafen/repo.git && {add_own_key}")).ok();
    assert!(!on_workstation(&cluster, "echo | hafen secret set app").success(), "an empty secret was accepted");
    on_workstation(&cluster, "echo 'hush: ä' | hafen secret set app && ! grep -r hush secrets").ok();
    commit_and_push(&cluster);
    wait_for_command(&cluster, "n3", "grep -qx 'hush: ä' /etc/app.conf");
    assert_contains(&on_workstation(&cluster, "hafen secret rekey").ok(), "for the current nodes already");
    on_workstation(
        &cluster,
        "hafen secret list >/run/list && grep 'app .*Z .*fake of' /run/list && ! grep hush /run/list",
    )
    .ok();

    // With a new key, n3 is like a replaced machine: it must ask another node to decrypt.
    let previous_recipient = n3.sh("hafen keygen --show").ok();
    let recipient = n3.sh("rm /etc/hafen/age.key && hafen keygen").ok();
    n3.stop_daemon();
    n3.start_daemon();
    wait_for_command(&cluster, "n1", &format!("hafen status -o json | grep -q {recipient}"));
    wait_for_command(&cluster, "n3", &format!("hafen status -o json | grep -q {recipient}"));
    wait_for_command(&cluster, "n1", "hafen status | grep -q 'n3 cannot decrypt a secret'");
    assert_contains(&cluster.lab.node("n1").sh("hafen status -o nagios").stdout, "WARNING");
    assert_contains(&cluster.lab.node("n1").sh("hafen move app --to n3").stderr, "cannot decrypt one of its secrets");
    let start_count = event_count(&cluster, "n1", "Started");
    assert_contains(&on_workstation(&cluster, "hafen secret rekey").ok(), "wrote secrets/app.enc.yaml");
    let text = on_workstation(&cluster, "cat secrets/app.enc.yaml").ok();
    assert!(text.contains(&recipient) && !text.contains(&previous_recipient), "{text}");
    commit_and_push(&cluster);
    assert_eq!(event_count(&cluster, "n1", "Started"), start_count);
    // hafen refuses the move until n3 has decrypted the secret.
    wait_for_command(&cluster, "n3", "hafen move app --to n3");

    let decrypt = std::process::Command::new(installed_tool("ci-lab/bin/sops"))
        .env("SOPS_AGE_KEY", n3.sh("cat /root/own.key").ok())
        .args(["decrypt", "--extract", "[\"value\"]"])
        .arg(write_temporary_file(&text).path())
        .output()
        .expect("sops runs");
    assert_eq!(String::from_utf8_lossy(&decrypt.stdout), "hush: ä", "{decrypt:?}");

    differing_and_readable_files_are_reported(&cluster);
}

fn write_temporary_file(text: &str) -> tempfile::NamedTempFile {
    let file = tempfile::Builder::new().suffix(".yaml").tempfile().expect("a temporary file");
    std::fs::write(file.path(), text).expect("the file is writable");
    file
}

fn differing_and_readable_files_are_reported(cluster: &Cluster) {
    cluster.lab.node("n1").sh("umask 077; echo renewed >/etc/tls.key").ok();
    cluster.lab.node("n3").sh("umask 022; echo expired >/etc/tls.key").ok();
    let spec = "nodes: [n1, n3], secrets: { key: { file: /etc/tls.key } }, files: { /etc/tls.pem: { text: '{{ secrets.key }}' } }";
    on_workstation(cluster, &format!("cat >tls.yaml <<'END'\n{}END\n:", document("Files", "tls", spec))).ok();
    commit_and_push(cluster);
    wait_for_command(cluster, "n2", "hafen status | grep -q 'readable by all users on n3'");
    let status = cluster.hafen("n2", "status").stdout;
    assert_contains(&status, "/etc/tls.key differs between nodes: one version is on n1, another on n3");
    assert!(!status.contains("renewed") && !status.contains("expired"), "{status}");
}
