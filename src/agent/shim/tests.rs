//! Tests the shims with the calls that agents make.

use super::*;

fn call(line: &str) -> ShimCall {
    let mut words = line.split(' ').map(|word| if word == "''" { String::new() } else { word.to_owned() });
    let tool = words.next().unwrap();
    parse(&tool, &words.collect::<Vec<_>>(), Some("db"))
}

fn node(name: &str, lifetime: Lifetime) -> Owner {
    Owner::Node { node: (!name.is_empty()).then(|| name.into()), lifetime }
}

#[test]
fn attributes_are_set_as_agents_do_it() {
    use Lifetime::{Forever, Reboot};
    for (line, owner, name, value) in [
        ("crm_attribute -p -v 5", node("", Reboot), "master-db", "5"),
        ("crm_attribute -p -N n2 -v -INFINITY", node("n2", Reboot), "master-db", "-INFINITY"),
        ("crm_attribute --promotion=other -v 1", node("", Reboot), "master-other", "1"),
        ("crm_master -Q -l reboot -v 100", node("", Reboot), "master-db", "100"),
        ("crm_master -N n1 -l reboot -v 10", node("n1", Reboot), "master-db", "10"),
        ("crm_attribute -N n1 -l reboot --name db-bootstrap -v true", node("n1", Reboot), "db-bootstrap", "true"),
        ("crm_attribute -l forever --node=n3 -n a -v x", node("n3", Forever), "a", "x"),
        ("crm_attribute --lifetime=reboot --name=a --node=n1 --update=''", node("n1", Reboot), "a", "''"),
        ("crm_attribute --lifetime=reboot --name a --node=n1 --update ''", node("n1", Reboot), "a", ""),
        ("crm_attribute -t nodes -N n1 -n standby -v on --lifetime=forever", node("n1", Forever), "standby", "on"),
        ("crm_attribute --type crm_config --name R -s mysql_replication -v n1|2", Owner::Cluster, "R", "n1|2"),
        ("crm_attribute --name a --update b", Owner::Cluster, "a", "b"),
        ("crm_attribute -n runs_ers_X -v 1 -l reboot", node("", Reboot), "runs_ers_X", "1"),
        ("attrd_updater -p -n db-gtid -U 0-1-2", node("", Reboot), "db-gtid", "0-1-2"),
        ("attrd_updater 30s -S status -n ip -v 7", node("", Reboot), "ip", "7"),
        ("attrd_updater -p --name a --node n2 --update 3", node("n2", Reboot), "a", "3"),
    ] {
        let expected =
            ShimCall::SetAttribute { owner, name: name.into(), value: Some(value.into()), delay: Duration::ZERO };
        assert_eq!(call(line), expected, "{line}");
    }
}

#[test]
fn attributes_are_read_and_deleted_as_agents_do_it() {
    use Lifetime::{Forever, Reboot};
    let get = |owner, name: &str, style| ShimCall::GetAttribute { owner, name: name.into(), default: None, style };
    let delete =
        |owner, name: &str| ShimCall::SetAttribute { owner, name: name.into(), value: None, delay: Duration::ZERO };
    for (line, expected) in [
        ("crm_attribute -l reboot -N n1 -n pg -G -q", get(node("n1", Reboot), "pg", Style::Bare)),
        ("crm_attribute -N n1 -l reboot --name b --quiet", get(node("n1", Reboot), "b", Style::Bare)),
        ("crm_attribute -N n1 -l reboot --name b --query", get(node("n1", Reboot), "b", Style::CrmAttribute)),
        ("crm_attribute --type nodes --node n1 -n a -G -q", get(node("n1", Forever), "a", Style::Bare)),
        ("crm_attribute -p -G -N n1", get(node("n1", Reboot), "master-db", Style::CrmAttribute)),
        ("crm_master -N n1 -l reboot -G --quiet", get(node("n1", Reboot), "master-db", Style::Bare)),
        ("attrd_updater -p -N n1 -n g -Q", get(node("n1", Reboot), "g", Style::Attrd)),
        ("attrd_updater --query -n g -N n1", get(node("n1", Reboot), "g", Style::Attrd)),
        ("crm_attribute -p -D", delete(node("", Reboot), "master-db")),
        ("crm_attribute -N n1 -l reboot --name b -D", delete(node("n1", Reboot), "b")),
        ("attrd_updater -D -S state -n ip", delete(node("", Reboot), "ip")),
    ] {
        assert_eq!(call(line), expected, "{line}");
    }
}

