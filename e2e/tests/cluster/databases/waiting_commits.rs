//! Whatever hafen does to a server, a commit that waits for a lost replica is never acknowledged.

use hafen_harness::checks::wait_for_command;
use hafen_harness::databases::faults::cut_replication;
use hafen_harness::databases::{Database, ReplicatedDatabase, STEP_TIMEOUT};
use hafen_harness::lab::{Link, Node};

/// A shutdown of MariaDB ends the newest sessions first, and one of them waits for the commits of all. The idle sessions
/// in between give the oldest ones the time to answer.
const CLIENTS: &str = r#"
import os, sys, threading, time
engine, count = sys.argv[1], int(sys.argv[2])
def connect():
    login = dict(host=sys.argv[3], user="shop", password="hush", database="shop")
    if engine == "mariadb":
        import pymysql
        return pymysql.connect(**login, autocommit=True)
    import psycopg2
    connection = psycopg2.connect(**login)
    connection.autocommit = True
    return connection
def commit(connection, number):
    try:
        connection.cursor().execute("INSERT INTO orders VALUES (%s)", [number])
        os.write(1, b"acknowledged\n")
    except Exception:
        os.write(1, b"failed\n")
connections = [connect() for _ in range(count + (500 if engine == "mariadb" else 0))]
for number, connection in enumerate(reversed(connections[:count - 5] + connections[-5:]), time.time_ns()):
    threading.Thread(target=commit, args=[connection, number]).start()
    time.sleep(0.005)
"#;
const CLIENT_COUNT: usize = 30;

/// The first half connects before the stop is prepared, and the second half after that. Then all commit.
const ADMINISTRATORS: &str = r#"
import os, pymysql, subprocess, threading, time
def connect(count):
    return [pymysql.connect(unix_socket="/run/mysqld/mysqld.sock", autocommit=True) for _ in range(count)]
def commit(connection, number):
    try:
        connection.cursor().execute("INSERT INTO shop.orders VALUES (%s)", [number])
        os.write(1, b"acknowledged\n")
    except Exception:
        os.write(1, b"failed\n")
connections = connect(10)
idle_sessions = connect(500)
subprocess.run("SUPERVISOR=1 mariadb-app health >/dev/null", shell=True, check=True)
for number, connection in enumerate(reversed(connections + connect(10)), time.time_ns()):
    threading.Thread(target=commit, args=[connection, number]).start()
time.sleep(1)
subprocess.run("kill $(cat /run/mysqld/mariadb-app.pid)", shell=True, check=True)
"#;

/// A database without daemons, whose commands the test runs in their place.
struct Unattended {
    database: Database,
    engine: &'static str,
}

impl Unattended {
    fn new(recipe: &'static str, engine: &'static str) -> Self {
        let database = Database::generate(recipe, 3, "n1,n2");
        if engine == "mariadb" {
            database.sh("echo 'max-connections = 600' >>app/my.cnf.j2").ok();
        }
        drop(database.deploy());
        assert_eq!(database.settle(), "n1");
        database.write_file("clients.py", CLIENTS);
        database.lab().nodes().iter().for_each(Node::kill_daemon);
        Self { database, engine }
    }

    fn apply(&self, promoted: bool) -> String {
        format!("sed -i s/^promoted=.*/promoted={promoted}/ /usr/local/sbin/{0}-app && {0}-app apply", self.engine)
    }

    fn run(&self, node: &str, script: &str) {
        self.database.lab().node(node).sh_for(script, STEP_TIMEOUT).ok();
    }

    fn wait_for_answer(&self, node: &str, query: &str, answer: &str) {
        self.database.lab().wait_until(STEP_TIMEOUT, query, || self.database.sql(node, query).stdout.trim() == answer);
    }

