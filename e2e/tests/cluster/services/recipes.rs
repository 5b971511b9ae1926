//! Tests each recipe of `hafen new service` as a new user would: generate it, push it, use Debian's real service as a
//! client, cut the power of the active node, and use it again. `make recipe-test` runs these tests.
//!
//! n3 is the workstation and the client. The services run on n1 and n2.

use hafen_harness::checks::{assert_contains, wait_for_command};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT, with_systemd};
use hafen_harness::lab::services::CHRONY_WITHOUT_CLOCK;
use hafen_harness::lab::{Cable, Link};

const ADDRESS: &str = "10.77.0.90";
/// A password with the characters that config files and shells treat specially.
const PASSWORD: &str = r#"'a "b" \c$d'\''e#'"#;

/// Replaces the agent and the address of each fencing stub by the lab's power switch.
const FILL_IN_FENCING: &str = "sed -i -e 's/fence_ipmilan/fence_lab/' -e '/invalid/d' nodes.yaml";

struct Trial {
    cluster: Cluster,
}

impl Trial {
    /// Three joined nodes, on which `prepare` has run, and a repository with their documents.
    fn new(prepare: &str) -> Self {
        let trial = Self { cluster: with_systemd(3, prepare) };
        // `hafen new cluster` writes only the nodes that n3 knows to have joined.
        trial.cluster.lab.wait_until(WAIT_TIMEOUT, "all have joined", || trial.cluster.online_nodes("n3").len() == 3);
        trial.on_workstation("git config --global user.name admin && git config --global user.email admin@example.org");
        trial.on_workstation("hafen new cluster --remote /var/lib/hafen/repo.git");
        trial.on_workstation(FILL_IN_FENCING);
        trial
    }

    /// Runs a script in the repository, where hafen does not find the local daemon.
    #[track_caller]
    fn on_workstation(&self, script: &str) -> String {
        let script = format!(
            "export HOME=/root HAFEN_DATA_DIR=/nonexistent; mkdir -p /root/prod && cd /root/prod && {{ {script}; }} 2>&1"
        );
        self.cluster.lab.node("n3").sh_for(&script, WAIT_TIMEOUT).ok()
    }

    #[track_caller]
    fn generate(&self, recipe_and_options: &str) {
        self.on_workstation(&format!("hafen new service {recipe_and_options} --name app --nodes n1,n2"));
    }

    #[track_caller]
    fn generate_with_address(&self, recipe_and_options: &str) {
        self.generate(&format!("{recipe_and_options} --address {ADDRESS}/24"));
    }

    #[track_caller]
    fn push(&self) {
        self.on_workstation("git add . && git commit -qm change && git push cluster HEAD:main");
        self.cluster.lab.node("n3").sh_for("hafen wait --for synced --timeout 100s", 2 * WAIT_TIMEOUT).ok();
    }

    #[track_caller]
    fn wait_for(&self, node: &str, script: &str) {
        wait_for_command(&self.cluster, node, script);
    }

    #[track_caller]
    fn wait_until_replica_is_in_sync(&self, node: &str) {
        let events = format!("app:.* was promoted on|app on {node} is (not )?in sync");
        self.wait_for("n3", &format!("hafen events -n 1000 | grep -E '{events}' | tail -1 | grep -q 'is in sync'"));
    }

    /// Cuts the power of the node that runs this resource, and returns the other eligible node. Fencing switches the
    /// first one on again.
    fn cut_power_of(&self, resource: &str) -> &'static str {
        let node = self.cluster.node_running("n3", resource).expect("the resource runs");
        self.cluster.lab.node(&node).off();
        if node == "n1" { "n2" } else { "n1" }
    }

    /// Writes before and after the loss of the primary n1. Then n1 must return as a replica and take over in a planned
    /// move. `write` and `read` make the client's command for a key.
    fn check_replication(&self, write: fn(&str) -> String, read: fn(&str) -> String, find_previous_data: &str) {
        self.wait_for("n3", &write("before"));
        self.wait_until_replica_is_in_sync("n2");
        // Replication is asynchronous, and only the next `promoteIf` would show that the write has arrived.
        std::thread::sleep(std::time::Duration::from_secs(1));
        assert_eq!(self.cut_power_of("app-address"), "n2");
        self.wait_for("n3", &write("after"));
        self.wait_for("n3", &read("before"));
        self.wait_until_replica_is_in_sync("n1");
        self.wait_for("n1", find_previous_data);

        self.wait_for("n3", &write("last"));
        self.cluster.lab.node("n3").sh_for("hafen move app-replicas --to n1", WAIT_TIMEOUT).ok();
        self.wait_for("n1", &format!("ip -o address | grep -q ' {ADDRESS}/'"));
        self.wait_for("n3", &["before", "after", "last"].map(read).join(" && "));
        self.wait_until_replica_is_in_sync("n2");
    }
}

