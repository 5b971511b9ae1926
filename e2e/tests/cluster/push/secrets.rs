//! Tests that secrets do not leak: searches everything that a cluster wrote or printed for the secrets that it was
//! given.
//!
//! The fence agent of this test prints its whole input on stdout and stderr. The cluster uses it for every kind of
//! request, with a password from a file and a token that the real `age` encrypted. A resource's agent does the same
//! with a value from a file of the real `sops`. A forge repeats the token that it receives. A webhook is signed. API
//! tokens of every role are created and used. Then the test searches all files, logs, outputs and command lines for
//! these secrets and for the keys of the nodes.

use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::lab::{CLIENT_ADDRESS, Node};
use hafen_harness::manifests::quickstart;
use hafen_harness::paths::installed_tool;
use std::io::{BufRead as _, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

const PASSWORD: &str = "Pl4nted-in-4-file-And-nowhere";
const AGE_TOKEN: &str = "Pl4nted-with-age-In-the-manifest";
const SOPS_PASSWORD: &str = "Pl4nted-with-sops-Beside-it";
const FORGE_TOKEN: &str = "Pl4nted-for-the-forge-Of-us-all";
const WEBHOOK_SECRET: &str = "Pl4nted-for-a-webhook-Alone";
const PASSWORD_FILE: &str = "/etc/hafen-secrets/pdu";
/// The port of the forge.
const FORGE_PORT: u16 = 3001;

/// A fence agent that prints its input, records its command line and its environment in a shared file, and then acts
/// like `fence_lab`. It fails while `/srv/shared/broken` exists.
const LEAKY_FENCE_AGENT: &str = r#"#!/bin/bash
if [ "${1:-}" = -o ]; then
    fence_lab "$@" | sed 's#</parameters>#<parameter name="password"><content type="string"/></parameter><parameter name="token"><content type="string"/></parameter></parameters>#'
    exit
fi
input=$(cat)
echo "on stdout: $input"; echo "on stderr: $input" >&2
tr '\0' ' ' </proc/$$/cmdline >>/srv/shared/called; tr '\0' ' ' </proc/$$/environ >>/srv/shared/called
case $input in *"$(cat /etc/hafen-secrets/pdu)"*) echo given >>/srv/shared/given ;; esac
sha=$(printf '%s\n' "$input" | sed -n 's/^token=//p' | tr -d '\n' | sha256sum)
[ "${sha%% *}" != SHA_OF_TOKEN ] || echo token >>/srv/shared/given
if [ -e /srv/shared/broken ]; then
    line=$(echo "$input" | grep password)
    for n in {1..4000}; do echo "$n: $line"; done
    exit 1
fi
printf '%s\n' "$input" | grep -v -e '^password=' -e '^token=' | fence_lab
"#;

/// A resource agent that prints everything it knows.
const LEAKY_RESOURCE_AGENT: &str = r#"#!/bin/bash
if [ "$1" = meta-data ]; then cat <<'XML'
<?xml version="1.0"?>
<resource-agent name="leaky" version="1.0"><version>1.1</version><longdesc lang="en">Says what it knows</longdesc><shortdesc lang="en">Leaky</shortdesc>
<parameters><parameter name="passwd"><longdesc lang="en">p</longdesc><shortdesc lang="en">p</shortdesc><content type="string"/></parameter></parameters>
<actions><action name="start" timeout="20s"/><action name="stop" timeout="20s"/><action name="monitor" timeout="20s" interval="10s"/><action name="meta-data" timeout="5s"/></actions>
</resource-agent>
XML
exit 0; fi
echo "on stdout: $OCF_RESKEY_passwd"; echo "on stderr: $OCF_RESKEY_passwd" >&2
tr '\0' ' ' </proc/$$/cmdline >>/srv/shared/called
sha=$(printf %s "$OCF_RESKEY_passwd" | sha256sum)
[ "${sha%% *}" != SHA_OF_PASSWD ] || echo "passwd-$1-$HAFEN_NODE $OCF_RESOURCE_INSTANCE-$1" >>/srv/shared/given
case $1 in
start) touch /run/$OCF_RESOURCE_INSTANCE ;;
stop) rm -f /run/$OCF_RESOURCE_INSTANCE ;;
monitor) [ -e /run/$OCF_RESOURCE_INSTANCE ] || exit 7 ;;
*) exit 3 ;;
esac
"#;

