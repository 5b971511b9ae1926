//! How much longer `hafen plan` takes from a workstation than a mere login with ssh.

use crate::measure::{RUNS, print_row};
use hafen_harness::cluster::{Cluster, DAEMON_COMMAND};
use hafen_harness::lab::Lab;
use hafen_harness::manifests::{base_manifests, document};
use hafen_harness::workstation::{Workstation, prepare_nodes};
use std::time::Instant;

const SERVICE_COUNT: usize = 100;

#[test]
fn bench_plan_from_a_workstation() {
    let lab = Lab::new(3);
    lab.set_daemon_command(DAEMON_COMMAND);
    prepare_nodes(&lab);
    let cluster = Cluster::in_lab(lab);
    let mut manifests = base_manifests();
    for number in 0..SERVICE_COUNT {
        let name = format!("s{number}");
        let spec = format!("agent: 'ocf:heartbeat:Dummy', files: {{ /etc/{name}.conf: {{ text: workers=2 }} }}");
        manifests.insert(format!("{name}.yaml"), document("Resource", &name, &spec));
    }
    cluster.push_and_settle(&manifests);
    let you = Workstation::new(&cluster.lab);
    you.sh("git clone n1:/var/lib/hafen/repo.git . && hafen wait").ok();

    for (label, files) in [("one", "s0.yaml"), ("all", "s*.yaml")] {
        you.sh(&format!("sed -i s/workers=2/workers=8/ {files}")).ok();
        let (mut logins, mut plans) = (Vec::new(), Vec::new());
        for _ in 0..RUNS {
            for (command, durations) in [("ssh -F ../ssh_config n1 true", &mut logins), ("hafen plan", &mut plans)] {
                let started_at = Instant::now();
                you.sh(command).ok();
                durations.push(started_at.elapsed());
            }
        }
        print_row("ssh n1 true", logins);
        print_row(&format!("hafen plan, {label} of {SERVICE_COUNT} services changed"), plans);
    }
}
