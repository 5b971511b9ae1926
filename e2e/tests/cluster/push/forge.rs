//! Tests that the cluster reports the state of its commits to a forge, and that signed webhooks tell it about new
//! commits.
//!
//! The forge is a server that this test runs on the client host. It has Gitea's API and remembers every request.

use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::lab::CLIENT_ADDRESS;
use hafen_harness::manifests::{Manifests, base_manifests, dummy};

const FORGE_PORT: u16 = 3000;
const UPSTREAM: &str = "/srv/shared/forge.git";
/// The cluster does not watch the folder of a URL in this form. The polling interval is an hour, so during the test
/// only a webhook makes the leader fetch.
const UNWATCHED_URL: &str = "file://localhost/srv/shared/./forge.git";
/// How long a report may take: a new leader waits half a minute before it reports anything, and there are pauses
/// between retries.
const REPORT_TIMEOUT: Duration = Duration::from_secs(120);

/// A report that the forge received.
#[derive(Debug, Clone, PartialEq)]
struct StatusReport {
    path: String,
    authorization: String,
    body: Value,
}

#[derive(Default)]
struct Forge {
    reports: Mutex<Vec<StatusReport>>,
    is_down: AtomicBool,
}

impl Forge {
    /// Starts to answer requests, until the test ends.
    fn open(listener: TcpListener) -> Arc<Self> {
        let forge = Arc::new(Self::default());
        let server = forge.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // Ignore errors: a client may close its connection early, and it must handle that itself.
                let _ = server.answer(stream);
            }
        });
        forge
    }

    fn answer(&self, mut stream: TcpStream) -> std::io::Result<()> {
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        let mut reader = BufReader::new(stream.try_clone()?);
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let path = line.split(' ').nth(1).unwrap_or_default().to_owned();
        let mut authorization = String::new();
        let mut length = 0;
        loop {
            let mut header = String::new();
            reader.read_line(&mut header)?;
            let Some((name, value)) = header.trim_end().split_once(": ") else { break };
            match name.to_ascii_lowercase().as_str() {
                "authorization" => authorization = value.to_owned(),
                "content-length" => length = value.parse().unwrap_or(0),
                _ => {}
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body)?;
        let is_down = self.is_down.load(Ordering::SeqCst);
        let status = if is_down { "503 Service Unavailable" } else { "201 Created" };
        write!(stream, "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{{}}")?;
        if !is_down {
            let body = serde_json::from_slice(&body).unwrap_or_default();
            self.reports.lock().unwrap().push(StatusReport { path, authorization, body });
        }
        Ok(())
    }

    /// The reported states of a commit, in order and without repetitions.
    fn states(&self, revision: &str) -> Vec<String> {
        let reports = self.reports.lock().unwrap();
        let reports_of_commit = reports.iter().filter(|report| report.path.ends_with(revision));
        let mut states: Vec<String> =
            reports_of_commit.map(|report| report.body["state"].as_str().unwrap_or("?").to_owned()).collect();
        states.dedup();
        states
    }
}

fn manifests(dummies: &str) -> Manifests {
    let mut files = base_manifests();
    let report = format!(
        "report: {{ provider: Gitea, url: \"http://{CLIENT_ADDRESS}:{FORGE_PORT}\", project: ops/cluster, \
         token: {{ file: /etc/hafen/secrets/forge }} }}"
    );
    let webhook = "webhook: { secret: { file: /etc/hafen/secrets/webhook } }";
    for text in files.values_mut() {
        let source = format!("spec: {{ source: {{ url: \"{UNWATCHED_URL}\", interval: 1h, {webhook}, {report} }} }}");
        *text = text.replace("spec: {}", &source);
    }
    files.insert("dummies.yaml".into(), dummies.into());
    files
}

/// Sends a webhook to a node and returns the status code. The message is signed with this secret, or not at all.
fn send_webhook(cluster: &Cluster, address: &str, secret: Option<&str>) -> String {
    let body = "{\"ref\":\"refs/heads/main\"}";
    let signature = secret.map(|secret| {
        format!(
            "-H \"X-Gitea-Signature: $(printf %s '{body}' | openssl dgst -sha256 -hmac {secret} -r | cut -d' ' -f1)\""
        )
    });
    let command = format!(
        "curl -sk -o /dev/null -w '%{{http_code}}' -X POST {} -d '{body}' https://{address}:7443/v1/webhook",
        signature.unwrap_or_default()
    );
    cluster.lab.node("n1").sh(&command).ok().trim().to_owned()
}