/// A manifest that `sops` encrypts in place.
const IN_PLACE_MANIFEST: &str = "apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: inner }
spec: { agent: ocf:lab:leaky, params: { passwd: PASSWD }, operations: { monitor: { interval: 1h } } }
";

const RESOURCE_MANIFEST: &str = "apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: leaky }
spec:
  agent: ocf:lab:leaky
  secrets: { passwd: { sops: { file: secrets.enc.yaml, key: leaky.passwd } } }
  # Its environment, which agents have their parameters in, is read below.
  operations: { monitor: { interval: 1h, timeout: 20s }, start: { timeout: 20s }, stop: { timeout: 20s } }
";

fn sha256(text: &str) -> String {
    hafen::model::Digest::of(text.as_bytes()).to_string()
}

/// Runs a program with this input, and returns its output.
fn run_with_input(program: &Path, args: &[&str], input: &str) -> String {
    let mut child = Command::new(program)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("{}: {error}", program.display()));
    child.stdin.take().expect("it is piped").write_all(input.as_bytes()).expect("it reads");
    let output = child.wait_with_output().expect("it was started");
    assert!(output.status.success(), "{}", program.display());
    String::from_utf8(output.stdout).expect("it writes text")
}

/// The secret as plain text, and in the encodings that agents and protocols often use.
fn encodings(secret: &str) -> Vec<String> {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    let base64 = STANDARD.encode(secret);
    let hex: String = secret.bytes().map(|byte| format!("{byte:02x}")).collect();
    // Leave out the end of the Base64 text: within a longer text, the last characters also depend on what follows the
    // secret.
    vec![secret.to_owned(), base64[..base64.len() - 4].to_owned(), hex]
}

/// The outputs that the test searches for secrets, each after a description of where it came from.
struct RecordedOutputs(Vec<(String, String)>);

impl RecordedOutputs {
    fn run(&mut self, node: Node<'_>, command: &str) -> String {
        let output = node.sh(command);
        let text = output.stdout + &output.stderr;
        self.0.push((format!("`{command}` on {}", node.name()), text.clone()));
        text
    }
}