#[test]
fn the_rest_is_a_question_about_nodes_a_ban_or_refused() {
    assert_eq!(call("crm_node -n"), ShimCall::NodeName);
    assert_eq!(call("crm_node -l -p"), ShimCall::Partition);
    assert_eq!(call("crm_node --list"), ShimCall::Members);
    assert_eq!(call("crm_node -q"), ShimCall::Quorate);
    assert_eq!(call("crm_node -N 2"), ShimCall::NodeNameOf { number: 2 });
    let ban = ShimCall::Ban { resource: "pg".into(), node: Some("n1".into()) };
    assert_eq!(call("crm_resource -B -r pg:0 -N n1 -Q"), ban);
    for line in [
        "crm_resource -Q -r vm -z -g cpu",
        "crm_resource --list-operations -N n1",
        "crm_attribute --quiet -t nodes --node n1 -z -n cpu",
        "crm_attribute -n",
        "crm_attribute --frobnicate",
        "crm_node",
        "cibadmin -C -o constraints",
        "cibadmin -Q --xpath //constraints",
        "crm_mon -1",
        "attrd_updater -n a -U 1 -d soon",
        "crm_node -N x",
    ] {
        let refused = call(line);
        assert!(matches!(&refused, ShimCall::Unsupported { what } if !what.is_empty()), "{line}");
        assert_eq!(render(&refused, &ShimAnswer::Done).code, USAGE);
    }
}

#[test]
fn answers_are_printed_as_the_tools_would() {
    let value = |value: Option<&str>| ShimAnswer::Value { node: Some("n1".into()), value: value.map(str::to_owned) };
    let nodes = ShimAnswer::Nodes(vec![
        ShimNode { number: 1, name: "n1".into(), online: true, ..ShimNode::default() },
        ShimNode { number: 2, name: "n2".into(), ..ShimNode::default() },
    ]);
    for (line, answer, stdout, code) in [
        ("crm_attribute -N n1 -l reboot -n a -G", value(Some("x")), "scope=status  name=a value=x\n", 0),
        ("crm_attribute -N n1 -l reboot -n a -G", value(None), "scope=status  name=a value=(null)\n", NO_SUCH),
        ("crm_attribute -N n1 -n a -G -q", value(None), "", NO_SUCH),
        ("crm_attribute -N n1 -n a -G -q -d 7", value(None), "7\n", 0),
        ("attrd_updater -n a -Q", value(Some("$(x)")), "name=\"a\" host=\"n1\" value=\"\\$(x)\"\n", 0),
        ("crm_attribute -n a -v x", ShimAnswer::Done, "", 0),
        ("crm_node -l", nodes.clone(), "1 n1 member\n2 n2 lost\n", 0),
        ("crm_node -p", nodes, "n1 \n", 0),
        ("crm_node -q", ShimAnswer::Quorate(true), "1\n", 0),
        ("crm_node -n", ShimAnswer::Failed("no quorum".into()), "", UNAVAILABLE),
    ] {
        let rendered = render(&call(line), &answer);
        assert_eq!((rendered.stdout.as_str(), rendered.code), (stdout, code), "{line}");
    }
}

#[test]
fn installed_shims_run_hafen() {
    let folder = tempfile::tempdir().unwrap();
    let hafen = folder.path().join("it's hafen");
    fs::write(&hafen, "#!/bin/sh\necho \"$@\"\n").unwrap();
    fs::set_permissions(&hafen, fs::Permissions::from_mode(0o755)).unwrap();
    let shims = folder.path().join("shims");
    for _ in 0..2 {
        install_shims(&shims, &hafen).unwrap();
    }
    let output = std::process::Command::new("sh")
        .args(["-c", "\"$0\" -p -v 5", &shims.join("crm_attribute").display().to_string()])
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "shim crm_attribute -p -v 5\n");
}

#[test]
fn a_value_is_set_together_with_its_delay() {
    for delay in ["5", "5s", "5sec", "5000ms"] {
        let (owner, name, value) = (node("", Lifetime::Reboot), "pingd".into(), Some("2".into()));
        let expected = ShimCall::SetAttribute { owner, name, value, delay: Duration::from_secs(5) };
        assert_eq!(call(&format!("attrd_updater -n pingd -B 2 -d {delay}")), expected);
    }
}

