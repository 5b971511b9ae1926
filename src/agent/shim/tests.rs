//! Tests hafen's replacements for Pacemaker's tools, such as `crm_attribute`, with the command lines that agents run.

use super::*;
use std::os::unix::fs::PermissionsExt;

fn parse_line(line: &str) -> ShimRequest {
    let mut args = line.split(' ').map(|arg| if arg == "''" { String::new() } else { arg.to_owned() });
    let tool = args.next().unwrap();
    parse(&tool, &args.collect::<Vec<_>>(), Some("db"))
}

fn node_owner(name: &str, lifetime: AttributeLifetime) -> AttributeOwner {
    AttributeOwner::Node { node: (!name.is_empty()).then(|| name.into()), lifetime }
}

#[test]
fn attributes_are_set_as_agents_do_it() {
    use AttributeLifetime::{Forever, Reboot};
    for (line, owner, name, value) in [
        ("crm_attribute -p -v 5", node_owner("", Reboot), "master-db", "5"),
        ("crm_attribute '' '' -v 150 --promotion", node_owner("", Reboot), "master-db", "150"),
        ("attrd_updater --private --lifetime reboot --name a --update 1", node_owner("", Reboot), "a", "1"),
        ("attrd_updater -n db-lease-expiry -U '' -p", node_owner("", Reboot), "db-lease-expiry", ""),
        ("crm_attribute -p -N n2 -v -INFINITY", node_owner("n2", Reboot), "master-db", "-INFINITY"),
        ("crm_attribute --promotion=other -v 1", node_owner("", Reboot), "master-other", "1"),
        ("crm_master -Q -l reboot -v 100", node_owner("", Reboot), "master-db", "100"),
        ("crm_master -N n1 -l reboot -v 10", node_owner("n1", Reboot), "master-db", "10"),
        ("crm_attribute -N n1 -l reboot --name db-bootstrap -v true", node_owner("n1", Reboot), "db-bootstrap", "true"),
        ("crm_attribute -l forever --node=n3 -n a -v x", node_owner("n3", Forever), "a", "x"),
        ("crm_attribute --lifetime=reboot --name=a --node=n1 --update=''", node_owner("n1", Reboot), "a", "''"),
        ("crm_attribute --lifetime=reboot --name a --node=n1 --update ''", node_owner("n1", Reboot), "a", ""),
        (
            "crm_attribute -t nodes -N n1 -n standby -v on --lifetime=forever",
            node_owner("n1", Forever),
            "standby",
            "on",
        ),
        ("crm_attribute --type crm_config --name R -s mysql_replication -v n1|2", AttributeOwner::Cluster, "R", "n1|2"),
        ("crm_attribute --name a --update b", AttributeOwner::Cluster, "a", "b"),
        ("crm_attribute -n runs_ers_X -v 1 -l reboot", node_owner("", Reboot), "runs_ers_X", "1"),
        ("attrd_updater -p -n db-gtid -U 0-1-2", node_owner("", Reboot), "db-gtid", "0-1-2"),
        ("attrd_updater 30s -S status -n ip -v 7", node_owner("", Reboot), "ip", "7"),
        ("attrd_updater -p --name a --node n2 --update 3", node_owner("n2", Reboot), "a", "3"),
    ] {
        let expected =
            ShimRequest::SetAttribute { owner, name: name.into(), value: Some(value.into()), delay: Duration::ZERO };
        assert_eq!(parse_line(line), expected, "{line}");
    }
}