    #[track_caller]
    fn assert_acknowledges_nothing(&self, name: &str, script: &str) {
        let node = self.database.lab().node(name);
        let arguments = format!("{} {CLIENT_COUNT} {}", self.engine, node.address(Link::Eth0));
        self.run(name, &format!("/usr/bin/python3 /srv/shared/prod/clients.py {arguments} &>/tmp/answers &"));
        let count_waiting = if self.engine == "mariadb" {
            "SELECT count(*) FROM information_schema.processlist WHERE info LIKE 'INSERT%' AND time_ms > 200"
        } else {
            "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
        };
        self.wait_for_answer(name, count_waiting, &CLIENT_COUNT.to_string());
        self.run(name, script);
        wait_for_command(&self.database.cluster, name, &format!("test $(wc -l </tmp/answers) = {CLIENT_COUNT}"));
        assert_eq!(node.sh("sort /tmp/answers | uniq -c").ok().trim(), format!("{CLIENT_COUNT} failed"), "{script}");
    }

    /// `setting` needs a restart.
    fn check_restart_demotion_and_stop(&self, primary: &str, replica: &str, setting: &str) {
        let engine = self.engine;
        cut_replication(self.database.lab().node(replica));
        let restart = format!("echo '{setting}' >>/etc/{engine}-app/settings.conf && {}", self.apply(true));
        self.assert_acknowledges_nothing(primary, &restart);
        self.assert_acknowledges_nothing(primary, &self.apply(false));
        self.run(primary, &self.apply(true));
        self.assert_acknowledges_nothing(primary, &format!("systemctl stop {engine}-app"));
        self.run(primary, &format!("! systemctl is-failed {engine}-app"));
    }
}

#[test]
fn mariadb_acknowledges_none_in_a_restart_a_demotion_or_a_stop() {
    let unattended = Unattended::new("mariadb-replicated", "mariadb");
    unattended.check_restart_demotion_and_stop("n1", "n2", "max-connections = 700");

    // Without waiting commits, it needs no recovery.
    let start_as_primary = format!("systemctl start mariadb-app && {}", unattended.apply(true));
    unattended.run("n1", &start_as_primary);
    unattended.run("n1", "systemctl stop mariadb-app && journalctl --sync");
    unattended.run("n1", "journalctl -u mariadb-app -n 8 | grep 'Shutdown complete'");

    unattended.run("n1", &start_as_primary);
    let hang_in_health = "sed -i '1a [ $1 != health ] || exec sleep 60' /usr/local/sbin/mariadb-app";
    unattended.assert_acknowledges_nothing("n1", &format!("{hang_in_health} && systemctl stop mariadb-app"));
}

#[test]
fn mariadb_acknowledges_no_commit_that_an_administrator_begins_during_a_stop() {
    let unattended = Unattended::new("mariadb-replicated", "mariadb");
    let lab = unattended.database.lab();
    cut_replication(lab.node("n2"));
    unattended.database.write_file("administrators.py", ADMINISTRATORS);
    let script = "/usr/bin/python3 /srv/shared/prod/administrators.py | sort | uniq -c";
    assert_eq!(lab.node("n1").sh_for(script, STEP_TIMEOUT).ok().trim(), "20 failed");
    wait_for_command(&unattended.database.cluster, "n1", "journalctl -u mariadb-app -n 8 | grep 'Shutdown complete'");
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn postgresql_acknowledges_none_in_a_restart_a_demotion_or_a_stop() {
    Unattended::new("postgresql", "postgresql").check_restart_demotion_and_stop("n1", "n2", "max_connections = 200");
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_demoted_mariadb_does_not_acknowledge_the_commit_of_an_administrator_when_it_follows() {
    let unattended = Unattended::new("mariadb-replicated", "mariadb");
    unattended.run("n1", &unattended.apply(false));
    // n2 gets the commit, so n1 needs no new copy. But n1 does not get the confirmation.
    let rule =
        "type filter hook input priority 0; ip saddr { 10.77.0.12, 10.78.0.12 } tcp dport 3306 ip length > 60 drop";
    unattended.run("n1", &format!("nft 'table ip cut {{ chain input {{ {rule}; }}; }}'"));
    unattended.run("n1", "{ mariadb -e 'INSERT INTO shop.orders VALUES (1)'; echo $? >/tmp/status; } &>/dev/null &");
    unattended.wait_for_answer("n2", "SELECT count(*) FROM shop.orders WHERE id = 1", "1");
    unattended.run("n2", &unattended.apply(true));
    unattended.database.run_repairs_without_daemons();
    wait_for_command(&unattended.database.cluster, "n1", "mariadb-app in-sync");
    unattended.run("n1", "grep -x 1 /tmp/status");
}
