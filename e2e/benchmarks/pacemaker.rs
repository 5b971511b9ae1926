//! The quickstart under Pacemaker and Corosync, with their default settings, in the
//! same lab and with the same agents.

use std::path::Path;
use std::time::Duration;

use crate::measure::{RUNS, outage, row};
use hafen_harness::cluster::Cluster;
use hafen_harness::lab::{Lab, services};

/// A new cluster waits 20 s before it elects its controller.
const PATIENCE: Duration = Duration::from_secs(180);

#[test]
fn bench_pacemaker() {
    if !["pacemakerd", "corosync", "cibadmin"].iter().all(|program| Path::new("/usr/sbin").join(program).exists()) {
        return println!("Pacemaker is not measured: `apt-get install pacemaker pacemaker-cli-utils` installs it");
    }
    let lab = Lab::new(3);
    services::prepare_web(&lab);
    lab.set_stack("/opt/lab/pacemaker.sh run");
    lab.nodes().iter().for_each(|node| node.start_daemon());
    let cluster = Cluster { lab };
    let lab = &cluster.lab;
    let rests = |asked: &str| lab.node(asked).sh("/opt/lab/pacemaker.sh rests").success();
    lab.wait_until(PATIENCE, "all nodes are online", || rests("n1"));
    lab.node("n1").sh(&format!("/opt/lab/pacemaker.sh configure {}", services::WEB_CONF)).ok();
    let (mut gaps, mut asked) = (Vec::new(), "n1".to_owned());
    for _ in 0..RUNS {
        lab.wait_until(PATIENCE, "the cluster rests", || rests(&asked) && cluster.served_by().is_some());
        let victim = cluster.served_by().expect("served");
        asked = cluster.other_than(&victim);
        let elsewhere = || cluster.served_by().is_some_and(|now| now != victim);
        gaps.push(outage(&cluster, || lab.node(&victim).off(), elsewhere));
    }
    row("Pacemaker: power cut of the active node", gaps);
}
