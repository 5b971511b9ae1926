//! Databases whose data is older than their cluster. One test follows docs/nodes.md for the loss of all nodes.

use hafen_harness::checks::{assert_contains, assert_refused, wait_for_command};
use hafen_harness::databases::{Database, ReplicatedDatabase};
use hafen_harness::manifests::document;

/// The `sh` blocks of that section.
fn steps() -> Vec<String> {
    let page = include_str!("../../../../docs/nodes.md");
    let (_, section) = page.split_once("## Recover from the loss of all nodes").unwrap();
    let blocks = section.split("```sh\n").skip(1).map(|block| block.split_once("```").unwrap().0);
    blocks.map(|block| format!("set -e\n{}", block.replace("orders", "app"))).collect()
}

#[test]
fn a_new_cluster_continues_with_the_deployed_commit_and_the_newest_rows() {
    let database = Database::generate("postgresql", 3, "n1,n2");
    let [backup, push, promote] = <[String; 3]>::try_from(steps()).unwrap();
    let with_own_key = |script: &str| database.sh(&format!("export HOME=/srv/shared\n{script}")).ok();
    with_own_key(
        "hafen keygen --file ~/hafen.key >>secrets/recipients.txt; echo hush | hafen secret set app-replication",
    );
    database.push();
    assert_eq!(database.settle(), "n1");
    database.sql("n1", "CREATE TABLE t AS SELECT 1 AS number").ok();
    database.write_file("unwanted.yaml", &document("Resource", "unwanted", "agent: 'ocf:heartbeat:Dummy'"));
    database.sh("git add -A && git commit -qm unwanted && git push cluster main && hafen rollback").ok();
    wait_for_command(&database.cluster, "n1", "cd /var/lib/hafen/repo.git && ! git diff --quiet main deployed");
    database.sh(&backup).ok();

    database.lab().node("n1").off();
    wait_for_command(&database.cluster, "n2", "ip address | grep -q 10.77.0.90/");
    database.sql("n2", "INSERT INTO t SELECT generate_series(2, 100)").ok();
    database.cluster.install_again();

    with_own_key(&push);
    database.wait_for_status("query each replica, and run `hafen promote app --on NODE --accept-loss`");
    assert!(!database.sh("hafen status").stdout.contains("unwanted"));
    let count_rows = |node: &str| database.sql(node, "SELECT count(*) FROM t").ok();
    assert_eq!([count_rows("n1"), count_rows("n2")], ["1", "100"]);
    assert_contains(&database.sh("hafen events").stdout, "app has data on n1 and n2");
    // A wrong choice can be corrected.
    database.sh("hafen promote app --on n1 --accept-loss && hafen drain n1 --force --reason wrong").ok();
    database.sh(&format!("{promote}hafen undrain n1")).ok();
    assert_eq!(database.settle(), "n2");
    assert_eq!([count_rows("n1"), count_rows("n2")], ["100", "100"]);
}

#[test]
fn existing_data_outlasts_a_refused_push_and_is_awaited_while_its_node_is_drained() {
    let database = Database::generate("mariadb-replicated", 3, "n1,n2");
    let n2 = database.lab().node("n2");
    n2.sh("mkdir /var/lib/mariadb && mv /var/lib/mysql /var/lib/mariadb/app").ok();
    let list_files = || n2.sh("find /var/lib/mariadb").ok();
    let files = list_files();
    let push = database.try_push();
    assert_eq!(list_files(), files);
    assert_refused(&push, &["mysql cannot write to /var/lib/mariadb"]);

    n2.sh("chown mysql /var/lib/mariadb && hafen drain n2 --reason test").ok();
    database.sh("git push cluster main").ok();
    database.wait_for_status("it is unknown whether data that n1 lacks is on n2");
    n2.sh("hafen undrain n2").ok();
    wait_for_command(&database.cluster, "n2", "hafen events | grep 'only n2 has data of app'");
    database.settle();
    n2.sh("! ls -d /var/lib/mariadb/app.before-*").ok();

    // As if its volume were not mounted.
    assert_refused(&n2.sh("mv /var/lib/mariadb /var/lib/away && mariadb-app has-data 2>&1"), &["existed before"]);
}