const CREATE_SHOP: &str =
    "runuser -u postgres -- psql -c \"CREATE ROLE shop LOGIN PASSWORD 'hush'\" -c 'CREATE DATABASE shop OWNER shop'";

fn psql(sql: &str) -> String {
    format!("PGPASSWORD=hush timeout 5 psql -h {ADDRESS} -U shop -qAtc \"{sql}\"")
}

#[test]
#[ignore = "needs Debian's services: make recipe-test"]
fn postgresql() {
    let trial = Trial::new(":");
    trial.generate_with_address("postgresql");
    trial.push();
    trial.cluster.lab.node("n1").sh(CREATE_SHOP).ok();
    trial.wait_for("n3", &psql("CREATE TABLE orders (id text)"));
    trial.check_replication(
        |key| psql(&format!("INSERT INTO orders VALUES ('{key}')")),
        |key| psql("SELECT id FROM orders") + &format!(" | grep -q {key}"),
        "test -e /var/lib/postgresql/app/PG_VERSION",
    );

    // A primary that hands over its commits keeps its data, and a new password reaches all nodes.
    trial.cluster.lab.node("n3").sh_for("hafen drain n1 --reason test && hafen undrain n1", WAIT_TIMEOUT).ok();
    trial.wait_until_replica_is_in_sync("n1");
    trial.on_workstation(&format!("printf %s {PASSWORD} | hafen secret set app-replication"));
    trial.push();
    for node in ["n1", "n2"] {
        trial.wait_for(
            node,
            "/usr/local/sbin/postgresql-app in-sync || grep -q promoted=true /usr/local/sbin/postgresql-app",
        );
    }
    trial.cluster.lab.node("n1").sh("! ls -d /var/lib/postgresql/app.before-*").ok();
}

#[test]
#[ignore = "needs Debian's services: make recipe-test"]
fn postgresql_leaves_a_pulled_cable_with_all_its_commits() {
    let trial = Trial::new(":");
    trial.generate_with_address("postgresql");
    trial.push();
    trial.wait_until_replica_is_in_sync("n2");
    let primary = trial.cluster.lab.node("n1");
    primary.set_cable(Link::Eth0, Cable::Pulled);
    primary.sh(CREATE_SHOP).ok();
    trial.wait_for("n3", &psql("CREATE TABLE IF NOT EXISTS orders (id text)"));
}

#[test]
#[ignore = "needs Debian's services: make recipe-test"]
fn postgresql_sets_aside_a_timeline_with_the_number_of_the_new_primary() {
    let trial = Trial::new(":");
    trial.generate_with_address("postgresql");
    trial.push();
    trial.wait_until_replica_is_in_sync("n2");
    let hafen = |script: &str| trial.cluster.lab.node("n3").sh_for(script, 2 * WAIT_TIMEOUT).ok();
    let sql = |text: &str| format!("runuser -u postgres -- psql -qAtc \"{text}\"");

    // Both nodes stop at the same position, and each is then promoted without the other.
    hafen("hafen stop app-replicas --reason test && hafen drain n2 --reason test && hafen start app-replicas");
    trial.wait_for("n1", &sql("CREATE TABLE only_on_n1 ()"));
    hafen("hafen stop app-replicas --reason test && hafen drain n1 --reason test && hafen undrain n2");
    hafen("hafen start app-replicas --no-wait");
    trial.wait_for("n3", "hafen promote app-replicas --on n2 --accept-loss");
    trial.wait_for("n2", &sql("CREATE TABLE only_on_n2 AS SELECT generate_series(1, 1000)"));
    hafen("hafen undrain n1; hafen rejoin app-replicas --on n1");

    trial.wait_for("n1", &sql("SELECT * FROM only_on_n2"));
    trial.wait_for("n1", "test -e /var/lib/postgresql/app.before-*/PG_VERSION");
    assert!(!trial.cluster.lab.node("n1").sh(&sql("SELECT * FROM only_on_n1")).success());
}

