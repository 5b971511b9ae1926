//! Tests what failed services say: operators read it in `status`, `output` and `logs`, and viewers read it nowhere.

use std::collections::BTreeSet;

use hafen::api::Access;
use hafen::api::endpoints::{Route, RouteDescription};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT, with_systemd};
use hafen_harness::console::{create_login_link, signed_in_curl_command};
use hafen_harness::manifests::{Manifests, base_manifests, document, edit, remove_node};
use serde_json::{Value, json};

/// Every failing program prints this word, and no manifest contains it.
const MARKER: &str = "kumquat";
const SECRET: &str = "Pl4nted-in-a-template";
/// A crawl of the console reads at most this many pages of one kind, such as the pages of past events.
const MAX_PAGES_OF_ONE_KIND: usize = 6;

/// Installs two units that fail at their start, a unit that runs, and an OCF agent, a fence agent and a command that
/// fail.
const INSTALL_PROGRAMS: &str = r#"set -e
mkdir -p /usr/lib/ocf/resource.d/test /etc/hafen-secrets
printf Pl4nted-in-a-template >/etc/hafen-secrets/token; chmod 600 /etc/hafen-secrets/token
cat >/etc/systemd/system/app.service <<'FILE'
[Service]
Type=notify
ExecStart=/bin/sh -c 'echo "cannot open kumquat-unit"; seq 20; exit 3'
FILE
cat >/etc/systemd/system/early.service <<'FILE'
[Service]
ExecStartPre=/bin/sh -c 'echo kumquat-precheck; exit 4'
ExecStart=/bin/sleep infinity
FILE
cat >/etc/systemd/system/nap.service <<'FILE'
[Service]
ExecStart=/bin/sh -c 'echo "kumquat-nap uses $$(cat /etc/nap.conf)"; exec sleep infinity'
FILE
cat >/usr/lib/ocf/resource.d/test/loud <<'FILE'
#!/bin/sh
case $1 in
meta-data) echo '<resource-agent name="loud"><parameters/><actions/></resource-agent>' ;;
start) echo "cannot open kumquat-agent"; exit 1 ;;
monitor) echo kumquat-probe; exit 7 ;;
esac
FILE
cat >/usr/sbin/fence_loud <<'FILE'
#!/bin/sh
[ "${1:-}" != -o ] || exec fence_lab "$@"
echo "ERROR: kumquat-fence"; exit 1
FILE
printf '#!/bin/sh\necho kumquat-command; exit 1\n' >/usr/sbin/loud-command
chmod +x /usr/lib/ocf/resource.d/test/loud /usr/sbin/fence_loud /usr/sbin/loud-command
systemctl daemon-reload"#;

fn manifests() -> Manifests {
    let mut files = base_manifests();
    remove_node(&mut files, "n3");
    edit(&mut files, "nodes.yaml", "[[pdu]]", "[[pdu], [loud]]");
    let mut documents = vec![
        document("FencingDevice", "loud", "agent: fence_loud"),
        document("Files", "motd", "nodes: [n2], files: { /etc/loud.conf: { text: one } }, onChange: [loud-command]"),
        document("Resource", "queue", "agent: 'ocf:test:loud'"),
        document("Resource", "early", "agent: 'systemd:early'"),
        document("Resource", "app", "agent: 'systemd:app'"),
        document(
            "Resource",
            "nap",
            "agent: 'systemd:nap', files: { /etc/nap.conf: { template: nap.j2 } }, \
             secrets: { token: { file: /etc/hafen-secrets/token } }, operations: { monitor: { onFail: Block } }",
        ),
    ];
    for name in ["queue", "early", "app", "nap"] {
        documents.push(document("Location", name, &format!("resource: {name}, nodes: [n2], strength: Required")));
    }
    files.insert("services.yaml".into(), documents.concat());
    files.insert("nap.j2".into(), "{{ secrets.token }}".into());
    files
}

#[test]
fn operators_read_what_failed_programs_say_and_viewers_do_not() {
    let cluster = with_systemd(2, INSTALL_PROGRAMS);
    cluster.push("n1", &manifests(), "").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the unit runs", || cluster.node_running("n1", "nap").is_some());
    cluster.lab.node("n2").sh("systemctl kill -s KILL nap").ok();
    cluster.hafen("n1", "fence check");
    for source in ["unit", "precheck", "nap", "agent", "fence", "command"] {
        cluster.lab.wait_until(WAIT_TIMEOUT, &format!("the status quotes the {source}"), || {
            cluster.hafen("n1", "status -o json").stdout.contains(&format!("{MARKER}-{source}"))
        });
    }
    units_report_their_end_and_their_journal(&cluster);
    logs_come_from_the_other_node(&cluster);
    no_route_shows_output_to_a_viewer(&cluster);
    no_page_shows_output_to_a_viewer(&cluster);
}

fn json_on_n1(cluster: &Cluster, arguments: &str) -> Value {
    serde_json::from_str(&cluster.hafen("n1", &format!("{arguments} -o json")).ok()).expect("JSON")
}