#[test]
fn a_forge_is_told_of_every_commit_also_when_it_was_down_and_the_leader_is_lost() {
    let cluster = Cluster::new(3);
    let forge = Forge::open(cluster.lab.client_listen(FORGE_PORT));
    for name in ["n1", "n2", "n3"] {
        let secrets_script =
            "mkdir -p /etc/hafen/secrets && cd /etc/hafen/secrets && echo t0ken > forge && echo hunter22 > webhook";
        cluster.lab.node(name).sh(&format!("{secrets_script} && git config --system --add safe.directory '*'")).ok();
    }
    let node = cluster.lab.node("n1");
    node.sh(&format!("git init -q --bare -b main {UPSTREAM}")).ok();
    let commit_upstream = |dummies: &str| {
        cluster.commit(cluster.lab.node("n1"), &manifests(dummies));
        let push = format!("cd /root/manifests && git push -q -f {UPSTREAM} main 2>&1 && git rev-parse HEAD");
        cluster.lab.node("n1").sh(&push).ok().trim().to_owned()
    };
    let wait_for_states = |condition_text: &str, revision: &str, expected: &[&str]| {
        cluster.lab.wait_until(REPORT_TIMEOUT, condition_text, || forge.states(revision) == expected);
    };

    let first_commit = commit_upstream(&dummy("d0", "/run/d0", ""));
    node.sh("cd /root/manifests && git push -q /var/lib/hafen/repo.git main 2>&1").ok();
    wait_for_states("the first commit is pending, then a success", &first_commit, &["pending", "success"]);
    let first_report = forge.reports.lock().unwrap()[0].clone();
    assert_eq!(first_report.path, format!("/api/v1/repos/ops/cluster/statuses/{first_commit}"));
    assert_eq!(first_report.authorization, "token t0ken");
    assert!(
        first_report.body["context"].as_str().is_some_and(|context| context.starts_with("hafen/")),
        "{first_report:?}"
    );

    // Every node accepts webhooks, but only if they are signed with the right secret.
    let second_commit = commit_upstream(&dummy("d1", "/run/d1", ""));
    let addresses = ["10.77.0.11", "10.77.0.12", "10.77.0.13"];
    for address in addresses {
        assert_eq!(send_webhook(&cluster, address, None), "401");
        assert_eq!(send_webhook(&cluster, address, Some("hunter23")), "401");
    }
    let refused_count = cluster.status("n2").expect("it answers")["webhook"]["refused"].clone();
    assert_eq!(refused_count, 2, "counted where they came in");
    assert_ne!(cluster.target("n2"), second_commit);
    let leader = cluster.leader("n1").expect("somebody leads");
    let follower = addresses.into_iter().find(|address| !address.ends_with(&leader.replace('n', "1"))).expect("three");
    assert_eq!(send_webhook(&cluster, follower, Some("hunter22")), "202");
    cluster
        .lab
        .wait_until(WAIT_TIMEOUT, "a signed webhook at a follower is heeded", || cluster.target("n2") == second_commit);
    wait_for_states("the second commit", &second_commit, &["pending", "success"]);

    // A commit that the cluster refuses is reported with the reason, although it never became the target.
    let broken_commit = commit_upstream(&dummy("d1", "/run/d1", "").replace("  params:", "  parms:"));
    assert_eq!(send_webhook(&cluster, addresses[0], Some("hunter22")), "202");
    wait_for_states("a refused commit", &broken_commit, &["failure"]);
    let description = forge.reports.lock().unwrap().last().expect("just told").body["description"].to_string();
    assert!(description.contains("dummies.yaml:6:3"), "{description}");
    assert_eq!(cluster.target("n3"), second_commit);

    // A commit that must wait is reported as pending once. Later it is handled like any other.
    cluster.hafen("n1", "suspend --until 1h --reason 'a test'").ok();
    let waiting_commit = commit_upstream(&dummy("d3", "/run/d3", ""));
    assert_eq!(send_webhook(&cluster, addresses[0], Some("hunter22")), "202");
    wait_for_states("a commit that waits", &waiting_commit, &["pending"]);
    cluster.hafen("n1", "resume").ok();
    assert_eq!(send_webhook(&cluster, addresses[0], Some("hunter22")), "202");
    wait_for_states("a commit that waited", &waiting_commit, &["pending", "success"]);

    // While the forge is down, the cluster continues and shows the problem. The next leader then reports the latest
    // state.
    forge.is_down.store(true, Ordering::SeqCst);
    let third_commit = commit_upstream(&dummy("d2", "/run/d2", ""));
    assert_eq!(send_webhook(&cluster, addresses[0], Some("hunter22")), "202");
    cluster.lab.wait_until(WAIT_TIMEOUT, "the cluster goes on", || cluster.find_file("/run/d2").is_some());
    let reports_forge_problem = |name: &str| {
        let problems = cluster.status(name).map(|status| status["problems"].to_string()).unwrap_or_default();
        problems.contains("to Gitea has been failing since") && problems.contains("503)")
    };
    cluster.lab.wait_until(WAIT_TIMEOUT, "every node says so", || {
        ["n1", "n2", "n3"].iter().all(|name| reports_forge_problem(name))
    });
    let leader = cluster.leader("n1").expect("somebody leads");
    cluster.lab.node(&leader).off();
    forge.is_down.store(false, Ordering::SeqCst);
    cluster.lab.wait_until(REPORT_TIMEOUT, "the next leader tells it", || {
        forge.states(&third_commit).last().map(String::as_str) == Some("success")
    });
    let survivor = ["n1", "n2", "n3"].into_iter().find(|name| **name != *leader).expect("two are left");
    cluster.lab.wait_until(WAIT_TIMEOUT, "nothing is left to say", || !reports_forge_problem(survivor));
}