#[test]
#[ignore = "needs Debian's services: make recipe-test"]
fn postgresql_refuses_a_failed_reload_and_a_taken_port_and_stops_while_it_waits_for_data() {
    let trial = Trial::new(":");
    trial.generate_with_address("postgresql");
    trial.push();
    trial.wait_until_replica_is_in_sync("n2");
    let reload_without_certificate = "cd /etc/postgresql-app; echo 'ssl = on' >>postgresql.conf
        /usr/local/sbin/postgresql-app apply 2>&1 || echo status $?
        sed -i '$d' postgresql.conf && /usr/local/sbin/postgresql-app apply";
    let output = trial.cluster.lab.node("n1").sh(reload_without_certificate).ok();
    assert_contains(&output, "could not load server certificate file");
    assert_contains(&output, "status 9");

    trial.on_workstation("hafen new service postgresql --name other --address 10.77.0.91/24 --nodes n1,n2");
    let refusal = trial.on_workstation("git add . && git commit -qm other && ! git push cluster HEAD:main");
    assert_contains(&refusal, "port 5432 is taken");

    let hafen = |script: &str| trial.cluster.lab.node("n3").sh(script).ok();
    hafen("hafen stop app-replicas --reason test && hafen drain n1 --reason test --force");
    trial.cluster.lab.node("n2").sh("rm -r /var/lib/postgresql/app").ok();
    hafen("hafen start app-replicas --no-wait");
    trial.wait_for("n2", "systemctl is-active postgresql-app");
    hafen("hafen stop app-replicas --reason test");
    trial.cluster.lab.node("n2").sh("test ! -e /var/lib/postgresql/app").ok();
}

fn redis_cli(arguments: &str) -> String {
    format!("REDISCLI_AUTH={PASSWORD} timeout 3 redis-cli -h {ADDRESS} {arguments}")
}

#[test]
#[ignore = "needs Debian's services: make recipe-test"]
fn redis() {
    let trial = Trial::new("systemctl disable --now redis-server");
    let save_snapshot = "systemctl start redis-server && redis-cli set earlier stored && systemctl stop redis-server";
    trial.cluster.lab.node("n1").sh(save_snapshot).ok();
    trial.generate_with_address("redis");
    trial.on_workstation(&format!("printf %s {PASSWORD} | hafen secret set app-password"));
    trial.push();
    trial.check_replication(
        |key| redis_cli(&format!("set {key} stored | grep -qx OK")),
        |key| redis_cli(&format!("get {key} | grep -qx stored")),
        "grep -rq before /var/lib/redis/before-*",
    );
    trial.wait_for("n3", &redis_cli("get earlier | grep -qx stored"));

    trial.cluster.lab.node("n2").sh("! journalctl -u redis-server | grep 'Control process exited'").ok();

    // A primary that has lost its files must not empty its replica.
    trial.cluster.lab.node("n1").sh("rm -r /var/lib/redis/*; systemctl kill -s KILL redis-server").ok();
    trial.wait_for("n2", &format!("ip -o address | grep -q ' {ADDRESS}/'"));
    trial.wait_for("n3", &redis_cli("get last | grep -qx stored"));
}

fn ldap_add(entry: &str) -> String {
    format!("printf '{entry}' | ldapadd -x -o nettimeout=1 -D cn=admin,dc=example,dc=org -w {PASSWORD}")
}

#[test]
#[ignore = "needs Debian's services: make recipe-test"]
fn ldap() {
    let trial = Trial::new("rm -f /var/lib/ldap/*");
    trial.generate_with_address("ldap");
    trial.on_workstation(&format!("printf %s {PASSWORD} | hafen secret set app-admin"));
    trial.push();
    trial.wait_for("n3", &ldap_add(r"dn: dc=example,dc=org\nobjectClass: domain\n"));
    trial.check_replication(
        |key| ldap_add(&format!(r"dn: cn={key},dc=example,dc=org\nobjectClass: device\n")),
        |key| format!("ldapsearch -x -o nettimeout=1 -s base -b cn={key},dc=example,dc=org"),
        "grep -q before /var/lib/ldap/before-*/data.mdb",
    );
}