#[test]
fn agents_find_the_primary_and_their_peers() {
    let node = |name: &str, online| {
        let attributes = [("broker".to_owned(), format!("<{name}>"))].into();
        ShimNode { name: name.into(), online, attributes, ..ShimNode::default() }
    };
    let (resource, agent) = ("db".into(), "ocf:heartbeat:redis".into());
    let copies = vec![ShimCopy { resource, agent, node: "n1".into(), role: "Promoted", failed: false }];
    let status = ClusterStatus { quorate: true, nodes: vec![node("n1", true), node("n2", false)], copies };
    let said = |line: &str| render(&call(line), &ShimAnswer::Status(status.clone())).stdout;
    for line in ["crm_mon -1 --output-as=xml", "crm_mon -1X", "crm_mon -r --as-xml"] {
        let xml = said(line);
        roxmltree::Document::parse(&xml).unwrap();
        assert!(xml.contains(r#" role="Promoted" active="true" orphaned="false" failed="false""#), "{xml}");
        assert!(xml.contains(r#"<node name="n2" id="0" online="false""#), "{xml}");
    }
    roxmltree::Document::parse(&said("cibadmin -Q")).unwrap();
    let brokers = |nodes| said(&format!("cibadmin -Q --xpath //{nodes}//nvpair[@name='broker']"));
    assert_eq!(brokers("node_state").matches("<nvpair").count(), 2);
    assert_eq!(brokers("node_state[@crmd='online']").matches("<nvpair").count(), 1);
    assert_eq!(said("crm_resource --resource db:0 --locate"), "resource db is running on: n1 Master\n");
}

#[test]
fn the_agents_of_guests_have_nothing_to_warn_of() {
    assert!(render(&call("crm_resource -Q -r vm -z -g cpu"), &ShimAnswer::Done).stderr.contains("not connected"));
    assert_eq!(call("crm_resource --resource=vm --utilization --delete-parameter=cpu"), ShimCall::Nothing);
}

/// The cluster tools that a script names in a command, each with the options behind it.
fn tools_in(script: &str) -> Vec<(&str, Vec<&str>)> {
    const OTHERS: [&str; 7] =
        ["crm_simulate", "crm_failcount", "crm_standby", "crm_ticket", "crm_verify", "crmadmin", "stonith_admin"];
    let (before, rest) = script.split_once("<resource-agent").unwrap_or((script, ""));
    let lines = before.lines().chain(rest.rsplit_once("</resource-agent>").unwrap_or_default().1.lines());
    let lines = lines.filter(|line| !line.trim_start().starts_with(['#', ':']));
    let mut found = Vec::new();
    for command in lines.flat_map(|line| line.split(['|', ';', ')', '`'])) {
        let mut tool = false;
        for word in command.split([' ', '\t', '"', '(', ',', '=', '/']) {
            let name = word.trim_end_matches("_no_validation");
            if TOOLS.contains(&name) || OTHERS.contains(&name) {
                found.push((name, Vec::new()));
                tool = true;
            } else if let Some((_, options)) = found.last_mut().filter(|_| tool && word.starts_with('-')) {
                options.push(word);
            }
        }
    }
    found
}

/// `make deps` installs `resource-agents`, and unpacks the agents of DRBD and Pacemaker.
#[test]
fn every_tool_that_an_agent_calls_is_answered_or_the_agent_is_refused() {
    let unpacked = hafen_model::testing::repository_path("target/agent-lab/usr/lib/ocf/resource.d");
    let folders = [
        ("heartbeat", "/usr/lib/ocf/resource.d/heartbeat".into()),
        ("heartbeat", "/usr/lib/ocf/lib/heartbeat".into()),
        ("linbit", unpacked.join("linbit")),
        ("pacemaker", unpacked.join("pacemaker")),
    ];
    let (mut calls, mut unanswered) = (0, Vec::new());
    for (provider, folder) in folders {
        let files = fs::read_dir(&folder).expect("`make deps` installs the agents");
        for file in files.flatten() {
            let agent = format!("ocf:{provider}:{}", file.file_name().display());
            if hafen_model::agent::known_agents::needs_pacemaker(&agent).is_some() {
                continue;
            }
            let script = fs::read_to_string(file.path()).unwrap_or_default();
            for (tool, flags) in tools_in(&script) {
                calls += 1;
                let knows = |known, flag: &str| options(known, &[flag.into(), "1".into()]).is_ok() || flag == "--";
                let answered = options_of(tool).is_some_and(|known| flags.iter().all(|flag| knows(known, flag)));
                if !answered || script.contains(&format!("/usr/sbin/{tool}")) {
                    unanswered.push(format!("{agent}: {tool} {}", flags.join(" ")));
                }
            }
        }
    }
    assert!(calls > 100, "the scan found only {calls} calls");
    assert_eq!(unanswered, Vec::<String>::new());
}
