//! The mistakes that a cluster accepts. Each function returns one round, whose mistakes are made together.

use hafen_harness::lab::PduMode;
use hafen_harness::manifests::document;

use super::mistake::Action::{Edit, Everywhere, On, Pdu, PowerOff, PowerOn};
use super::mistake::{Mistake, Root, only_on, service, unit};

const FAST_MONITOR: &str = "operations: { monitor: { interval: 500ms } }";
/// Lets hafen restart a service on its node, as it does by default.
const RESTARTS: &str = "failure: { threshold: 3 }";

pub fn units_and_agents() -> Vec<Mistake> {
    let other_agent = |name: &str, agent: &str| service(name, "").replace("Service", agent);
    vec![
        // A unit is enabled at boot on all nodes.
        Mistake::new("mail", &[unit("mail", "")])
            .before_push(Everywhere("install-unit mail 'sleep infinity' && systemctl enable --no-reload mail"))
            .cause(&["mail.service"]),
        // The unit of a clone is enabled at boot.
        Mistake::new("ntp", &[unit("ntp", ""), document("Clone", "ntp-all", "resource: ntp")])
            .before_push(Everywhere("install-unit ntp 'sleep infinity' && systemctl enable --no-reload ntp"))
            .cause(&["ntp.service"]),
        // A unit is enabled at boot only on a standby.
        Mistake::new("dns", &[unit("dns", "")])
            .before_push(Everywhere("install-unit dns 'sleep infinity'"))
            .before_push(On("n2", "systemctl enable --no-reload dns"))
            .root(Root::Condition)
            .cause(&["dns.service", "n2"]),
        // A unit is not installed.
        Mistake::new("wiki", &[unit("wiki", ""), only_on("wiki", "n2")])
            .cause(&["wiki.service", "n2"])
            .repair(On("n2", "install-unit wiki 'sleep infinity' && systemctl daemon-reload")),
        // A unit is masked.
        Mistake::new("nfs", &[unit("nfs", ""), only_on("nfs", "n3")])
            .before_push(On("n3", "install-unit nfs 'sleep infinity' && systemctl mask --no-reload nfs"))
            .cause(&["nfs.service", "n3"])
            .repair(On("n3", "systemctl unmask nfs")),
        // A unit crashes right after its start.
        Mistake::new("shop", &[unit("shop", ""), only_on("shop", "n2")])
            .before_push(On("n2", "install-unit shop 'test -e /run/shop.licence || exit 3; sleep infinity'"))
            .cause(&["shop.service", "n2"])
            .repair(On("n2", "touch /run/shop.licence")),
        // An agent is installed only on the node that takes the push, where the service may not run.
        Mistake::new("queue", &[other_agent("queue", "Broker"), only_on("queue", "n2, n3")])
            .before_push(On("n1", "install-agent Broker"))
            .cause(&["Broker", "n2", "n3"])
            .repair(Everywhere("install-agent Broker")),
        // An agent is missing on one standby.
        Mistake::new("cache", &[other_agent("cache", "Memory"), only_on("cache", "n1, n3")])
            .before_push(On("n1", "install-agent Memory"))
            .root(Root::Condition)
            .cause(&["cache", "n3"])
            .repair(On("n3", "install-agent Memory")),
        // A start fails on all nodes, and hafen retries it.
        Mistake::new("ftp", &[service("ftp", "failure: { threshold: 100 }")])
            .before_push(Everywhere("touch /run/ftp.unmounted"))
            .cause(&["volume of ftp is not mounted"])
            .repair(Everywhere("rm /run/ftp.unmounted")),
        // The middle member of a group does not start.
        Mistake::new(
            "erp",
            &[
                service("erp-ip", ""),
                service("erp-db", ""),
                service("erp-web", ""),
                document("Group", "erp", "members: [erp-ip, erp-db, erp-web]"),
            ],
        )
        .before_push(Everywhere("touch /run/erp-db.unmounted"))
        .root(Root::Resource("erp-db"))
        .cause(&["volume of erp-db is not mounted"])
        .dependants(&["erp-web"])
        .repair(Everywhere("rm /run/erp-db.unmounted")),
        // One replica of a clone does not start.
        Mistake::new("proxy", &[service("proxy", ""), document("Clone", "proxy-all", "resource: proxy")])
            .before_push(On("n3", "touch /run/proxy.unmounted"))
            .cause(&["volume of proxy is not mounted", "n3"])
            .repair(On("n3", "rm /run/proxy.unmounted")),
        // The file of a secret was not copied to the node.
        Mistake::new(
            "vpn",
            &[
                service("vpn", "secrets: { password: { file: /etc/vpn.key } }, operations: { start: { timeout: 2s } }"),
                only_on("vpn", "n2"),
            ],
        )
        .cause(&["/etc/vpn.key", "n2"])
        .repair(On("n2", "umask 077 && echo sesame >/etc/vpn.key")),
        // A service was started by hand on two nodes, and hafen may touch neither.
        Mistake::new("ledger", &[service("ledger", &format!("multipleActive: Block, {FAST_MONITOR}"))])
            .before_push(On("n1", "touch /run/ledger.runs"))
            .before_push(On("n2", "touch /run/ledger.runs"))
            .cause(&["n1", "n2"])
            .repair(On("n2", "rm /run/ledger.runs")),
        // A service was started by hand on two nodes, and hafen has stopped both.
        Mistake::new("cron", &[service("cron", "multipleActive: StopOnly")])
            .before_push(On("n2", "touch /run/cron.runs"))
            .before_push(On("n3", "touch /run/cron.runs"))
            .cause(&["multipleActive"]),
    ]
}