#[test]
#[ignore = "needs Debian's services: make recipe-test"]
fn mariadb() {
    let trial = Trial::new("mkdir -p /srv/shared/disk");
    trial.generate_with_address("mariadb --disk /srv/shared/disk");
    trial.push();
    let node = trial.cluster.node_running("n3", "app").expect("the server runs");
    let create =
        "CREATE DATABASE shop; CREATE TABLE shop.orders (id text); GRANT ALL ON shop.* TO shop IDENTIFIED BY 'hush'";
    trial.cluster.lab.node(&node).sh(&format!("mariadb -e \"{create}\"")).ok();
    let sql = |text: &str| format!("mariadb --connect-timeout=2 -h {ADDRESS} -u shop -phush shop -NBe \"{text}\"");
    trial.wait_for("n3", &sql("INSERT INTO orders VALUES ('before')"));
    trial.cut_power_of("app");
    trial.wait_for("n3", &sql("INSERT INTO orders VALUES ('after')"));
    assert_eq!(trial.cluster.lab.node("n3").sh(&sql("SELECT id FROM orders")).ok(), "before\nafter");
}

#[test]
#[ignore = "needs Debian's services: make recipe-test"]
fn ntp() {
    let trial = Trial::new(CHRONY_WITHOUT_CLOCK);
    trial.generate_with_address("ntp");
    trial.on_workstation("sed -i s/2.debian.pool.ntp.org/127.0.0.9/ app/app.yaml");
    trial.push();
    let query = format!("chronyd -Q -t 1 'server {ADDRESS} iburst maxsamples 1'");
    trial.wait_for("n3", &query);
    trial.cut_power_of("app-address");
    trial.wait_for("n3", &query);
}

#[test]
#[ignore = "needs Debian's services: make recipe-test"]
fn bind() {
    let trial = Trial::new("systemctl disable --now named");
    trial.generate_with_address("bind");
    trial.push();
    let query = |name: &str| format!("dig +short +time=1 +tries=1 @{ADDRESS} {name}.example.org");
    trial.wait_for("n3", &format!("{} | grep -qx {ADDRESS}", query("ns")));
    trial.on_workstation("echo 'www A 192.0.2.7' >>app/zone.j2");
    trial.push();
    trial.wait_for("n3", &format!("{} | grep -qx 192.0.2.7", query("www")));

    // The check runs as BIND's user, so the push finds that BIND could not read the zone.
    trial.on_workstation(
        r#"sed -i 's/template: zone.j2/&, mode: "0600"/' app/app.yaml && echo 'a A 192.0.2.8' >>app/zone.j2"#,
    );
    trial.on_workstation("git commit -qam mode && { git push cluster HEAD:main 2>&1; :; } | grep 'permission denied'");
    // So does a reload, after a change by hand.
    let reload = "chmod 600 db.app; touch db.app; bind-app reload 2>&1; chmod 644 db.app";
    trial.wait_for("n1", &format!("cd /etc/bind; sleep 1; {{ {reload}; }} | grep 'has not loaded'"));

    trial.cut_power_of("app-address");
    trial.wait_for("n3", &format!("{} | grep -qx 192.0.2.7", query("www")));
}

#[test]
#[ignore = "needs Debian's services: make recipe-test"]
fn nginx() {
    let renew = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=www.example.org \
                 -keyout /root/key.pem -out /root/chain.pem && cat /root/chain.pem /root/key.pem | hafen secret set app-tls";
    let get =
        format!("curl -sfm2 --cacert /root/chain.pem --resolve www.example.org:443:{ADDRESS} https://www.example.org/");
    let trial = Trial::new(":");
    trial.generate_with_address("nginx");
    for _ in 0..2 {
        trial.on_workstation(renew);
        trial.push();
        trial.wait_for("n3", &get);
    }

    // nginx accepts the signal for a reload, and only then finds that it cannot listen on hafen's port.
    trial.on_workstation("sed -i 's/listen 443 ssl;/& listen 7443;/' app/site.conf.j2");
    trial.on_workstation("git commit -qam port && git push cluster HEAD:main");
    trial.wait_for("n3", "{ hafen status; :; } | grep -q 'has not loaded'");
    trial.wait_for("n3", &get);
    trial.on_workstation("git revert --no-commit HEAD");
    trial.push();

    // After a wrong check has failed the monitor, the next start waits for it. A fix must end that wait.
    let wrong_check = r#"  health: { command: [test, "!", -e, /srv/shared/broken], failures: 1 }\n  operations: { start: { timeout: 10m } }"#;
    trial.on_workstation(&format!("sed -i 's|  health: .*|{wrong_check}|' app/app.yaml"));
    trial.on_workstation("git commit -qam check && git push cluster HEAD:main && touch /srv/shared/broken");
    trial.wait_for("n3", "hafen status | grep -q 'app .*Starting'");
    trial.on_workstation("git revert --no-edit HEAD && git push cluster HEAD:main");
    trial.wait_for("n3", "hafen wait --for synced --timeout 5s");

    let other_node = trial.cut_power_of("app");
    trial.wait_for("n3", &format!("{get} | grep -q 'served by {other_node}'"));
}

