//! A stateless service without fencing, on two nodes and a witness, beside keepalived on two nodes.

use super::rows::Fault;
use super::stacks::Stack;
use super::{CLUSTER_AGE, STABLE_PERIOD, measure_cell, round_count};
use hafen_harness::cluster::VIP;
use std::sync::RwLock;
use std::time::Duration;

const COLUMNS: [(Stack, usize); 2] = [(Stack::HafenWithoutFencing, 3), (Stack::Keepalived, 2)];

#[test]
fn bench_stateless() {
    println!("\n| in s | hafen | keepalived |\n|---|---|---|");
    for round in 0..round_count() {
        // keepalived's outage depends on the time since its last advertisement, so the rounds cover that second.
        let age = CLUSTER_AGE + Duration::from_secs_f64(round as f64 / round_count() as f64);
        let starting = &RwLock::new(());
        let [hafen, keepalived] = at_once(|stack, count| measure_cell(stack, count, Fault::PowerCut, age, starting));
        println!("| outage after a power cut | {hafen} | {keepalived} |");
    }
    let [hafen, keepalived] = at_once(time_with_address_twice).map(|time| time.as_secs_f64());
    println!(
        "| address on both nodes, in {STABLE_PERIOD:?} without the link between them | {hafen:.1} | {keepalived:.1} |"
    );
}

fn at_once<T: Send>(measure: impl Fn(Stack, usize) -> T + Sync) -> [T; 2] {
    let measure = &measure;
    std::thread::scope(|scope| {
        let threads = COLUMNS.map(|(stack, node_count)| scope.spawn(move || measure(stack, node_count)));
        threads.map(|thread| thread.join().expect("the lab works"))
    })
}

fn time_with_address_twice(stack: Stack, node_count: usize) -> Duration {
    let cluster = stack.start(node_count, false);
    let observer = cluster.lab.watch_vip(VIP);
    cluster.lab.cut("n1", "n2");
    std::thread::sleep(STABLE_PERIOD);
    assert!(cluster.serving_node().is_some(), "no node serves");
    observer.finish().overlap
}
