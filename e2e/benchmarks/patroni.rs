//! Debian's Patroni with `synchronous_mode`: PostgreSQL on n1 and n2, and etcd on three nodes.

use hafen_harness::databases::routine::{PRELOAD_HANGING_SYNC, SETTINGS};
use hafen_harness::databases::{CREATE_SHOP, ReplicatedDatabase, STEP_TIMEOUT};
use hafen_harness::lab::{Lab, Link};
use hafen_harness::units::write_file;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Patroni has no floating address, so its clients try both nodes.
pub const HOSTS: &str = "10.77.0.11,10.77.0.12";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timeouts {
    Default,
    /// The lowest values that Patroni's manual allows.
    Shortest,
}

pub struct Patroni(Lab);

fn config(name: &str, address: &str, version: &str, timeouts: Timeouts) -> Value {
    let (ttl, loop_wait, retry_timeout) = if timeouts == Timeouts::Default { (30, 10, 10) } else { (20, 1, 3) };
    json!({
        "scope": "db",
        "name": name,
        "restapi": { "listen": "0.0.0.0:8008", "connect_address": format!("{address}:8008") },
        "etcd3": { "hosts": "10.77.0.11:2379,10.77.0.12:2379,10.77.0.13:2379" },
        "watchdog": { "mode": "off" },
        "bootstrap": {
            "dcs": { "synchronous_mode": true, "ttl": ttl, "loop_wait": loop_wait, "retry_timeout": retry_timeout },
            "initdb": ["data-checksums"],
        },
        "postgresql": {
            "listen": "0.0.0.0:5432",
            "connect_address": format!("{address}:5432"),
            "data_dir": "/var/lib/postgresql/db",
            "bin_dir": format!("/usr/lib/postgresql/{version}/bin"),
            "use_pg_rewind": true,
            "parameters": BTreeMap::from(SETTINGS),
            "basebackup": { "checkpoint": "fast" },
            "pg_hba": ["local all all peer", "host all,replication all 0.0.0.0/0 scram-sha-256"],
            "authentication": {
                "superuser": { "username": "postgres", "password": "hush" },
                "replication": { "username": "replication", "password": "hush" },
            },
        },
    })
}

impl Patroni {
    pub fn start(timeouts: Timeouts) -> Self {
        let patroni = Self(Lab::with_systemd(3));
        patroni.0.build_library("hanging_sync");
        for node in patroni.0.nodes() {
            let (name, address) = (node.name(), node.address(Link::Eth0));
            let mut script = format!(
                "etcd --name {name} --data-dir /var/lib/lab-etcd --listen-peer-urls http://{address}:2380 \
                 --initial-advertise-peer-urls http://{address}:2380 --listen-client-urls http://{address}:2379 \
                 --advertise-client-urls http://{address}:2379 --initial-cluster \
                 n1=http://10.77.0.11:2380,n2=http://10.77.0.12:2380,n3=http://10.77.0.13:2380 &\n"
            );
            if name != "n3" {
                let version = node.sh("ls /usr/lib/postgresql | tail -1").ok();
                write_file(node, "/etc/lab-patroni.yml", &config(name, &address, &version, timeouts).to_string());
                script += "cd /; install -d -o postgres /run/postgresql\n";
                script += &format!("runuser -u postgres env {PRELOAD_HANGING_SYNC} patroni /etc/lab-patroni.yml");
            }
            write_file(node, "/etc/lab-patroni.sh", &script);
            node.set_daemon_command("sh /etc/lab-patroni.sh");
            node.start_daemon();
        }
        patroni.0.node(&patroni.settle()).sh(&format!("runuser -u postgres psql <<'SQL'\n{CREATE_SHOP}\nSQL")).ok();
        patroni
    }

    fn request(&self, node: &str, path_and_options: &str) -> bool {
        self.0.node(node).is_up()
            && self
                .0
                .node(node)
                .sh_for(&format!("curl -sfm 90 --noproxy '*' 127.0.0.1:8008/{path_and_options}"), STEP_TIMEOUT)
                .success()
    }

    fn is_settled_with(&self, primary: &str, replica: &str) -> bool {
        let query = "runuser -u postgres -- psql -Atc \"SELECT sync_state FROM pg_stat_replication \
            WHERE reply_time > now() - interval '1s'\"";
        self.request(primary, "primary")
            && self.request(replica, "synchronous")
            && self.0.node(primary).sh(query).stdout.trim() == "sync"
    }
}

impl ReplicatedDatabase for Patroni {
    fn lab(&self) -> &Lab {
        &self.0
    }

    fn settle(&self) -> String {
        let mut roles = ["n1", "n2"];
        self.0.wait_until(2 * STEP_TIMEOUT, "Patroni has a synchronous standby", || {
            std::thread::sleep(Duration::from_millis(200));
            roles.reverse();
            self.is_settled_with(roles[0], roles[1])
        });
        roles[0].to_owned()
    }

    fn switch_over(&self, from: &str, to: &str) -> bool {
        self.request(from, &format!("switchover -d '{}'", json!({ "leader": from, "candidate": to })))
    }

    fn restart_replica(&self, node: &str) {
        self.0.wait_until(STEP_TIMEOUT, "Patroni restarts the replica", || self.request(node, "restart -d {}"));
    }
}