#[test]
#[ignore = "needs Debian's services: make recipe-test"]
fn job() {
    let trial = Trial::new(":");
    trial.generate("job");
    trial.on_workstation(r#"sed -i -e 's/daily/"*:*:*"/' -e 's|/usr/bin/logger.*|/bin/sh -c "hostname >>/srv/shared/runs"|' app/app.yaml"#);
    trial.push();
    trial.wait_for("n3", "test $(wc -l </srv/shared/runs) -ge 3");
    let other_node = trial.cut_power_of("app");
    trial.wait_for("n3", &format!("test $(grep -c {other_node} /srv/shared/runs) -ge 3"));
    assert_eq!(trial.cluster.lab.node("n3").sh("uniq /srv/shared/runs | wc -l").ok(), "2", "the nodes took turns");
}

#[test]
#[ignore = "needs Debian's services: make recipe-test"]
fn hosts() {
    let trial = Trial::new(":");
    trial.generate("hosts");
    trial.push();
    let lookup = "grep -q ip6-loopback /etc/hosts && getent hosts n3 | grep -q 10.77.0.13";
    trial.wait_for("n1", lookup);
    // Some machines rewrite the file when they boot.
    let n1 = trial.cluster.lab.node("n1");
    n1.sh("echo 127.0.0.1 localhost >/etc/hosts").ok();
    n1.off();
    n1.on();
    trial.wait_for("n1", lookup);
}

#[test]
#[ignore = "needs Debian's services: make recipe-test"]
fn unit() {
    let config = r#"defaults\n mode http\nfrontend app\n bind :8080\n http-request return status 200 content-type text/plain string "{{adopted}}"\n"#;
    let trial = Trial::new(":");
    trial.on_workstation(&format!("printf '{config}' >/etc/haproxy/haproxy.cfg"));
    trial.generate_with_address("unit --unit haproxy --file /etc/haproxy/haproxy.cfg");
    trial.push();
    let get = format!("curl -sfm2 {ADDRESS}:8080");
    assert_contains(&trial.cluster.lab.node("n3").sh(&get).ok(), "{{adopted}}");
    trial.cut_power_of("app");
    trial.wait_for("n3", &get);
}

#[test]
#[ignore = "needs Debian's services: make recipe-test"]
fn api() {
    let trial = Trial::new("echo 'server { listen 8080; return 200 $hostname; }' >/etc/nginx/sites-enabled/default");
    trial.generate_with_address("api --unit nginx");
    trial.push();
    for node in ["n1", "n2"] {
        trial.wait_for("n3", &format!("curl -sfm2 {ADDRESS} | grep {node}"));
    }
    trial.cut_power_of("app-address");
    trial.wait_for("n3", &format!("curl -sfm2 {ADDRESS}"));
}

#[test]
#[ignore = "needs Debian's services: make recipe-test"]
fn a_recipe_is_refused_if_its_service_would_not_read_its_files() {
    let trial = Trial::new(
        "mkdir -p /srv/shared/disk && systemctl disable --now named && \
         sed -i '/mariadb.conf.d/d' /etc/mysql/my.cnf && sed -i '/named.conf.local/d' /etc/bind/named.conf",
    );
    for (recipe, error) in [("mariadb --disk /srv/shared/disk", "would keep its data in"), ("bind", "would not load")] {
        trial.generate_with_address(recipe);
        let output =
            trial.on_workstation("git add . && git commit -qm change && ! git push cluster HEAD:main && rm -r app");
        assert_contains(&output, error);
    }
}
