//! Which programs get the proxy of the daemon. Nothing connects to it.

use super::manifests_with;
use hafen_harness::checks::wait_for_command;
use hafen_harness::cluster::Cluster;
use hafen_harness::lab::Lab;
use hafen_harness::manifests::{document, edit};
use hafen_harness::units::write_file;

const PROXY: &str = "http://127.0.0.1:3128";
const DUMMY: &str = "/usr/lib/ocf/resource.d/heartbeat/Dummy";

#[test]
fn only_programs_that_talk_to_the_internet_get_the_proxy() {
    let programs = [
        ("/usr/sbin/fence_cloud", "true", PROXY),
        ("/usr/sbin/fence_bmc", "true", ""),
        ("/usr/lib/ocf/resource.d/lab/aws-address", DUMMY, PROXY),
        ("/usr/lib/ocf/resource.d/lab/server", DUMMY, ""),
        ("/usr/sbin/pager", "cat", PROXY),
    ];
    let lab = Lab::new(3);
    lab.set_daemon_command(&format!("env https_proxy={PROXY} hafen agent"));
    for node in lab.nodes() {
        for (path, program, _) in programs {
            write_file(node, path, &format!("#!/bin/sh\necho \"$https_proxy\" >>{path}.seen\nexec {program} \"$@\""));
            node.sh(&format!("chmod +x {path}")).ok();
        }
    }
    let cluster = Cluster::in_lab(lab);
    let mut manifests = manifests_with("notify: [{ command: [/usr/sbin/pager] }]");
    edit(&mut manifests, "nodes.yaml", "[[pdu]]", "[[pdu], [cloud], [bmc]]");
    let documents = [
        document("FencingDevice", "cloud", "agent: fence_cloud"),
        document("FencingDevice", "bmc", "agent: fence_bmc, params: { ip: 127.0.0.1 }"),
        document("Resource", "address", "agent: 'ocf:lab:aws-address'"),
        document("Resource", "server", "agent: 'ocf:lab:server'"),
    ];
    manifests.insert("more.yaml".into(), documents.concat());
    cluster.push_and_settle(&manifests);
    cluster.hafen("n2", "notify test").ok();
    cluster.hafen("n2", "fence check").ok();
    for (path, _, proxy) in programs {
        wait_for_command(
            &cluster,
            "n2",
            &format!("test -e {path}.seen && test \"$(sort {path}.seen | tail -1)\" = '{proxy}'"),
        );
    }
}