#[test]
fn no_log_output_or_file_has_a_secret() {
    let sops = installed_tool("ci-lab/bin/sops");
    let age = Path::new("/usr/bin/age");
    let cluster = Cluster::new(3);
    let lab = &cluster.lab;
    let mut outputs = RecordedOutputs(Vec::new());
    let mut recipients = Vec::new();
    for node in lab.nodes() {
        recipients.push(outputs.run(node, "hafen keygen 2>/dev/null").trim().to_owned());
        let agent = LEAKY_RESOURCE_AGENT.replace("SHA_OF_PASSWD", &sha256(SOPS_PASSWORD));
        node.sh(&format!(
            "mkdir -p /usr/lib/ocf/resource.d/lab && cat >/usr/lib/ocf/resource.d/lab/leaky <<'AGENT'\n{agent}\nAGENT\n\
             chmod 755 /usr/lib/ocf/resource.d/lab/leaky"
        ))
        .ok();
        node.sh(&format!(
            "mkdir -m 700 -p /etc/hafen-secrets && cd /etc/hafen-secrets && umask 077 && echo '{PASSWORD}' >pdu && \
             echo '{FORGE_TOKEN}' >forge && echo '{WEBHOOK_SECRET}' >webhook"
        ))
        .ok();
        let fence_agent = LEAKY_FENCE_AGENT.replace("SHA_OF_TOKEN", &sha256(AGE_TOKEN));
        node.sh(&format!(
            "cat >/usr/sbin/fence_leaky <<'AGENT'\n{fence_agent}\nAGENT\nchmod 755 /usr/sbin/fence_leaky"
        ))
        .ok();
        // Log as much as possible.
        node.set_daemon_command("env HAFEN_LOG=trace hafen agent");
        cluster.restart_daemon_after(node.name(), "true");
    }
    let mut manifests = quickstart();
    let recipient_args: Vec<&str> = recipients.iter().flat_map(|recipient| ["-r", recipient.as_str()]).collect();
    let armor = run_with_input(age, &[&["--armor"], recipient_args.as_slice()].concat(), AGE_TOKEN);
    let armor: String = armor.lines().map(|line| format!("        {line}\n")).collect();
    let forge_requests = start_echoing_forge(lab.client_listen(FORGE_PORT));
    let source = format!(
        "spec: {{ source: {{ url: \"file:///srv/none.git\", interval: 1h, webhook: {{ secret: {{ file: \
         /etc/hafen-secrets/webhook }} }}, report: {{ provider: Gitea, url: \"http://{CLIENT_ADDRESS}:{FORGE_PORT}\", project: \
         ops/cluster, token: {{ file: /etc/hafen-secrets/forge }} }} }} }}"
    );
    for text in manifests.values_mut() {
        let secret = format!(
            "  agent: fence_leaky\n  retries: 0\n  check: 1s\n  secrets:\n    password: {{ file: {PASSWORD_FILE} }}\n    token:\n      \
             age: |\n{armor}"
        );
        *text = text.replace("  agent: fence_lab", secret.trim_end());
        *text = text.replace("spec: {}", &source);
    }
    let plaintext = format!("leaky:\n  passwd: {SOPS_PASSWORD}\n  other: 5\n");
    let options =
        ["encrypt", "--input-type", "yaml", "--output-type", "yaml", "--age", &recipients.join(","), "/dev/stdin"];
    manifests.insert("secrets.enc.yaml".into(), run_with_input(&sops, &options, &plaintext));
    manifests.insert("leaky.yaml".into(), RESOURCE_MANIFEST.into());
    let in_place_options = [&options[..1], &["--encrypted-regex", "^passwd$"], &options[1..]].concat();
    manifests.insert(
        "inner.enc.yaml".into(),
        run_with_input(&sops, &in_place_options, &IN_PLACE_MANIFEST.replace("PASSWD", SOPS_PASSWORD)),
    );
    // A node that has lost its key must report this before a resource needs the secret there.
    let n3 = lab.node("n3");
    n3.sh("mv /etc/hafen/age.key /etc/hafen/lost").ok();
    let push_output = cluster.push("n1", &manifests, "");
    assert!(push_output.success(), "{push_output:?}");
    outputs.0.push(("git push".into(), push_output.stdout + &push_output.stderr));
    cluster.settle();

    let device_failures =
        || cluster.status("n1").map_or(serde_json::Value::Null, |status| status["devices"][0]["failing"].clone());
    lab.wait_until(WAIT_TIMEOUT, "n3 says that it has no key", || {
        device_failures().to_string().contains("this node has no decryption key")
    });
    assert!(device_failures().to_string().contains("secret `token` ("), "{}", device_failures());
    n3.sh("mv /etc/hafen/lost /etc/hafen/age.key").ok();
    lab.wait_until(WAIT_TIMEOUT, "n3 has it again", || device_failures() == serde_json::json!([]));
    let output = cluster.status("n1").expect("it answers")["nodes"].clone();
    assert!(recipients.iter().all(|recipient| output.to_string().contains(recipient)), "{output}");

    let n1 = lab.node("n1");
    let mut tokens = Vec::new();
    for role in ["viewer", "operator", "node"] {
        tokens.push(n1.sh(&format!("hafen token --role {role}")).ok());
    }
    let curl_command = |token: &str, method: &str, path: &str, body: &str| {
        format!(
            "curl -sSk -X {method} -H 'content-type: application/json' -H 'authorization: Bearer {token}' \
             -d '{body}' https://10.77.0.12:7443{path}"
        )
    };
    // n2 may apply the entries later than n1, which has made the tokens.
    lab.wait_until(WAIT_TIMEOUT, "n2 knows the last token", || {
        !n1.sh(&curl_command(&tokens[2], "GET", "/v1/status", "")).stdout.contains("the token is unknown")
    });
    let drain = r#"{"operation":{"operation":"drain","node":"n3"},"reason":"fence it"}"#;
    let refusal = outputs.run(n1, &curl_command(&tokens[0], "POST", "/v1/operate", drain));
    assert!(refusal.contains("needs an operator token"), "{refusal}");
    let refusal = outputs.run(n1, &curl_command(&tokens[2], "GET", "/v1/status", ""));
    assert!(refusal.contains("role Node") || refusal.contains("only valid for joining"), "{refusal}");
    let refusal = outputs.run(n1, &curl_command("hafen1.AAAA", "GET", "/v1/status", ""));
    assert!(refusal.contains("not allowed"), "{refusal}");
    let refusal = outputs.run(n1, "curl -sk -X POST https://10.77.0.12:7443/node/raft/vote");
    assert!(refusal.contains("no client certificate was sent"), "{refusal}");
    used_and_expired_tokens_are_refused(&cluster, &mut outputs);
    let drain_response = outputs.run(n1, &curl_command(&tokens[1], "POST", "/v1/operate", drain));
    assert!(drain_response.contains("draining n3"), "{drain_response}");

    // The forge refuses every request and repeats it in its answer, which the cluster may log.
    lab.wait_until(WAIT_TIMEOUT, "the forge has its token", || {
        forge_requests.lock().expect("no panic").contains(FORGE_TOKEN)
    });
    let webhook_command = |secret: &str| {
        format!(
            "curl -sk -o /dev/null -w '%{{http_code}}' -X POST -H \"X-Gitea-Signature: $(printf %s '{{}}' | \
             openssl dgst -sha256 -hmac {secret} -r | cut -d' ' -f1)\" -d '{{}}' https://10.77.0.11:7443/v1/webhook"
        )
    };
    let accepted_status = n1.sh(&webhook_command(WEBHOOK_SECRET)).ok();
    assert_ne!(
        accepted_status.trim(),
        n1.sh(&webhook_command("another")).ok().trim(),
        "the secret of the webhook is used"
    );

    // Let the device work first and then fail. It prints its secrets in both cases.
    cluster.settle();
    outputs.run(n1, "hafen fence test n3 --yes");
    lab.wait_until(WAIT_TIMEOUT, "n3 is back", || cluster.online_nodes("n1").len() == 3);
    std::fs::write(lab.shared().join("broken"), "").expect("the shared folder is writable");
    // The text of a failed check is committed to the log, so it reaches every node. The cluster does not check a device
    // while it uses it.
    lab.wait_until(WAIT_TIMEOUT, "a check fails", || {
        cluster.status("n1").is_some_and(|status| status["devices"][0]["failing"] != serde_json::json!([]))
    });
    let failed = outputs.run(n1, "hafen fence n3 --yes --timeout 10s");
    assert!(!failed.is_empty());
    lab.wait_until(WAIT_TIMEOUT, "an attempt fails", || {
        let failed = |status: serde_json::Value| {
            let attempts = status["fencing"].as_array().cloned().unwrap_or_default();
            attempts.iter().any(|attempt| attempt["outcome"] == "Failed" || attempt["outcome"] == "Unknown")
        };
        cluster.status("n1").is_some_and(failed)
    });
    for node in lab.nodes().into_iter().filter(|node| node.is_up()) {
        for command in [
            "hafen status",
            "hafen status -o json",
            "hafen events -n 1000",
            "hafen events -n 1000 -o json",
            "hafen why web",
            "hafen plan /root/manifests",
            "hafen plan -o json /root/manifests",
            "hafen validate -o json /root/manifests",
            "hafen output web-server",
            "hafen output leaky",
            "hafen keygen --show -o json",
            "hafen diff /root/manifests",
            "hafen status --export /srv/shared/export; cat /srv/shared/export",
            "git -c safe.directory='*' -C /var/lib/hafen/repo.git log -p --all",
            "cat /proc/[0-9]*/cmdline /proc/[0-9]*/environ 2>/dev/null | tr '\\0' ' '",
        ] {
            outputs.run(node, command);
        }
    }
    let text = std::fs::read_to_string(lab.shared().join("given")).unwrap_or_default();
    for marker in ["given\n", "token\n", "leaky-start", "inner-start", "passwd-monitor-"] {
        assert!(text.contains(marker), "no agent ever had it, so nothing is proved: {marker}");
    }
    let mut secrets = [PASSWORD, AGE_TOKEN, SOPS_PASSWORD, FORGE_TOKEN, WEBHOOK_SECRET].map(encodings).concat();
    // The private keys of the nodes must stay in their files. Of a PEM file, search for a line that only this key has.
    for node in lab.nodes().into_iter().filter(|node| node.is_up()) {
        let key = node.sh("grep -o 'AGE-SECRET-KEY-.*' /etc/hafen/age.key").ok();
        secrets.push(key.trim().to_owned());
        for key in ["node.key", "ca.key"] {
            let pem = node.sh(&format!("cat /var/lib/hafen/identity/{key}")).ok();
            let unique_line = pem.lines().nth(2).filter(|line| line.len() > 40 && !line.starts_with('-'));
            secrets.push(unique_line.unwrap_or_else(|| panic!("{key} has lines of its own")).to_owned());
        }
        secrets.push(node.sh("cat /var/lib/hafen/identity/heartbeat.key").ok().trim().to_owned());
    }
    secrets.extend(tokens.iter().map(|token| token.trim().trim_start_matches("hafen1.").to_owned()));
    let mut leaks = Vec::new();
    for (origin, text) in &outputs.0 {
        leaks.extend(
            secrets.iter().filter(|secret| text.contains(secret.as_str())).map(|secret| format!("{origin}: {secret}")),
        );
    }
    // Search the disks of all nodes, their memory file systems, and the command lines and environments of the agents.
    let pattern = secrets.join("\n");
    std::fs::write(lab.dir().join("secrets"), &pattern).expect("the lab's folder is writable");
    for node in lab.nodes() {
        let dir = lab.dir().join(node.name());
        let grep =
            format!("grep -rlaFf {}/secrets {}/disk {}/console.log", lab.dir().display(), dir.display(), dir.display());
        leaks.extend(lab.client_sh(&grep).stdout.lines().map(str::to_owned));
        if node.is_up() {
            let quoted_patterns = pattern.replace('\n', "' -e '");
            let grep = format!("grep -rlaF -e '{quoted_patterns}' /run /tmp /root /dev/shm 2>/dev/null");
            leaks.extend(node.sh(&grep).stdout.lines().map(|line| format!("{}: {line}", node.name())));
        }
    }
    let agent_command_lines = std::fs::read_to_string(lab.shared().join("called")).unwrap_or_default();
    assert!(agent_command_lines.contains("fence_leaky"), "{agent_command_lines}");
    leaks.extend(
        secrets
            .iter()
            .filter(|secret| agent_command_lines.contains(secret.as_str()))
            .map(|_| "a command line".to_owned()),
    );
    let identity = ["/identity/node.key", "/identity/ca.key", "/identity/heartbeat.key"];
    let files = ["/hafen-secrets/pdu", "/hafen-secrets/forge", "/hafen-secrets/webhook", "/hafen/age.key"];
    for secret_file in files.into_iter().chain(identity) {
        let match_count = leaks.iter().filter(|leak| leak.ends_with(secret_file)).count();
        assert!(match_count >= 2, "the search finds what is there: {leaks:?}");
        leaks.retain(|leak| !leak.ends_with(secret_file));
    }
    assert!(leaks.is_empty(), "secrets were found in:\n{}", leaks.join("\n"));
}

