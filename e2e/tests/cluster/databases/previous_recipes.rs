//! The recipes of hafen 0.3 keep working, and a commit moves them to `database` without a new copy of the data.

use hafen_harness::databases::{ADDRESS, Database, Fault, ReplicatedDatabase, STEP_TIMEOUT};
use hafen_harness::paths::repository_path;
use std::process::Command;

const RELEASE: &str = "6fec0e7";

/// Replaces the generated files by those that the release would have written.
fn write_previous_recipe(database: &Database, recipe: &str, example_name: &str, templates: &[&str]) {
    let read = |name: &str| {
        let output = Command::new("git")
            .current_dir(repository_path("."))
            .args(["show", &format!("{RELEASE}:manifests/{recipe}/{name}")])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().replace(example_name, "app")
    };
    let secret_line = database.sh("grep -A1 '^  secrets:' app/app.yaml | tail -1").ok();
    let mut manifest = String::new();
    for line in read(&format!("{recipe}.yaml")).lines() {
        if line.contains("/etc/hafen/secrets") {
            manifest += &format!("    {}\n", secret_line.trim());
        } else if line.starts_with("  address:") {
            manifest += &format!("  address: {ADDRESS}/24\n");
        } else {
            manifest += &format!("{line}\n");
        }
    }
    database.write_file("app/app.yaml", &manifest);
    for name in templates {
        database.write_file(&format!("app/{name}"), &read(name));
    }
}

/// `identify_data` prints something that a new copy would change.
fn check_migration(recipe: &'static str, example_name: &str, templates: &[&str], identify_data: &str) {
    let database = Database::generate(recipe, 3, "n1,n2");
    write_previous_recipe(&database, recipe, example_name, templates);
    let writer = database.deploy();
    Fault::Switchover.run(&database, &writer, STEP_TIMEOUT).unwrap();
    drop(writer);
    database.settle();

    let writer = database.start_writer();
    let identities = || ["n1", "n2"].map(|node| database.lab().node(node).sh(identify_data).ok());
    let previous_identities = identities();
    database
        .sh(&format!("git rm -r app && hafen new service {recipe} --name app --address {ADDRESS}/24 --nodes n1,n2"))
        .ok();
    let started_at = std::time::Instant::now();
    database.push();
    assert_eq!(database.settle(), "n2");
    println!("{recipe}: the change stopped writes for {:.1?}", writer.longest_outage_since(started_at));
    Fault::Switchover.run(&database, &writer, STEP_TIMEOUT).unwrap();
    database.settle();
    assert_eq!(identities(), previous_identities);
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn postgresql() {
    let templates = ["control.sh.j2", "pg_hba.conf.j2", "postgresql.conf.j2", "postgresql.service"];
    check_migration("postgresql", "orders", &templates, "stat -c %w /var/lib/postgresql/app*/");
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn redis() {
    check_migration(
        "redis",
        "sessions",
        &["control.sh.j2", "redis.conf.j2"],
        "redis-cli -a hush info | grep -E 'run_id|sync_full'",
    );
}
