//! The mistakes for which a push is refused. The refusal must name the cause, and the commands in it must work.

use hafen_harness::manifests::{document, edit};

use super::admin::Admin;
use super::commands::commands_in;
use super::diagnosis::check_names_cause;
use super::mistake::Action::Edit;
use super::mistake::{Mistake, service};

fn refused_mistakes() -> Vec<Mistake> {
    let with_file = |name: &str, fields: &str| service(name, &format!("files: {{ /etc/{name}.conf: {fields}"));
    vec![
        // An agent is installed on no node.
        Mistake::new("news", &[service("news", "").replace("Service", "Servce")])
            .cause(&["HA0601", "Servce"])
            .repair(Edit("Servce", "Service")),
        // A parameter is misspelt.
        Mistake::new("feed", &[service("feed", "").replace("id: feed", "id: feed, prot: \"80\"")])
            .cause(&["HA0603", "prot"])
            .repair(Edit("prot", "port")),
        // A group names a resource that does not exist.
        Mistake::new("pool", &[service("pool-disk", ""), document("Group", "pool", "members: [pool-dsik]")])
            .cause(&["HA0402", "pool-dsik"])
            .repair(Edit("dsik", "disk")),
        // A template uses a name that does not exist.
        Mistake::new("smtp", &[with_file("smtp", "{ text: \"{{ node.adress }}\" } }")])
            .cause(&["HA0802", "adress"])
            .repair(Edit("adress", "address")),
        // The check of a configuration fails.
        Mistake::new("imap", &[with_file("imap", "{ text: tpyo } }, check: [sh, -c, \"! grep tp.o /etc/imap.conf\"]")])
            .cause(&["imap", "tpyo"])
            .repair(Edit("tpyo", "fine")),
        // A file that hafen does not manage is in the way.
        Mistake::new("banner", &[service("banner", "files: { /etc/issue: { text: welcome } }")])
            .cause(&["/etc/issue", "adopt: true"])
            .repair(Edit("text: welcome", "text: welcome, adopt: true")),
    ]
}

/// Pushes each mistake on its own, and runs the commands of its refusal. One push then deploys all repaired manifests.
pub fn make_and_repair(admin: &mut Admin) {
    let mistakes = refused_mistakes();
    for node in admin.cluster.lab.nodes() {
        node.sh("echo mine >/etc/issue").ok();
    }
    let target = admin.cluster.target("n1");
    for mistake in &mistakes {
        admin.manifests.insert(mistake.file(), mistake.manifests.clone());
        let refusal = admin.push();
        assert_eq!(refusal.status, Some(1), "{}: {refusal:#?}", mistake.name);
        eprintln!("{}: {}", mistake.name, refusal.stdout);
        // The refusal also quotes the manifests, so the words must stand together in one line.
        assert!(refusal.stdout.lines().any(|line| check_names_cause(line, mistake).is_ok()), "it lacks the cause");
        for command in commands_in(&refusal.stdout) {
            let printed = command.run(&admin.cluster).unwrap_or_else(|error| panic!("{}: {error}", mistake.name));
            assert!(!command.explains() || !printed.trim().is_empty(), "{command:?} prints nothing");
        }
        for action in &mistake.repair {
            let Edit(from, to) = action else { panic!("only a change of the manifests repairs a refused push") };
            edit(&mut admin.manifests, &mistake.file(), from, to);
        }
    }
    assert_eq!(admin.cluster.target("n1"), target, "a refused push has changed the target");
    admin.push().ok();
    for mistake in &mistakes {
        assert_eq!(admin.eventually(|| admin.check_services_run(mistake)), Ok(()));
    }
}