pub fn manifests() -> Vec<Mistake> {
    vec![
        // The agent rejects a parameter.
        Mistake::new("api", &[service("api", "").replace("id: api", "id: api, port: eighty")])
            .cause(&["eighty is no port"])
            .repair(Edit("eighty", "\"80\"")),
        // An address is in a network to which no interface belongs.
        Mistake::new("www", &[service("www", "address: 10.99.0.5/24")])
            .root(Root::Resource("www-address"))
            .cause(&["www-address", "10.99.0.5"])
            .dependants(&["www"])
            .repair(Edit("10.99.0.5", "10.77.0.105")),
        // A Location matches no node.
        Mistake::new(
            "render",
            &[
                service("render", ""),
                document("Location", "render-gpu", "resource: render, nodes: { matchLabels: { gpu: large } }"),
            ],
        )
        .cause(&["render-gpu"])
        .wrong_document("render-gpu")
        .repair(Edit("{ matchLabels: { gpu: large } }", "[n1, n2]")),
        // No node has enough capacity.
        Mistake::new("search", &[service("search", "utilization: { cores: 64 }")])
            .cause(&["cores", "64"])
            .wrong_document("search")
            .repair(Edit("cores: 64", "cores: 4")),
        // A service must run with one that the manifests stop.
        Mistake::new(
            "blog",
            &[
                service("blog", ""),
                service("blog-disk", "targetRole: Stopped"),
                document("Colocation", "blog-with-disk", "resource: blog, with: { resource: blog-disk }"),
            ],
        )
        .cause(&["blog-disk"])
        .wrong_document("blog-disk")
        .repair(Edit("Stopped", "Started")),
        // A service is ordered after one that the manifests stop, and a third one after that.
        Mistake::new(
            "chat",
            &[
                service("chat", ""),
                service("chat-db", "targetRole: Stopped"),
                service("chat-bot", ""),
                document("Order", "chat-boot", "sets: [{ members: [chat-db, chat, chat-bot] }]"),
            ],
        )
        .cause(&["chat-db"])
        .dependants(&["chat-bot"])
        .wrong_document("chat-db")
        .repair(Edit("Stopped", "Started")),
        // Two services must stay apart, and have only one node.
        Mistake::new(
            "stage",
            &[
                service("stage", ""),
                service("stage-twin", ""),
                only_on("stage", "n1"),
                only_on("stage-twin", "n1"),
                document(
                    "Colocation",
                    "stage-apart",
                    "resource: stage, with: { resource: stage-twin }, strength: Forbidden",
                ),
            ],
        )
        .cause(&["stage-twin"])
        .wrong_document("stage-apart")
        .repair(Edit("Forbidden", "Avoid")),
        // `managed: false` was left in the manifests after a migration.
        Mistake::new("legacy", &[service("legacy", "managed: false")])
            .wrong_document("legacy")
            .repair(Edit("managed: false", "managed: true")),
        // A Location lets no node have the primary, which another service needs.
        Mistake::new(
            "pg",
            &[
                replicated("pg", ""),
                document(
                    "Location",
                    "pg-fast",
                    "resource: pg-pair, role: Promoted, nodes: { matchLabels: { ssd: large } }",
                ),
                service("pg-client", ""),
                document("Colocation", "pg-local", "resource: pg-client, with: { resource: pg-pair, role: Promoted }"),
            ],
        )
        .root(Root::Condition)
        .cause(&["pg-fast"])
        .dependants(&["pg-client"])
        .repair(Edit("{ matchLabels: { ssd: large } }", "[n1, n2]")),
        // A unit does not start with the files of its first commit.
        Mistake::new("relay", &[unit("relay", "files: { /etc/relay.conf: { text: poison } }"), only_on("relay", "n2")])
            .before_push(On("n2", "install-unit relay '! grep poison /etc/relay.conf && sleep infinity'"))
            .cause(&["relay.service"])
            .repair(Edit("poison", "honey")),
    ]
}

