//! Tests clusters that only accept signed commits, with the keys of two people.

use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::manifests::{Manifests, base_manifests, dummy};

/// The base manifests with rules for signatures: Ada may change everything, Bob only `dummies.yaml`.
fn manifests_with_signature_rules(cluster: &Cluster, dummies: &str) -> Manifests {
    let node = cluster.lab.node("n1");
    let key = |signer: &str| node.sh(&format!("cut -d' ' -f1,2 /root/{signer}.pub")).ok();
    let (ada, bob) = (key("ada"), key("bob"));
    let mut manifests = base_manifests();
    let file =
        manifests.iter().find(|(_, text)| text.contains("spec: {}")).map(|(name, _)| name.clone()).expect("a Cluster");
    for text in manifests.values_mut() {
        let rules = format!(
            "spec:\n  signatures:\n    - paths: [\"**\"]\n      signers: {{ ssh: [\"ada@example.net {ada}\", \"bob@example.net {bob}\"] }}\n    \
             - paths: [\"{file}\"]\n      signers: {{ ssh: [\"ada@example.net {ada}\"] }}"
        );
        *text = text.replace("spec: {}", &rules);
    }
    manifests.insert("dummies.yaml".into(), dummies.into());
    manifests
}

/// Commits manifests on n1, signed by this person or not signed, and pushes them.
fn push_signed(cluster: &Cluster, signer: Option<&str>, manifests: &Manifests) -> (bool, String, String) {
    let node = cluster.lab.node("n1");
    cluster.commit(node, manifests);
    if let Some(signer) = signer {
        let sign_command = format!(
            "git -c gpg.format=ssh -c user.signingKey=/root/{signer} commit -q --amend -S --no-edit --allow-empty"
        );
        node.sh(&format!("export HOME=/root; cd /root/manifests && {sign_command}")).ok();
    }
    let push_output = node.sh("cd /root/manifests && git push /var/lib/hafen/repo.git main 2>&1; echo code $?");
    let head = node.sh("cd /root/manifests && git rev-parse HEAD").ok();
    (push_output.stdout.trim_end().ends_with("code 0"), push_output.stdout, head)
}

#[test]
fn a_push_is_taken_only_if_those_who_may_change_what_it_touches_signed_it() {
    let cluster = Cluster::new(3);
    let node = cluster.lab.node("n1");
    for signer in ["ada", "bob"] {
        node.sh(&format!("ssh-keygen -q -t ed25519 -N '' -C {signer} -f /root/{signer}")).ok();
    }
    let manifests = manifests_with_signature_rules(&cluster, &dummy("d0", "/run/d0", ""));

    let (was_accepted, output, _) = push_signed(&cluster, None, &manifests);
    assert!(!was_accepted && output.contains("is not signed") && output.contains("git commit --amend -S"), "{output}");
    let (was_accepted, output, first_commit) = push_signed(&cluster, Some("ada"), &manifests);
    assert!(was_accepted, "{output}");
    cluster.lab.wait_until(WAIT_TIMEOUT, "it is followed", || cluster.target("n2") == first_commit);

    // Bob may change this file, but an unsigned commit may not.
    let (was_accepted, output, second_commit) =
        push_signed(&cluster, Some("bob"), &manifests_with_signature_rules(&cluster, &dummy("d1", "/run/d1", "")));
    assert!(was_accepted, "{output}");
    let (was_accepted, output, _) =
        push_signed(&cluster, None, &manifests_with_signature_rules(&cluster, &dummy("d2", "/run/d2", "")));
    assert!(!was_accepted && output.contains("dummies.yaml") && output.contains("is not signed"), "{output}");

    // Bob removes the rules. The pushed manifests would allow this, but the rules of the current target count.
    let mut manifests_without_rules = base_manifests();
    manifests_without_rules.insert("dummies.yaml".into(), dummy("d1", "/run/d1", ""));
    let (was_accepted, output, _) = push_signed(&cluster, Some("bob"), &manifests_without_rules);
    assert!(!was_accepted && output.contains("not listed as a currently valid signer"), "{output}");
    assert!(output.contains("all its commits must be signed"), "{output}");
    eprintln!("{output}");
    assert_eq!(cluster.target("n3"), second_commit, "nothing has changed");

    for name in ["n1", "n2", "n3"] {
        cluster.lab.wait_until(WAIT_TIMEOUT, "every node knows who signed the target", || {
            let status = cluster.status(name).unwrap_or_default();
            status["target"]["signature"]["signer"] == "bob@example.net"
        });
    }
    let history = cluster.hafen("n3", "history").ok();
    assert!(
        history.contains("signed by ada@example.net") && history.contains("signed by bob@example.net"),
        "{history}"
    );

    // `hafen why` shows the commit and author of every line, and the causes of an event.
    cluster.lab.wait_until(WAIT_TIMEOUT, "it runs", || cluster.find_file("/run/d1").is_some());
    let why_output = cluster.hafen("n1", "why d1 -o json");
    let view: serde_json::Value = serde_json::from_str(&why_output.stdout).expect("a document");
    let commit = &view["commits"][0];
    assert_eq!(commit["revision"], second_commit.as_str(), "{view:#}");
    assert!(commit["author"].as_str().is_some_and(|author| author.contains("admin@example.net")), "{commit}");
    let cause_chain = view["instances"][0]["story"].as_array().cloned().unwrap_or_default();
    let kinds: Vec<&str> = cause_chain.iter().filter_map(|link| link["event"]["kind"].as_str()).collect();
    assert_eq!(kinds, ["Started", "Claimed", "Assigned", "Target"], "{view:#}");
    let index = &cause_chain[0]["event"]["index"];
    let output = cluster.hafen("n1", &format!("why --event {index}")).ok();
    assert!(
        output.contains("led to this") && output.contains(&second_commit[..10]) && output.contains("dummies.yaml:3:"),
        "{output}"
    );
    eprintln!("{output}");
    let unknown_event_output = node.sh("hafen why --event 99999999; echo code $?");
    assert!(unknown_event_output.stdout.contains("code 105"), "{}", unknown_event_output.stdout);
}
