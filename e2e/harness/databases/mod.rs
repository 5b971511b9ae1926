//! A database from a recipe of `hafen new service`, named `app`, with a client that writes numbered rows.

pub mod faults;
pub mod routine;
mod writer;

pub use faults::{Fault, ReplicatedDatabase};
pub use writer::Writer;

use crate::cluster::{Cluster, with_systemd};
use crate::lab::{Lab, Link, Output};
use crate::manifests::document;
use serde_json::Value;
use std::time::Duration;

pub const ADDRESS: &str = "10.77.0.90";
const OTHER_ADDRESS: &str = "10.77.0.92";
pub const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// For `psql`.
pub const CREATE_SHOP: &str = "CREATE ROLE shop LOGIN PASSWORD 'hush'; CREATE DATABASE shop OWNER shop;\n\\c shop\n\
    SET ROLE shop; CREATE TABLE orders (id bigint PRIMARY KEY);";
const CREATE_SHOP_IN_MARIADB: &str = "CREATE DATABASE shop; CREATE TABLE shop.orders (id bigint PRIMARY KEY); \
    GRANT ALL ON shop.* TO shop IDENTIFIED BY 'hush';";
const PUSH: &str = "git add -A && git commit -qm change && git push cluster main";

pub struct Database {
    pub cluster: Cluster,
    recipe: &'static str,
}

impl Database {
    /// Writes the recipe, and does not push it. Two nodes are a pair. A fenced node stays off until [`Self::settle`].
    pub fn generate(recipe: &'static str, node_count: usize, replica_nodes: &str) -> Self {
        let prepare = if recipe == "redis" { "systemctl disable --now redis-server" } else { ":" };
        Self::generate_in(with_systemd(node_count, prepare), recipe, replica_nodes)
    }

    pub fn generate_in(cluster: Cluster, recipe: &'static str, replica_nodes: &str) -> Self {
        let database = Self { cluster, recipe };
        let pair = if database.lab().nodes().len() == 2 { ", pair: {}" } else { "" };
        let mut documents =
            document("Cluster", "lab", &format!("fencing: {{ action: \"Off\", maxFences: 1000 }}{pair}"));
        documents += &document("FencingDevice", "pdu", "agent: fence_lab");
        for node in database.lab().nodes() {
            documents +=
                &document("Node", node.name(), &format!("addresses: [{}], fencing: [[pdu]]", node.addresses()));
        }
        database.write_file("cluster.yaml", &documents);
        database.sh("git init -qb main && git config user.name a && git config user.email a@example.org").ok();
        database.sh("git remote add cluster /var/lib/hafen/repo.git").ok();
        database
            .sh(&format!("hafen new service {recipe} --name app --address {ADDRESS}/24 --nodes {replica_nodes}"))
            .ok();
        if recipe == "redis" {
            database.sh("printf hush | hafen secret set app-password").ok();
        }
        database
    }

    /// A PostgreSQL for [`routine::Routine`].
    pub fn generate_for_routine() -> Self {
        let database = Self::generate("postgresql", 3, "n1,n2");
        for (name, value) in routine::SETTINGS {
            database.add_settings(&format!("{name} = '{value}'"));
        }
        database.prepare_hanging_disks();
        database
    }

