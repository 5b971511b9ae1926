//! Tests the leases that the voters grant, on the holder, on a voter and on the leader.

use super::*;
use hafen_heartbeat::contacts::{LeaseGrants, LeaseReport, LeaseSnapshot};
use hafen_state::voters::AppliedVoters;

const ALL: [&str; 3] = ["n1", "n2", "n3"];

fn voters(sets: &[&[&str]], changed_at: LogIndex) -> NodeEvent {
    let sets = sets.iter().map(|names| names.iter().copied().map(NodeId::new).collect()).collect();
    NodeEvent::Voters(AppliedVoters { sets, changed_at })
}

fn start_with_voters(cluster: &WatchdogCluster, name: &str) -> NodeDriver {
    let mut driver = cluster.start_node(name);
    driver.step(0, voters(&[&ALL], LogIndex(1)));
    driver
}

/// A daemon that has not joined yet.
fn restart(cluster: &WatchdogCluster, name: &str, inherited: Option<LeaseGrants>) -> NodeDriver {
    let mut driver = cluster.start_node(name);
    let next_incarnation = Incarnation { counter: 2, ..incarnation(name) };
    driver.node = Node::new(node_config(name, next_incarnation), clock_at(0));
    if let Some(grants) = inherited {
        driver.node.inherit_grants(grants);
    }
    driver.commit(0, cluster);
    driver.step(0, voters(&[&ALL], LogIndex(1)));
    driver
}