#[test]
fn attributes_are_read_and_deleted_as_agents_do_it() {
    use AttributeLifetime::{Forever, Reboot};
    let get_request = |owner, name: &str, output_format| ShimRequest::GetAttribute {
        owner,
        name: name.into(),
        default: None,
        output_format,
    };
    let delete_request =
        |owner, name: &str| ShimRequest::SetAttribute { owner, name: name.into(), value: None, delay: Duration::ZERO };
    for (line, expected) in [
        (
            "crm_attribute -l reboot -N n1 -n pg -G -q",
            get_request(node_owner("n1", Reboot), "pg", AttributeFormat::ValueOnly),
        ),
        (
            "crm_attribute -N n1 -l reboot --name b --quiet",
            get_request(node_owner("n1", Reboot), "b", AttributeFormat::ValueOnly),
        ),
        (
            "crm_attribute -N n1 -l reboot --name b --query",
            get_request(node_owner("n1", Reboot), "b", AttributeFormat::CrmAttribute),
        ),
        (
            "crm_attribute --type nodes --node n1 -n a -G -q",
            get_request(node_owner("n1", Forever), "a", AttributeFormat::ValueOnly),
        ),
        (
            "crm_attribute -p -G -N n1",
            get_request(node_owner("n1", Reboot), "master-db", AttributeFormat::CrmAttribute),
        ),
        (
            "crm_master -N n1 -l reboot -G --quiet",
            get_request(node_owner("n1", Reboot), "master-db", AttributeFormat::ValueOnly),
        ),
        (
            "attrd_updater -p -N n1 -n g -Q",
            get_request(node_owner("n1", Reboot), "g", AttributeFormat::AttrdUpdaterOutput),
        ),
        (
            "attrd_updater --query -n g -N n1",
            get_request(node_owner("n1", Reboot), "g", AttributeFormat::AttrdUpdaterOutput),
        ),
        ("crm_attribute -p -D", delete_request(node_owner("", Reboot), "master-db")),
        ("crm_attribute -N n1 -l reboot --name b -D", delete_request(node_owner("n1", Reboot), "b")),
        ("attrd_updater -D -S state -n ip", delete_request(node_owner("", Reboot), "ip")),
    ] {
        assert_eq!(parse_line(line), expected, "{line}");
    }
}

#[test]
fn other_calls_are_node_queries_bans_or_unsupported() {
    assert_eq!(parse_line("crm_node -n"), ShimRequest::NodeName);
    assert_eq!(parse_line("crm_node -l -p"), ShimRequest::Partition);
    assert_eq!(parse_line("crm_node --list"), ShimRequest::Members);
    assert_eq!(parse_line("crm_node -q"), ShimRequest::Quorate);
    assert_eq!(parse_line("crm_node -N 2"), ShimRequest::NodeNameForId { number: 2 });
    let ban = ShimRequest::Ban { resource: "pg".into(), node: Some("n1".into()) };
    assert_eq!(parse_line("crm_resource -B -r pg:0 -N n1 -Q"), ban);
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
        "crm_resource -r other --meta -g notify",
        "crm_attribute -t status -n terminate -v true -N n1",
        "stonith_admin --reboot n1",
    ] {
        let request = parse_line(line);
        assert!(matches!(&request, ShimRequest::Unsupported { reason, .. } if !reason.is_empty()), "{line}");
        assert_eq!(render(&request, &ShimResponse::Done).exit_code, EXIT_USAGE);
    }
}

#[test]
fn answers_are_printed_as_the_tools_would() {
    let value = |value: Option<&str>| ShimResponse::Value { node: Some("n1".into()), value: value.map(str::to_owned) };
    let nodes = ShimResponse::Nodes(vec![
        ShimNode { number: 1, name: "n1".into(), is_online: true, ..ShimNode::default() },
        ShimNode { number: 2, name: "n2".into(), ..ShimNode::default() },
    ]);
    for (line, answer, stdout, code) in [
        ("crm_attribute -N n1 -l reboot -n a -G", value(Some("x")), "scope=status  name=a value=x\n", 0),
        (
            "crm_attribute -N n1 -l reboot -n a -G",
            value(None),
            "scope=status  name=a value=(null)\n",
            EXIT_NO_SUCH_OBJECT,
        ),
        ("crm_attribute -N n1 -n a -G -q", value(None), "", EXIT_NO_SUCH_OBJECT),
        ("crm_attribute -N n1 -n a -G -q -d 7", value(None), "7\n", 0),
        ("attrd_updater -n a -Q", value(Some("$(x)")), "name=\"a\" host=\"n1\" value=\"\\$(x)\"\n", 0),
        ("crm_attribute -n a -v x", ShimResponse::Done, "", 0),
        ("crm_node -l", nodes.clone(), "1 n1 member\n2 n2 lost\n", 0),
        ("crm_node -p", nodes, "n1 \n", 0),
        ("crm_node -q", ShimResponse::Quorate(true), "1\n", 0),
        ("crm_node -n", ShimResponse::Failed("no quorum".into()), "", EXIT_UNAVAILABLE),
    ] {
        let tool_output = render(&parse_line(line), &answer);
        assert_eq!((tool_output.stdout.as_str(), tool_output.exit_code), (stdout, code), "{line}");
    }
}

