//! For good and bad commits, the dry run, the push, `hafen wait` and a client must tell the same story.

use Outcome::*;
use hafen_harness::balancer::{self, MANIFEST, Shop, on_all_nodes, shop_manifests};
use hafen_harness::checks::assert_contains;
use hafen_harness::cluster::{Cluster, DAEMON_COMMAND};
use hafen_harness::lab::{Output, ProbeKind};
use hafen_harness::manifests::{Manifests, document, edit};
use hafen_harness::workstation::{self, Workstation};

const SITE: &str = "site.yaml";
const SITE_SPEC: &str = r#"agent: "systemd:site", address: [10.77.0.90/24], health: { http: "http://127.0.0.1:9000/" },
  check: [sh, -c, "! grep typo /etc/site.conf"], files: { /etc/site.conf: { text: "one" },
  /etc/systemd/system/site.service: { text: "[Service]\nExecStart=nginx -c /etc/site-nginx.conf" },
  /etc/site-nginx.conf: { text: "daemon off; events {} http { server { listen 9000; location = / { return 200 site; } } }" } }"#;

#[derive(Debug, Clone, Copy)]
enum Outcome {
    /// The text is in the output of the dry run and of the push.
    Invalid(&'static str),
    Refused(&'static str),
    Harmless,
    /// The dry run announces that requests fail. The next commit undoes this one.
    Outage,
    /// No dry run can know that the version is bad. The text is in the output of `hafen wait`.
    RolledBack(&'static str),
}

/// A file, a text in it, and its replacement.
type Commit = (&'static str, &'static str, &'static str, Outcome);

/// On n2 it hangs for longer than `minHealthy`.
const HANGING_CHECK: &str = r#"  health: { command: [sh, -c, "grep -v n2 /etc/hostname || sleep 99"], timeout: 25s, failures: 1 }
  operations:"#;

const COMMITS: [Commit; 34] = [
    (SITE, "agent:", "agnet:", Invalid("unknown field")),
    (SITE, "kind: ", "kind:\u{A0}", Invalid("no-break space")),
    (SITE, "10.77.0.90", "10.77.0.12", Invalid("the address of the node")),
    (SITE, "\"one\"", "\"{{ missing }}\"", Invalid("missing")),
    (".hafenignore", "ansible/", "roles/", Invalid("`play.yml` to `.hafenignore`")),
    (SITE, "\"one\"", "\"typo\"", Refused("cannot be used on")),
    (SITE, "systemd:site", "systemd:stie", Refused("site would stop")),
    (SITE, "/etc/site.conf:", "/etc/hostname:", Refused("adopt")),
    (SITE, "90/24]", "90/24, 10.87.0.90/24]", Refused("no network interface is in the subnet of 10.87.0.90")),
    (SITE, "[10.77.0.90/24]", "[{ ip: 10.77.0.90/24, interface: eht0 }]", Refused("no interface `eht0`")),
    (SITE, "90/24]", "90/24, 10.77.0.200/24]", Refused("answers for 10.77.0.200")),
    (SITE, "9000/", "9000/healthz", Refused("fails its new `health`: HTTP status 404 Not Found for /healthz")),
    (MANIFEST, "10.77.0.80", "10.87.0.80", Refused("the subnet of 10.87.0.80")),
    (MANIFEST, "/health", "/missing", Refused("the new check of shop")),
    (MANIFEST, "port: 8080", "port: 8081", Refused("the new check of shop")),
    (MANIFEST, "shop.pem", "expired.pem", Refused("expired at")),
    (MANIFEST, "shop.pem", "missing.pem", Refused("/etc/missing.pem")),
    (SITE, "90/24]", "90/24, 10.77.0.91/24]", Harmless),
    (SITE, "http: \"http://127.0.0.1:9000/\"", "command: [curl, -f, \"{{ node.address }}:9000\"]", Harmless),
    (MANIFEST, "param-1", "shallow", RolledBack("answers requests with errors on n1")),
    (MANIFEST, "file-1", "late", RolledBack("the new version of api")),
    (
        MANIFEST,
        "  operations:",
        "  health: { command: [grep, -v, n2, /etc/hostname] }\n  operations:",
        RolledBack("fails its health check on n2"),
    ),
    (
        MANIFEST,
        "  operations:",
        "  health: { command: [curll] }\n  operations:",
        RolledBack("cannot run its health check"),
    ),
    (MANIFEST, "  operations:", HANGING_CHECK, RolledBack("health check on n2")),
    (MANIFEST, "param-1", "bad", RolledBack("failed on n1")),
    (MANIFEST, "param-1", "param-2", Harmless),
    (MANIFEST, "/health", "/", Harmless),
    (MANIFEST, "shop.pem", "copy.pem", Harmless),
    ("ansible/play.yml", "all", "web", Harmless),
    (SITE, "\"one\"", "\"two\"", Outage),
    (SITE, "10.77.0.90", "10.77.0.92", Outage),
    (MANIFEST, "8080", "8090", Outage),
    (MANIFEST, "port: 443", "port: 444", Outage),
    (MANIFEST, "  tls:", "  # tls:", Outage),
];

const PUSH: &str = "git add -A && git commit -qm Change && git push 2>&1";

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn the_dry_run_the_push_and_the_clients_agree() {
    let cluster = Cluster::with_systemd(3, |lab| {
        lab.set_daemon_command(DAEMON_COMMAND);
        balancer::prepare_nodes(lab);
        workstation::prepare_nodes(lab);
        let expire = "openssl x509 -in shop.pem -key shop.pem -days -1 -trustout";
        on_all_nodes(lab, &format!("cd /etc && cp shop.pem copy.pem && {expire} | cat - /srv/shared/key >expired.pem"));
    });
    let shop = Shop { cluster };
    let you = Workstation::new(&shop.cluster.lab);
    let mut manifests = shop_manifests(2);
    edit(&mut manifests, MANIFEST, ", minHealthy: 500ms", "");
    edit(&mut manifests, MANIFEST, "files: {", "files: { /etc/api.port: { text: \"8080\" },");
    manifests.insert(SITE.into(), document("Resource", "site", SITE_SPEC));
    manifests.insert("ansible/play.yml".into(), "- hosts: all".into());
    manifests.insert(".hafenignore".into(), "ansible/".into());
    you.sh("hafen new cluster --remote n1:/var/lib/hafen/repo.git && rm *.yaml").ok();
    deploy(&shop, &you, &manifests);

    for (file, text, replacement, outcome) in COMMITS {
        println!("{replacement}: {outcome:?}");
        let mut changed = manifests.clone();
        edit(&mut changed, file, text, replacement);
        you.write(&changed);
        let plan = you.sh("hafen plan --fail-on outage 2>&1");
        match outcome {
            Invalid(reason) => check_refusal(&you, &plan, 2, reason),
            Refused(reason) => check_refusal(&you, &plan, 107, reason),
            Harmless => {
                assert!(!do_requests_fail(&shop, || push_as_planned(&you, &plan, 0).ok()));
                manifests = changed;
            }
            Outage => {
                assert!(do_requests_fail(&shop, || push_as_planned(&you, &plan, 1).ok()));
                deploy(&shop, &you, &manifests);
            }
            RolledBack(reason) => check_rollback(&shop, &you, &plan, reason),
        }
    }
}

fn deploy(shop: &Shop, you: &Workstation<'_>, manifests: &Manifests) {
    you.write(manifests);
    you.sh(&format!("{PUSH} && hafen wait")).ok();
    shop.wait_until_ready();
}

fn check_refusal(you: &Workstation<'_>, plan: &Output, exit_code: i32, reason: &str) {
    for (output, expected_code) in [(plan, exit_code), (&you.sh(PUSH), 1)] {
        assert_contains(&output.stdout, reason);
        assert_eq!(output.status, Some(expected_code), "{output:?}");
    }
    you.sh("git reset --hard HEAD~").ok();
}

/// Returns the result of `hafen wait`.
fn push_as_planned(you: &Workstation<'_>, plan: &Output, exit_code: i32) -> Output {
    assert_eq!(plan.status, Some(exit_code), "{plan:?}");
    assert_eq!(warnings(&you.sh(PUSH).ok()), warnings(&plan.stdout));
    you.sh("hafen wait")
}

fn warnings(output: &str) -> Vec<&str> {
    output.lines().filter_map(|line| Some(line.split_once("warning: ")?.1.trim())).collect()
}

fn check_rollback(shop: &Shop, you: &Workstation<'_>, plan: &Output, reason: &str) {
    let report = shop.load_during(|| {
        let wait = push_as_planned(you, plan, 0);
        assert_contains(&wait.stderr, reason);
        assert_eq!(wait.status, Some(1));
        assert_contains(&you.sh("hafen revert 2>&1 && git pull && hafen wait").ok(), "undoes 1 commit");
    });
    println!("  {report}");
}

fn do_requests_fail(shop: &Shop, change: impl FnOnce() -> String) -> bool {
    let probe = shop.cluster.lab.probe("10.77.0.90:9000", ProbeKind::Http);
    let report = shop.load_during(|| drop(change()));
    let site_failures = probe.finish().failed();
    println!("  {report}; {site_failures} requests to the site failed");
    !report.failures.is_empty() || site_failures > 0
}