    /// Pushes, creates the table, and starts the client.
    pub fn deploy(&self) -> Writer<'_> {
        self.push();
        let primary = self.settle();
        match self.recipe {
            "postgresql" => _ = self.sql(&primary, CREATE_SHOP).ok(),
            "redis" => {}
            _ => _ = self.sql(&primary, CREATE_SHOP_IN_MARIADB).ok(),
        }
        self.start_writer()
    }

    /// Adds a MariaDB on n1 and n2 to a deployed PostgreSQL, and starts a client for it.
    pub fn deploy_mariadb_beside(&self) -> Writer<'_> {
        let recipe = "mariadb-replicated";
        self.sh(&format!("hafen new service {recipe} --name other --address {OTHER_ADDRESS}/24 --nodes n1,n2")).ok();
        self.push();
        self.settle();
        self.lab().node("n1").sh(&format!("mariadb -e \"{CREATE_SHOP_IN_MARIADB}\"")).ok();
        Writer::start(self.lab(), recipe, OTHER_ADDRESS)
    }

    /// A start may fail only because the primary was lost during its `rejoin`.
    #[track_caller]
    pub fn assert_no_unexpected_failed_start(&self) {
        let lost_primary =
            ["the primary does not answer", "no primary accepts a login", "has no primary", "connection to server at"];
        for event in self.sh("hafen events -n 1000").ok().lines() {
            let is_failed_start = event.contains("start of ") && event.contains(" Failed ");
            assert!(!is_failed_start || lost_primary.iter().any(|text| event.contains(text)), "{event}");
        }
    }

    pub fn start_writer(&self) -> Writer<'_> {
        Writer::start(self.lab(), self.recipe, ADDRESS)
    }

    pub fn write_file(&self, name: &str, text: &str) {
        let dir = self.lab().shared().join("prod");
        std::fs::create_dir_all(&dir).expect("writable");
        std::fs::write(dir.join(name), text).expect("writable");
    }

    /// Runs a script in the repository, on the first node that is up.
    pub fn sh(&self, script: &str) -> Output {
        let node = self.lab().node(&self.cluster.other_running_node(""));
        node.sh_for(&format!("cd /srv/shared/prod && {{ {script}\n}} 2>&1"), STEP_TIMEOUT)
    }

    pub fn try_push(&self) -> Output {
        self.sh(PUSH)
    }

    #[track_caller]
    pub fn push(&self) {
        self.try_push().ok();
        self.sh("hafen wait --for synced --timeout 100s").ok();
    }

    /// Runs statements as the superuser.
    pub fn sql(&self, node: &str, statements: &str) -> Output {
        let client = if self.recipe == "postgresql" {
            "runuser -u postgres -- psql -XqAt -v ON_ERROR_STOP=1"
        } else {
            "mariadb -NB"
        };
        self.lab().node(node).sh(&format!("cd /; {client} <<'SQL'\n{statements}\nSQL"))
    }

    #[track_caller]
    pub fn wait_for_status(&self, text: &str) {
        self.lab().wait_until(STEP_TIMEOUT, text, || {
            std::thread::sleep(Duration::from_millis(300));
            self.sh("hafen status").stdout.contains(text)
        });
    }

    #[track_caller]
    pub fn wait_for_event(&self, text: &str) {
        self.lab().wait_until(STEP_TIMEOUT, text, || {
            std::thread::sleep(Duration::from_millis(300));
            self.event_count(text) > 0
        });
    }

    pub fn event_count(&self, text: &str) -> usize {
        self.sh("hafen events -n 1000").ok().matches(text).count()
    }

    /// Appends to the template of the recipe, and does not push it.
    pub fn add_settings(&self, lines: &str) {
        let file = if self.recipe == "postgresql" { "postgresql.conf.j2" } else { "my.cnf.j2" };
        self.sh(&format!("cat >>app/{file} <<'END'\n{lines}\nEND")).ok();
    }

    /// Does on n1 and n2 what their daemons would.
    pub fn run_repairs_without_daemons(&self) {
        let repair = format!("while sleep 1; do {} repair --copy; done", self.unit());
        for (node, peer) in [("n1", "n2"), ("n2", "n1")] {
            let address = self.lab().node(peer).address(Link::Eth0);
            self.lab().node(node).sh(&format!("echo {address} >/run/hafen-databases/{}.primary", self.unit())).ok();
            self.lab().node(node).sh(&format!("({repair}) </dev/null &>/dev/null &")).ok();
        }
    }

    /// The launcher has the same name.
    fn unit(&self) -> String {
        format!("{}-app", self.recipe.trim_end_matches("-replicated"))
    }

    /// Lets [`routine::hang_disk`] affect the servers that start from now on.
    pub fn prepare_hanging_disks(&self) {
        self.lab().build_library("hanging_sync");
        let directory = format!("/etc/systemd/system/{}.service.d", self.unit());
        for node in self.lab().nodes() {
            let settings = format!("[Service]\\nEnvironment={}\\n", routine::PRELOAD_HANGING_SYNC);
            node.sh(&format!("mkdir -p {directory} && printf '{settings}' >{directory}/lab.conf && sync")).ok();
        }
    }

    fn settled_primary(&self) -> Option<String> {
        let status = self.cluster.status("n1")?;
        let all = |list: &Value, test: fn(&Value) -> bool| list.as_array().into_iter().flatten().all(test);
        let has_joined = |node: &Value| node["membership"] == "Online";
        let are_in_sync =
            |view: &Value| view["replicas"].as_array().into_iter().flatten().all(|it| it["inSync"] == true);
        let is_settled = all(&status["resources"], |row| row["verdict"]["verdict"] == "Keep")
            && all(&status["nodes"], has_joined)
            && all(&status["replication"], are_in_sync)
            && status["pair"]["alone"].is_null()
            && status["health"] != "NoQuorum";
        if is_settled { self.cluster.node_running("n1", "app-address") } else { None }
    }
}

impl ReplicatedDatabase for Database {
    fn lab(&self) -> &Lab {
        &self.cluster.lab
    }

    fn settle(&self) -> String {
        // A node that has just booted still shows the state from before its power cut, so one status is not enough.
        let mut primaries = Vec::new();
        self.lab().wait_until(STEP_TIMEOUT, "all replicas are in sync", || {
            self.lab().nodes().iter().filter(|node| !node.is_on()).for_each(|node| node.set_power(true));
            std::thread::sleep(Duration::from_millis(500));
            match self.settled_primary() {
                Some(node) => primaries.push(node),
                None => primaries.clear(),
            }
            primaries.len() >= 3
        });
        primaries.remove(2)
    }

    fn switch_over(&self, _from: &str, to: &str) -> bool {
        let output = self.sh(&format!("hafen move app-replicas --to {to}"));
        self.lab().note(&output.stdout);
        output.success()
    }

    fn restart_replica(&self, node: &str) {
        self.sh(&format!("hafen drain {node} --reason patch && hafen undrain {node}")).ok();
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in self.lab().nodes().iter().filter(|node| node.is_up()) {
                let output = node.sh("hafen status; journalctl -u '*-app.service' -u redis-server -n 40");
                eprintln!("--- the database on {}\n{}", node.name(), output.stdout);
            }
        }
    }
}