/// Starts a forge that refuses every request and repeats it in the answer. Returns everything that it received.
fn start_echoing_forge(listener: TcpListener) -> Arc<Mutex<String>> {
    let requests = Arc::new(Mutex::new(String::new()));
    let requests_of_thread = Arc::clone(&requests);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request_head = String::new();
            let mut reader = BufReader::new(&stream);
            // A client may close its connection early. This does not matter here.
            while matches!(reader.read_line(&mut request_head), Ok(length) if length > 2) {}
            let body = request_head.replace('\r', "");
            let length = body.len();
            let _ = write!(
                stream,
                "HTTP/1.1 403 Forbidden\r\nconnection: close\r\ncontent-type: text/plain\r\ncontent-length: {length}\r\n\r\n{body}"
            );
            requests_of_thread.lock().expect("no panic").push_str(&request_head);
        }
    });
    requests
}

/// Checks that used and expired tokens are refused, with the reason.
fn used_and_expired_tokens_are_refused(cluster: &Cluster, outputs: &mut RecordedOutputs) {
    let n1 = cluster.lab.node("n1");
    let n2 = cluster.lab.node("n2");
    let join_command = |token: &str, name: &str| {
        format!(
            "rm -rf /tmp/j; echo '{token}' | hafen --data-dir /tmp/j join - --name {name} --addresses 10.77.0.12 2>&1"
        )
    };
    let short_lived_token = n1.sh("hafen token --ttl 1s").ok();
    std::thread::sleep(std::time::Duration::from_millis(1_200));
    let output = outputs.run(n2, &join_command(&short_lived_token, "n8"));
    assert!(output.contains("the token has expired"), "{output}");
    let token = n1.sh("hafen token").ok();
    let output = n2.sh(&join_command(&token, "n8"));
    assert!(output.success(), "{output:?}");
    let output = outputs.run(n2, &join_command(&token, "n9"));
    assert!(output.contains("the token has already been used"), "{output}");
    let viewer_token = n1.sh("hafen token --role viewer").ok();
    let output = outputs.run(n2, &join_command(&viewer_token, "n9"));
    assert!(output.contains("for the role Viewer, not Node"), "{output}");
    // A certificate of another cluster must be refused. The reason is in a TLS alert, which the client may miss if it
    // no longer reads.
    n2.sh("rm -rf /tmp/j /tmp/other; hafen --data-dir /tmp/other init --name n1 --addresses 10.77.0.12 --cluster lab")
        .ok();
    let output = outputs.run(
        n2,
        "curl -svk --cert /tmp/other/identity/node.pem --key /tmp/other/identity/node.key \
         -X POST https://10.77.0.11:7443/node/raft/vote 2>&1; rm -rf /tmp/other",
    );
    assert!(output.contains("CERT verify") && !output.contains("< HTTP/"), "{output}");
}

#[test]
fn a_viewer_and_a_local_user_read_no_parameter() {
    let manifests = quickstart();
    let cluster = Cluster::with(3, &manifests);
    cluster.settle();
    let n1 = cluster.lab.node("n1");
    let file =
        |(path, text): (&String, &String)| serde_json::json!({ "path": path, "text": text.replace("0.100", "0.200") });
    let body = serde_json::json!({ "files": manifests.iter().map(file).collect::<Vec<_>>() });
    std::fs::write(cluster.lab.shared().join("plan.json"), body.to_string()).expect("writable");
    for (role, sees_parameters) in [("viewer", false), ("operator", true)] {
        let curl_command = format!(
            "curl -sk -H 'content-type: application/json' -H \"authorization: Bearer $(hafen token --role {role})\" \
             -d @/srv/shared/plan.json https://10.77.0.11:7443/v1/plan"
        );
        let plan = n1.sh(&curl_command).ok();
        assert!(plan.contains("Resource/web-ip") && plan.contains("10.77.0.100") == sees_parameters, "{role}: {plan}");
    }
    for node in cluster.lab.nodes() {
        assert_eq!(node.sh("find /var/lib/hafen -mindepth 1 -maxdepth 1 -perm /007").ok(), "");
    }
}