#[test]
fn installed_shims_run_hafen() {
    let dir = tempfile::tempdir().unwrap();
    let fake_hafen_binary = dir.path().join("it's hafen");
    fs::write(&fake_hafen_binary, "#!/bin/sh\necho \"$@\"\n").unwrap();
    fs::set_permissions(&fake_hafen_binary, fs::Permissions::from_mode(0o755)).unwrap();
    let shim_dir = dir.path().join("shims");
    for _ in 0..2 {
        install_shims(&shim_dir, &fake_hafen_binary).unwrap();
    }
    let output = std::process::Command::new("sh")
        .args(["-c", "\"$0\" -p -v 5", &shim_dir.join("crm_attribute").display().to_string()])
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "shim crm_attribute -p -v 5\n");
}

#[test]
fn a_value_is_set_together_with_its_delay() {
    for delay in ["5", "5s", "5sec", "5000ms"] {
        let owner = node_owner("", AttributeLifetime::Reboot);
        let name = "pingd".into();
        let value = Some("2".into());
        let expected = ShimRequest::SetAttribute { owner, name, value, delay: Duration::from_secs(5) };
        assert_eq!(parse_line(&format!("attrd_updater -n pingd -B 2 -d {delay}")), expected);
    }
}

#[test]
fn agents_find_the_primary_and_their_peers() {
    let node = |name: &str, is_online| {
        let attributes = [("broker".to_owned(), format!("<{name}>"))].into();
        ShimNode { name: name.into(), is_online, attributes, ..ShimNode::default() }
    };
    let resource = "db".into();
    let agent = "ocf:heartbeat:redis".into();
    let primary = ShimInstance { resource, agent, node: "n1".into(), role: "Promoted", has_failed: false };
    let instances = vec![ShimInstance { node: "n2".into(), role: "Unpromoted", ..primary.clone() }, primary];
    let status = ShimClusterStatus { is_quorate: true, nodes: vec![node("n1", true), node("n2", false)], instances };
    let stdout_of = |line: &str| render(&parse_line(line), &ShimResponse::Status(status.clone())).stdout;
    for line in ["crm_mon -1 --output-as=xml", "crm_mon -1X", "crm_mon -r --as-xml"] {
        let xml = stdout_of(line);
        roxmltree::Document::parse(&xml).unwrap();
        assert!(xml.contains(r#" role="Promoted" active="true" orphaned="false" failed="false""#), "{xml}");
        assert!(xml.contains(r#"<node name="n2" id="0" online="false""#), "{xml}");
    }
    roxmltree::Document::parse(&stdout_of("cibadmin -Q")).unwrap();
    let query_broker_attributes = |nodes| stdout_of(&format!("cibadmin -Q --xpath //{nodes}//nvpair[@name='broker']"));
    assert_eq!(query_broker_attributes("node_state").matches("<nvpair").count(), 2);
    assert_eq!(query_broker_attributes("node_state[@crmd='online']").matches("<nvpair").count(), 1);
    assert_eq!(
        stdout_of("crm_resource --resource db:0 --locate"),
        "resource db is running on: n1 Master\nresource db is running on: n2\n"
    );
    assert_eq!(stdout_of("attrd_updater -n broker -QA"), "name=\"broker\" host=\"n1\" value=\"<n1>\"\n");
}

#[test]
fn a_meta_attribute_comes_from_the_environment_of_the_agent() {
    let request = parse_line("crm_resource --resource db --meta --get-parameter master-max");
    assert_eq!(request, ShimRequest::GetMetaAttribute { variable: "OCF_RESKEY_CRM_meta_master_max".into() });
    assert_eq!(render(&request, &ShimResponse::Value { node: None, value: None }).exit_code, EXIT_NO_SUCH_OBJECT);
}

#[test]
fn utilization_calls_of_vm_agents_cause_no_warning() {
    // The agents VirtualDomain and Xen search for these words of Pacemaker.
    assert!(
        render(&parse_line("crm_resource -Q -r vm -z -g cpu"), &ShimResponse::Done).stderr.contains("not connected")
    );
    assert_eq!(parse_line("crm_resource --resource=vm --utilization --delete-parameter=cpu"), ShimRequest::NoOp);
}

/// The cluster tools that a script names in a command, each with the options that follow it.
fn tool_calls_in(script: &str) -> Vec<(&str, Vec<&str>)> {
    let (before_metadata, from_metadata) = script.split_once("<resource-agent").unwrap_or((script, ""));
    let lines =
        before_metadata.lines().chain(from_metadata.rsplit_once("</resource-agent>").unwrap_or_default().1.lines());
    let lines = lines.filter(|line| !line.trim_start().starts_with(['#', ':']));
    let mut calls = Vec::new();
    for command in lines.flat_map(|line| line.split(['|', ';', ')', '`'])) {
        let mut is_in_tool_call = false;
        for word in command.split([' ', '\t', '"', '(', ',', '=', '/']) {
            let name = word.trim_end_matches("_no_validation");
            if PACEMAKER_TOOLS.contains(&name) || UNSUPPORTED_TOOLS.contains(&name) {
                calls.push((name, Vec::new()));
                is_in_tool_call = true;
            } else if is_in_tool_call
                && word.starts_with('-')
                && let Some((_, options)) = calls.last_mut()
            {
                options.push(word);
            }
        }
    }
    calls
}

/// `make deps` installs `resource-agents`, and unpacks the agents of DRBD and Pacemaker.
#[test]
fn every_tool_that_an_agent_calls_is_answered_or_the_agent_is_refused() {
    let unpacked_agents_dir = hafen_model::testing::repository_path("target/agent-lab/usr/lib/ocf/resource.d");
    let dirs = [
        ("heartbeat", "/usr/lib/ocf/resource.d/heartbeat".into()),
        ("heartbeat", "/usr/lib/ocf/lib/heartbeat".into()),
        ("linbit", unpacked_agents_dir.join("linbit")),
        ("pacemaker", unpacked_agents_dir.join("pacemaker")),
    ];
    let mut call_count = 0;
    let mut unsupported_calls = Vec::new();
    for (provider, dir) in dirs {
        let files = fs::read_dir(&dir).expect("`make deps` installs the agents");
        for file in files.flatten() {
            let agent = format!("ocf:{provider}:{}", file.file_name().display());
            if hafen_model::agent::known_agents::why_agent_needs_pacemaker(&agent).is_some() {
                continue;
            }
            let script = fs::read_to_string(file.path()).unwrap_or_default();
            for (tool, flags) in tool_calls_in(&script) {
                call_count += 1;
                let accepts_flag =
                    |table, flag: &str| parse_options(table, &[flag.into(), "1".into()]).is_ok() || flag == "--";
                let is_supported =
                    option_table_of(tool).is_some_and(|table| flags.iter().all(|flag| accepts_flag(table, flag)));
                if !is_supported || script.contains(&format!("/usr/sbin/{tool}")) {
                    unsupported_calls.push(format!("{agent}: {tool} {}", flags.join(" ")));
                }
            }
        }
    }
    assert!(call_count > 100, "the scan found only {call_count} calls");
    assert_eq!(unsupported_calls, Vec::<String>::new());
}