pub fn running_services() -> Vec<Mistake> {
    let stop_blocks = "operations: { monitor: { interval: 500ms }, stop: { onFail: Block } }";
    let files = "files: { /etc/motd.conf: { text: honey } }";
    vec![
        // A stop was forgotten, and another service needs the stopped one.
        Mistake::new(
            "backup",
            &[
                service("backup", ""),
                service("backup-web", ""),
                document("Order", "backup-boot", "first: { resource: backup }, then: { resource: backup-web }"),
            ],
        )
        .once_running(On("n1", "hafen stop backup --force --reason 'new tapes'"))
        .root(Root::Stop("backup"))
        .cause(&["new tapes"])
        .dependants(&["backup-web"]),
        // A ban from the only node was forgotten.
        Mistake::new("print", &[service("print", ""), only_on("print", "n2")])
            .once_running(On("n1", "hafen move print --away-from n2 --force --no-wait --until 1h --reason 'paper jam'"))
            .cause(&["paper jam"]),
        // A maintenance was forgotten, and the service dies.
        Mistake::new("crm", &[service("crm", &format!("{FAST_MONITOR}, {RESTARTS}")), only_on("crm", "n2")])
            .once_running(On("n1", "hafen maintenance on --resource crm --reason 'schema update'"))
            .once_running(On("n2", "rm /run/crm.runs"))
            .cause(&["schema update", "n2"]),
        // A stop fails, and another service waits for it.
        Mistake::new(
            "san",
            &[
                service("san", stop_blocks),
                service("san-user", ""),
                document("Group", "san-all", "members: [san, san-user]"),
                only_on("san-all", "n2"),
            ],
        )
        .once_running(On("n2", "touch /run/san.hung"))
        .cause(&["san hangs in the kernel", "n2"])
        .dependants(&["san-user"])
        .repair(On("n2", "rm /run/san.hung")),
        // A service has died as often as its threshold allows, and its failures never expire.
        Mistake::new(
            "irc",
            &[service("irc", &format!("{FAST_MONITOR}, failure: {{ timeout: 0s }}")), only_on("irc", "n3")],
        )
        .once_running(On("n3", "rm /run/irc.runs"))
        .cause(&["process of irc has vanished", "n3"]),
        // A running unit fails with the files of a new commit, which are rolled back.
        Mistake::new("motd", &[unit("motd", &format!("{files}, {RESTARTS}")), only_on("motd", "n2")])
            .before_push(On("n2", "install-unit motd '! grep poison /etc/motd.conf && sleep infinity'"))
            .once_running(Edit("honey", "poison"))
            .root(Root::Condition)
            .cause(&["motd", "n2"])
            .repair(Edit("poison", "sugar")),
        // A service starts neither with its new files nor with the previous ones.
        Mistake::new("faq", &[service("faq", &files.replace("motd", "faq")), only_on("faq", "n3")])
            .once_running(On("n3", "touch /run/faq.unmounted"))
            .once_running(Edit("honey", "poison"))
            .cause(&["config of faq has poison", "volume of faq is not mounted"])
            .repair(On("n3", "rm /run/faq.unmounted"))
            .repair(Edit("poison", "sugar")),
        // A managed file was edited by hand.
        Mistake::new("ldap", &[service("ldap", "files: { /etc/ldap.conf: { text: git } }"), only_on("ldap", "n3")])
            .once_running(On("n3", "echo hand >/etc/ldap.conf"))
            .root(Root::Condition)
            .cause(&["/etc/ldap.conf", "n3"]),
        // A replica is not in sync.
        Mistake::new(
            "orders",
            &[
                replicated(
                    "orders",
                    "promoteIf: [test, \"!\", -e, /run/lags], operations: { monitor: { interval: 1s } }",
                ),
                only_on("orders-pair", "n1, n2"),
                document(
                    "Location",
                    "orders-first",
                    "resource: orders-pair, role: Promoted, nodes: [n1], strength: Preferred",
                ),
            ],
        )
        .once_running(On("n2", "touch /run/lags"))
        .root(Root::Condition)
        .cause(&["orders", "n2", "promoteIf"])
        .repair(On("n2", "rm /run/lags")),
    ]
}

