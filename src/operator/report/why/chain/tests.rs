//! Tests how causes are found among events.

use super::*;
use hafen_model::{InstanceId, LogIndex};
use hafen_state::testing::TestCluster;

struct EventLogFixture(Vec<Event>);

impl EventLogFixture {
    fn add(&mut self, kind: EventKind, node: &str, resource: &str, text: &str) -> &mut Event {
        let index = LogIndex(self.0.len() as u64 + 10);
        self.0.push(Event {
            index,
            at_ms: 0,
            kind,
            node: (!node.is_empty()).then(|| node.into()),
            instance: (!resource.is_empty()).then(|| InstanceId::plain(ResourceId::new(resource))),
            reason: None,
            text: text.into(),
            details: None,
            bookkeeping: false,
        });
        self.0.last_mut().unwrap()
    }

    fn chain_texts(&self, position: usize) -> Vec<String> {
        let links = cause_chain(&self.0, position, None);
        links.iter().map(|link| format!("{}{}", if link.likely { "likely " } else { "" }, link.event.text)).collect()
    }
}

/// The loss of n1, mixed with unrelated events.
fn node_loss_log() -> EventLogFixture {
    let mut log = EventLogFixture(Vec::new());
    log.add(EventKind::Target, "", "", "following 3f2a91c0de (ann)");
    log.add(EventKind::Suspected, "n1", "", "n1 is suspect: nothing heard for 1.5s");
    log.add(EventKind::Suspected, "n3", "", "n3 is suspect: nothing heard for 1.5s");
    log.add(EventKind::Assigned, "n2", "db", "db is to be Started on n2: n1 is lost").reason =
        Some(Reason::NodeLost { node: "n1".into() });
    log.add(EventKind::FenceStarted, "n1", "", "fencing n1 with ipmi");
    log.add(EventKind::FenceSucceeded, "n1", "", "n1 is off, after 900 ms");
    log.add(EventKind::Claimed, "n2", "db", "db@n2 granted, epoch 7");
    log.add(EventKind::Claimed, "n2", "web", "web@n2 granted, epoch 8");
    log.add(EventKind::Started, "n2", "db", "db@n2 started in 80 ms");
    log
}

#[test]
fn a_start_goes_back_to_the_node_that_was_not_heard() {
    let log = node_loss_log();
    let expected = [
        "db@n2 started in 80 ms",
        "db@n2 granted, epoch 7",
        "db is to be Started on n2: n1 is lost",
        "n1 is suspect: nothing heard for 1.5s",
    ];
    assert_eq!(log.chain_texts(8), expected);
    assert_eq!(
        log.chain_texts(5),
        ["n1 is off, after 900 ms", "fencing n1 with ipmi", "n1 is suspect: nothing heard for 1.5s"]
    );
    assert_eq!(log.chain_texts(99), [] as [&str; 0]);
}

#[test]
fn a_guessed_cause_is_marked_as_likely() {
    let mut log = node_loss_log();
    log.add(EventKind::Override, "n2", "", "ann: drain for node n2: disks");
    log.add(EventKind::Assigned, "n2", "db", "db is to stop on n2");
    assert_eq!(log.chain_texts(10), ["db is to stop on n2", "likely ann: drain for node n2: disks"]);
    log.add(EventKind::Assigned, "n3", "web", "web is to be Started on n3: bob asked for it").reason =
        Some(Reason::Override { by: "bob".into(), reason: String::new() });
    assert_eq!(log.chain_texts(11).len(), 2, "nothing of bob's is known, so it is only likely");
    assert!(log.chain_texts(11)[1].starts_with("likely "));
}

#[test]
fn a_move_after_failures_is_traced_to_the_failure_on_that_node() {
    let mut log = node_loss_log();
    log.add(EventKind::Failed, "n2", "db", "db failed on n2");
    log.add(EventKind::Failed, "n3", "db", "db failed on n3");
    log.add(EventKind::Assigned, "n1", "db", "db is to be Started on n1").reason =
        Some(Reason::Threshold { node: "n2".into(), failures: 3 });
    assert_eq!(log.chain_texts(11), ["db is to be Started on n1", "db failed on n2"]);
}

#[test]
fn no_chain_is_longer_than_its_limit_and_each_link_is_older() {
    let mut log = EventLogFixture(Vec::new());
    for turn in 0..100 {
        log.add(EventKind::Failed, "n1", "db", &format!("failed {turn}"));
        log.add(EventKind::Stopped, "n1", "db", &format!("stopped {turn}"));
        log.add(EventKind::Assigned, "n1", "db", &format!("again {turn}")).reason =
            Some(Reason::Follows { other: "db".into() });
    }
    for position in 0..log.0.len() {
        let links = cause_chain(&log.0, position, None);
        assert!((1..=MAX_CAUSE_CHAIN_LEN).contains(&links.len()));
        assert!(links.windows(2).all(|pair| pair[0].event.index > pair[1].event.index));
    }
    assert!(log.chain_texts(299).len() > 1);
}

#[test]
fn a_guessed_cause_is_recent_and_may_be_the_failure_of_a_prerequisite() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["db", "web", "mail"]).add_order("db", "web");
    let mut log = EventLogFixture(Vec::new());
    log.add(EventKind::Joined, "n1", "", "n1 joined");
    log.add(EventKind::Failed, "n1", "db", "db failed").at_ms = 60_000;
    log.add(EventKind::Assigned, "n1", "web", "stop web").at_ms = 60_000;
    log.add(EventKind::Assigned, "n1", "mail", "stop mail").at_ms = 60_000;
    assert_eq!(cause_chain(&log.0, 2, Some(&cluster.spec))[1].event.text, "db failed");
    assert_eq!(cause_chain(&log.0, 3, Some(&cluster.spec)).len(), 1);
}

#[test]
fn a_restart_is_not_explained_by_the_first_assignment() {
    let mut log = EventLogFixture(Vec::new());
    log.add(EventKind::Target, "", "", "first commit");
    log.add(EventKind::Assigned, "n1", "db", "assigned");
    log.add(EventKind::Started, "n1", "db", "started");
    log.add(EventKind::Target, "", "", "second commit");
    log.add(EventKind::Claimed, "n1", "db", "claimed");
    log.add(EventKind::Started, "n1", "db", "started again");
    assert_eq!(log.chain_texts(5), ["started again", "claimed", "likely second commit"]);
}
