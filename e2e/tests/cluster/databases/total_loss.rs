//! Follows the steps of docs/nodes.md for the loss of all nodes, with a database whose disks have survived.

use hafen_harness::checks::{assert_contains, wait_for_command};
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
    database.wait_for_status("hafen does not know which node has the newest data");
    assert!(!database.sh("hafen status").stdout.contains("unwanted"));
    let count_rows = |node: &str| database.sql(node, "SELECT count(*) FROM t").ok();
    assert_eq!([count_rows("n1"), count_rows("n2")], ["1", "100"]);
    assert_contains(&database.sh("hafen events").stdout, "app has data on n1 and n2");
    database.sh(&promote).ok();
    assert_eq!(database.settle(), "n2");
    assert_eq!([count_rows("n1"), count_rows("n2")], ["100", "100"]);
}