fn units_report_their_end_and_their_journal(cluster: &Cluster) {
    for (resource, words) in [
        ("app", ["status 3", "kumquat-unit"]),
        ("early", ["ExecStartPre=/bin/sh", "status 4"]),
        ("nap", ["SIGKILL", "kumquat-nap"]),
    ] {
        // A `daemon-reload` for another unit makes systemd forget how a command ended. The next try reports it.
        cluster.lab.wait_until(WAIT_TIMEOUT, &format!("the end of {resource} is reported"), || {
            let status = cluster.hafen("n1", "status").stdout;
            let output = json_on_n1(cluster, &format!("output {resource}"));
            assert_eq!(output["node"], "n2");
            let texts = [status.as_str(), output["output"].as_str().expect("a text")];
            assert!(!texts.iter().any(|text| text.contains(SECRET)), "{texts:?}");
            texts.iter().all(|text| words.iter().all(|word| text.contains(word)))
        });
    }
}

fn logs_come_from_the_other_node(cluster: &Cluster) {
    for (resource, word) in [("app", "kumquat-unit"), ("nap", "kumquat-nap"), ("queue", "kumquat-agent")] {
        let log = &json_on_n1(cluster, &format!("logs {resource}"))["logs"][0];
        assert_eq!((&log["node"], &log["error"]), (&json!("n2"), &Value::Null));
        let text = cluster.hafen("n1", &format!("logs {resource}")).ok();
        assert!(text.contains(word) && !text.contains(SECRET), "{text}");
    }
    assert_eq!(json_on_n1(cluster, "logs app -n 2")["logs"][0]["lines"].as_array().map(Vec::len), Some(2));
    assert_eq!(json_on_n1(cluster, "logs app --node n1")["logs"][0]["lines"], json!([]));
    assert_eq!(cluster.hafen("n1", "logs ap").status, Some(105));
    assert_eq!(cluster.hafen("n1", "logs app --node n9").status, Some(105));
}

/// Requests every route that a viewer may use. A new route is tested without a change here, unless its path has a new
/// kind of parameter.
fn no_route_shows_output_to_a_viewer(cluster: &Cluster) {
    let n1 = cluster.lab.node("n1");
    let events = cluster.all_events("n1");
    let quoting_event = events.iter().rfind(|event| event.to_string().contains(MARKER)).expect("an event quotes it");
    let index = quoting_event["index"].to_string();
    let files: Vec<Value> = manifests().iter().map(|(path, text)| json!({ "path": path, "text": text })).collect();
    std::fs::write(cluster.lab.shared().join("plan.json"), json!({ "files": files }).to_string()).expect("writable");
    let token = cluster.hafen("n1", "token --role viewer").ok();
    for &route in Route::ALL.iter().filter(|route| route.describe().access == Access::Viewer) {
        let RouteDescription { method, path: template, .. } = route.describe();
        let mut paths = BTreeSet::new();
        for resource in ["app", "queue", "nap"] {
            let path = template.replace("{resource}", resource).replace("{index}", &index);
            paths.insert(path.replace("{path}", "%2Fetc%2Floud.conf"));
        }
        if route == Route::Overview {
            paths.insert(format!("{template}?at={index}"));
        }
        let body = if method == "POST" { "-H 'content-type: application/json' -d @/srv/shared/plan.json" } else { "" };
        // A stream never ends, so the time limit of curl ends it.
        let (query, seconds) = if template.ends_with("/follow") { ("?after=0", 1) } else { ("", 20) };
        let expected_text = match route {
            Route::Metrics => "# EOF",
            Route::Ca => "BEGIN CERTIFICATE",
            _ => "\"kind\"",
        };
        for path in paths {
            assert!(!path.contains('{'), "this test has no value for a parameter of {path}");
            let command = format!(
                "curl -skN --noproxy '*' -m {seconds} -w ' %{{http_code}}' -H 'authorization: Bearer {token}' {body} \
                 'https://10.77.0.11:7443{path}{query}'"
            );
            let answer = n1.sh(&command).stdout;
            assert!(answer.trim_end().ends_with(" 200") && answer.contains(expected_text), "{path}: {answer}");
            assert!(!answer.contains(MARKER), "{path}: {answer}");
        }
    }
}

/// Follows the links of the console, so that a new page is tested without a change here.
fn no_page_shows_output_to_a_viewer(cluster: &Cluster) {
    let operator_curl = signed_in_curl_command(cluster, &create_login_link(cluster, "n1", ""));
    assert!(cluster.lab.client_sh(&format!("{operator_curl}/s/queue")).ok().contains(MARKER));

    let viewer_curl = signed_in_curl_command(cluster, &create_login_link(cluster, "n1", "--viewer"));
    let stream = cluster.lab.client_sh(&format!("{viewer_curl}'/live?page=/s/queue' -N -m 1")).stdout;
    assert!(stream.contains("queue") && !stream.contains(MARKER), "{stream}");
    let mut paths = vec!["/".to_owned(), "/s/queue".to_owned()];
    let mut visited_count = 0;
    while let Some(path) = paths.get(visited_count).cloned() {
        visited_count += 1;
        let page = cluster.lab.client_sh(&format!("{viewer_curl}'{path}'")).ok();
        assert!(!page.contains(MARKER), "{path}: {page}");
        for link in page.split("href=\"/").skip(1).filter_map(|rest| rest.split(['"', '#']).next()) {
            let link = format!("/{}", link.replace("&amp;", "&"));
            let same_kind_count = paths.iter().filter(|path| page_kind(path) == page_kind(&link)).count();
            if !paths.contains(&link) && same_kind_count < MAX_PAGES_OF_ONE_KIND {
                paths.push(link);
            }
        }
    }
    assert!(paths.iter().any(|path| path.contains("at=")), "no page of the past was read: {paths:?}");
}

/// An address without the values of its query.
fn page_kind(path: &str) -> &str {
    path.split('=').next().unwrap_or(path)
}