impl NodeDriver {
    fn commit(&mut self, at_ms: u64, cluster: &WatchdogCluster) {
        self.step(at_ms, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    }

    fn grants(&self) -> LeaseGrants {
        let mut grants = self.effects.iter().filter_map(|effect| match effect {
            Effect::GrantLeases(grants) => Some(grants.clone()),
            _ => None,
        });
        grants.next_back().unwrap_or_default()
    }

    fn granted_nodes(&self) -> Vec<String> {
        self.grants().boots.keys().map(ToString::to_string).collect()
    }

    /// Each grant is a peer, and when the heartbeat that it has granted was sent.
    fn receive_grants(&mut self, at_ms: u64, grants: &[(&str, u64)]) {
        let granted_at = grants.iter().map(|(name, sent_ms)| (NodeId::new(*name), clock_at(*sent_ms))).collect();
        let snapshot = LeaseSnapshot { last_sent_at: Some(clock_at(at_ms)), granted_at, reports: Vec::new() };
        self.step(at_ms, NodeEvent::Leases(snapshot));
    }

    /// The lease is `SHORT`, so the node may pet its watchdog for 3.5 s.
    fn lease_start_ms(&mut self) -> u64 {
        self.petted_until_ms().unwrap() - 3_500
    }

    fn receive_report_about_n2(&mut self, at_ms: u64, reporter: &str, applied_index: LogIndex, heard_ms: u64) {
        let report = LeaseReport {
            reporter: reporter.into(),
            applied_index,
            node: "n2".into(),
            boot: Some(incarnation("n2").boot),
            heard_at: clock_at(heard_ms),
            reported_at: clock_at(at_ms),
        };
        self.step(at_ms, NodeEvent::Leases(LeaseSnapshot { reports: vec![report], ..LeaseSnapshot::default() }));
    }

    fn has_n2_expired(&mut self, at_ms: u64) -> bool {
        self.answer_proposals();
        self.hear_peers(at_ms, &["n3"]);
        self.answer_proposals();
        self.hear_peers(at_ms, &["n3"]);
        !self.watchdog_waits_ms().is_empty()
    }
}

#[test]
fn a_quorum_of_grants_renews_a_lease_without_a_leader() {
    let mut driver = start_with_voters(&WatchdogCluster::new(), "n2").with_armed_watchdog();
    driver.step(0, NodeEvent::Leadership(Leadership { voters: driver.voters.clone(), ..Leadership::default() }));
    driver.receive_grants(500, &[]);
    assert_eq!(driver.lease_start_ms(), 0, "its own grant is not enough");
    driver.receive_grants(1_000, &[("n3", 800)]);
    assert_eq!(driver.lease_start_ms(), 800);
    driver.receive_grants(1_500, &[("n1", 1_200), ("n3", 800)]);
    assert_eq!(driver.lease_start_ms(), 1_200);
}

#[test]
fn a_lease_needs_both_sets_of_a_change_and_the_voters_at_the_end_of_the_log() {
    let cluster = WatchdogCluster::new();
    let mut driver = start_with_voters(&cluster, "n2").with_armed_watchdog();
    driver.step(0, voters(&[&ALL, &["n1", "n2"]], cluster.state.index));
    driver.receive_grants(500, &[("n1", 200), ("n3", 400)]);
    assert_eq!(driver.lease_start_ms(), 200);

    driver.voters = vec!["n1".into(), "n2".into()];
    driver.set_leader("n2", 2);
    driver.step(500, voters(&[&["n2"]], cluster.state.index));
    driver.receive_grants(1_000, &[("n1", 600)]);
    assert_eq!(driver.lease_start_ms(), 600, "n1 may have stored its vote");

    driver.step(1_000, voters(&[&["n1", "n2"]], LogIndex(cluster.state.index.0 + 1)));
    driver.receive_grants(1_400, &[("n1", 1_300)]);
    assert_eq!(driver.lease_start_ms(), 600, "the state is older than the voters");
}

#[test]
fn a_suspect_node_gets_no_grant_and_counts_none() {
    let mut cluster = WatchdogCluster::new();
    let mut holder = start_with_voters(&cluster, "n2").with_armed_watchdog();
    let mut voter = start_with_voters(&cluster, "n3");
    assert_eq!(voter.granted_nodes(), ALL);
    cluster.suspect("n2");
    voter.commit(100, &cluster);
    assert_eq!(voter.granted_nodes(), ["n1", "n3"]);
    holder.commit(100, &cluster);
    holder.receive_grants(1_000, &[("n1", 900), ("n3", 900)]);
    assert_eq!(holder.lease_start_ms(), 0);
}

#[test]
fn a_restarted_daemon_grants_only_what_its_predecessor_did_until_it_has_joined() {
    let mut cluster = WatchdogCluster::new();
    let before_suspicion = WatchdogCluster { state: cluster.state.clone() };
    cluster.suspect("n2");
    let last_grants = start_with_voters(&cluster, "n3").grants();
    assert_eq!(restart(&before_suspicion, "n3", Some(last_grants)).granted_nodes(), ["n1", "n3"]);

    let mut driver = restart(&before_suspicion, "n3", None);
    assert_eq!(driver.granted_nodes(), [] as [&str; 0]);
    let incarnation = Incarnation { counter: 2, ..incarnation("n3") };
    cluster.apply(Command::Join { node: "n3".into(), incarnation, join_info: join_info() });
    driver.commit(100, &cluster);
    assert_eq!(driver.granted_nodes(), ["n1", "n3"]);
}

#[test]
fn a_lease_expires_only_after_a_quorum_has_applied_the_suspicion() {
    let mut cluster = WatchdogCluster::new();
    let mut leader = start_with_voters(&cluster, "n1");
    let earlier_index = cluster.state.index;
    cluster.suspect("n2");
    leader.commit(5_000, &cluster);
    leader.receive_report_about_n2(5_000, "n1", cluster.state.index, 1_000);
    leader.receive_report_about_n2(5_000, "n3", earlier_index, 1_000);
    assert!(!leader.has_n2_expired(20_000), "n3 may still grant");

    leader.receive_report_about_n2(20_000, "n3", cluster.state.index, 19_000);
    leader.receive_report_about_n2(25_000, "n3", cluster.state.index, 25_000);
    assert!(!leader.has_n2_expired(30_999));
    assert!(leader.has_n2_expired(31_000), "n3 hears n2 again, but grants nothing");
}

#[test]
fn a_change_of_the_voters_lets_the_wait_for_a_lease_begin_again() {
    let mut cluster = WatchdogCluster::new();
    let mut leader = start_with_voters(&cluster, "n1");
    cluster.suspect("n2");
    leader.commit(5_000, &cluster);
    for reporter in ["n1", "n3"] {
        leader.receive_report_about_n2(5_000, reporter, cluster.state.index, 1_000);
    }
    leader.step(6_000, voters(&[&["n1", "n3"]], cluster.state.index));
    assert!(!leader.has_n2_expired(17_999));
    assert!(leader.has_n2_expired(18_000));
}

#[test]
fn the_leader_acknowledges_nothing_once_the_voters_grant() {
    let mut leader = start_with_voters(&WatchdogCluster::new(), "n1");
    assert_eq!(leader.confirm_leadership(1_000, &["n2", "n3"]), [] as [&str; 0]);
}