pub fn unavailable_nodes() -> Vec<Mistake> {
    vec![
        // A drain was forgotten.
        Mistake::new("tape", &[service("tape", ""), only_on("tape", "n3")])
            .once_running(On("n1", "hafen drain n3 --force --no-wait --reason 'new kernel'"))
            .cause(&["new kernel", "n3"]),
        // The maintenance of a node was forgotten, and a service dies there.
        Mistake::new("fax", &[service("fax", &format!("{FAST_MONITOR}, {RESTARTS}")), only_on("fax", "n2")])
            .once_running(On("n1", "hafen maintenance on --node n2 --reason 'new modem'"))
            .once_running(On("n2", "rm /run/fax.runs"))
            .cause(&["new modem", "n2"]),
    ]
}

pub fn untested_fencing() -> Vec<Mistake> {
    // The fencing of a new node was never tested.
    vec![Mistake::new("untested", &[]).root(Root::Condition).cause(&["n3"])]
}

pub fn lost_node() -> Vec<Mistake> {
    let location = document("Location", "bank-first", "resource: bank, nodes: [n3], strength: Preferred");
    vec![
        // A node is lost while its fencing device is broken.
        Mistake::new("bank", &[service("bank", ""), location])
            .once_running(Pdu(PduMode::Fails))
            .once_running(PowerOff("n3"))
            .root(Root::Node("n3"))
            .cause(&["n3", "pdu-a"])
            .dependants(&["bank"]),
        // Nobody switches that node on again.
        Mistake::new("off", &[])
            .root(Root::Node("n3"))
            .cause(&["n3"])
            .repair(Pdu(PduMode::Works))
            .repair(PowerOn("n3")),
        // Nobody has shown that the repaired device works.
        Mistake::new("unproven", &[]).root(Root::Condition).cause(&["n3"]),
    ]
}

/// A resource in the promotable clone `NAME-pair`.
fn replicated(name: &str, fields: &str) -> String {
    let spec = format!("agent: \"ocf:heartbeat:Stateful\", params: {{ state: /run/{name}.state }}, {fields}");
    document("Resource", name, &spec)
        + &document("Clone", &format!("{name}-pair"), &format!("resource: {name}, max: 2, promotable: {{}}"))
}
