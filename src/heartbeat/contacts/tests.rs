//! Tests which received heartbeats are accepted, and what this node reports in its own heartbeats.

use super::*;

const INTERVAL: Duration = Duration::from_millis(100);
const STALL_THRESHOLD: Duration = Duration::from_millis(1000);

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn incarnation(boot: &str, counter: u64) -> Incarnation {
    Incarnation { boot: boot.into(), counter }
}

/// Creates the heartbeat table of a node named `me`, 1 s after its boot. The node listens for n2 and n3 over two links.
fn new_table() -> HeartbeatTable {
    let mut table = HeartbeatTable::new("me".into(), incarnation("mine", 1), INTERVAL, STALL_THRESHOLD, ms(1000));
    table.set_peers(&[("me".into(), 2), ("n2".into(), 2), ("n3".into(), 2)].into(), ms(1000));
    table
}

fn heartbeat(from: &str, boot: &str, seq: u64, link: u8) -> Heartbeat {
    Heartbeat {
        from: from.into(),
        incarnation: incarnation(boot, 1),
        seq,
        link,
        log_progress: None,
        heard: Vec::new(),
        renewal: LeaseRenewal::ByLeader,
    }
}

fn last_heard_entry(node: &str, boot: &str, seq: u64, age_ms: u32) -> LastHeardEntry {
    LastHeardEntry { node: node.into(), incarnation: Some(incarnation(boot, 1)), seq, age_ms, acknowledged: None }
}

fn deliver(table: &mut HeartbeatTable, at_ms: u64, heartbeat: &Heartbeat) -> Result<(), HeartbeatRefusal> {
    table.begin_receive_batch(ms(at_ms));
    let result = table.accept(heartbeat, ms(at_ms));
    table.finish_receive_batch(ms(at_ms));
    result
}

#[test]
fn a_peer_is_late_only_just_after_it_has_fallen_silent() {
    let mut table = new_table();
    deliver(&mut table, 1000, &heartbeat("n2", "b", 1, 0)).unwrap();
    for (now_ms, is_late) in [(1124, false), (1126, true), (1499, true), (1500, false)] {
        table.finish_receive_batch(ms(now_ms));
        assert_eq!(table.contacts().is_any_peer_late(), is_late, "{now_ms}");
    }
}

#[test]
fn the_reports_of_peers_show_cut_links_but_not_dead_nodes() {
    let mut table = new_table();
    let report_of_n2 =
        |seq, age_ms| Heartbeat { heard: vec![last_heard_entry("n3", "c", 1, age_ms)], ..heartbeat("n2", "b", seq, 0) };
    deliver(&mut table, 1000, &heartbeat("n3", "c", 1, 0)).unwrap();
    deliver(&mut table, 1500, &report_of_n2(1, 50)).unwrap();
    assert_eq!(table.contacts().nodes_heard_by_peers(), ["n3".into()].into(), "only this node misses n3");

    deliver(&mut table, 2400, &report_of_n2(2, 950)).unwrap();
    assert!(table.contacts().nodes_heard_by_peers().is_empty());
    assert!(table.contacts().cuts_between_peers(ms(900)).is_empty(), "n3 may be dead");

    let report_of_n3 = Heartbeat { heard: vec![last_heard_entry("n2", "b", 1, 950)], ..heartbeat("n3", "c", 2, 0) };
    deliver(&mut table, 2450, &report_of_n3).unwrap();
    assert_eq!(table.contacts().cuts_between_peers(ms(900)), [("n2".into(), "n3".into())].into());
}

#[test]
fn a_heartbeat_counts_once_on_each_link_and_never_after_a_later_one() {
    let mut table = new_table();
    assert_eq!(deliver(&mut table, 1010, &heartbeat("n2", "b", 5, 0)), Ok(()));
    assert_eq!(deliver(&mut table, 1020, &heartbeat("n2", "b", 5, 1)), Ok(()));
    for seq in [1, 4, 5] {
        assert_eq!(deliver(&mut table, 1030, &heartbeat("n2", "b", seq, 0)), Err(HeartbeatRefusal::Replayed));
        assert_eq!(deliver(&mut table, 1030, &heartbeat("n2", "b", seq, 7)), Err(HeartbeatRefusal::Replayed));
    }
    let boot = table.contacts().peers["n2"].current_boot().unwrap().clone();
    assert_eq!((boot.seq, boot.last_heard), (5, ms(1020)));
}

/// A peer that receives no heartbeats at all also reports this node as silent. With three voters, that report is one of
/// the two that are needed to notice the peer's fault.
#[test]
fn a_report_about_this_node_is_kept_like_reports_about_others() {
    let mut table = new_table();
    let make_heartbeat = |seq, age_ms| Heartbeat {
        heard: vec![
            last_heard_entry("me", "mine", 1, age_ms),
            last_heard_entry("n3", "c", 1, age_ms),
            last_heard_entry("n2", "b", 1, 0),
        ],
        ..heartbeat("n2", "b", seq, 0)
    };
    assert_eq!(deliver(&mut table, 1900, &make_heartbeat(1, 800)), Ok(()));
    let reports = &table.contacts().peers["n2"].reports;
    let heard_at = |node: &str| reports.get(&NodeId::from(node)).map(|report| report.heard_at);
    assert_eq!(heard_at("me"), Some(ms(1100)));
    assert_eq!(heard_at("n3"), Some(ms(1100)));
    assert_eq!(heard_at("n2"), None, "of itself it says nothing");
    // The report about this node also stays when the members change.
    table.set_peers(&[("me".into(), 2), ("n2".into(), 2)].into(), ms(2000));
    let reports = &table.contacts().peers["n2"].reports;
    assert_eq!(reports.keys().map(|node| node.as_str()).collect::<Vec<_>>(), ["me"]);
}

#[test]
fn a_heartbeat_that_is_read_later_may_have_arrived_earlier() {
    let mut table = new_table();
    table.begin_receive_batch(ms(1300));
    // Both links are read at 1300 ms, one after the other. `at_ms` is the time at which the kernel received each
    // heartbeat.
    for (at_ms, seq, link) in [(1210, 5, 0), (1290, 6, 0), (1205, 5, 1), (1285, 6, 1)] {
        assert_eq!(table.accept(&heartbeat("n2", "b", seq, link), ms(at_ms)), Ok(()));
    }
    table.finish_receive_batch(ms(1300));
    let contact = &table.contacts().peers["n2"];
    assert_eq!(contact.current_boot().unwrap().last_heard, ms(1290));
    assert_eq!(
        contact.links.iter().map(|link| link.last_heard).collect::<Vec<_>>(),
        [1290, 1285].map(|at_ms| Some(ms(at_ms)))
    );
}

#[test]
fn heartbeats_of_an_older_incarnation_are_refused() {
    let mut table = new_table();
    let newer_heartbeat = Heartbeat { incarnation: incarnation("b", 2), ..heartbeat("n2", "b", 1, 0) };
    assert_eq!(deliver(&mut table, 1010, &newer_heartbeat), Ok(()));
    assert_eq!(deliver(&mut table, 1020, &heartbeat("n2", "b", 99, 0)), Err(HeartbeatRefusal::Replayed));
    assert_eq!(table.contacts().peers["n2"].boots.len(), 1);
}

#[test]
fn heartbeats_from_unknown_nodes_or_with_the_own_name_are_refused() {
    let mut table = new_table();
    assert_eq!(deliver(&mut table, 1010, &heartbeat("n9", "b", 1, 0)), Err(HeartbeatRefusal::UnknownSender));
    assert_eq!(deliver(&mut table, 1010, &heartbeat("me", "b", 1, 0)), Err(HeartbeatRefusal::SenderHasOwnName));
}

#[test]
fn silence_is_measured_per_boot() {
    let mut table = new_table();
    let silence_of =
        |table: &HeartbeatTable, boot: &str| table.contacts().silent_for(&"n2".into(), &boot.into()).unwrap();
    deliver(&mut table, 1100, &heartbeat("n2", "old", 1, 0)).unwrap();
    deliver(&mut table, 1900, &heartbeat("n2", "new", 1, 0)).unwrap();
    assert_eq!(
        (silence_of(&table, "old"), silence_of(&table, "new"), silence_of(&table, "never")),
        (ms(800), ms(0), ms(900))
    );
    assert!(table.contacts().silent_for(&"n9".into(), &"b".into()).is_none());
}

#[test]
fn a_stalled_node_does_not_report_others_as_silent() {
    let mut table = new_table();
    deliver(&mut table, 1100, &heartbeat("n2", "b", 1, 0)).unwrap();
    let change_count = table.change_count();
    table.begin_receive_batch(ms(6000));
    table.finish_receive_batch(ms(6000));
    let contacts = table.contacts();
    assert_eq!(contacts.silent_for(&"n2".into(), &"b".into()), Some(ms(0)));
    assert_eq!((contacts.listening_since, table.change_count()), (ms(6000), change_count + 1));
    assert!(contacts.peers["n2"].links.iter().all(|link| link.state == LinkState::Up));
    assert!(table.last_heard_entries().iter().all(|entry| entry.age_ms == 0), "nor does it tell the others so");
}

#[test]
fn only_an_echo_of_a_number_that_was_sent_proves_a_boot_alive() {
    let mut table = new_table();
    let nonce = table.next_seq(ms(1000));
    let has_echoed = |table: &HeartbeatTable, seq| table.contacts().has_echoed(&"n2".into(), &"b".into(), seq);
    let mut seq = 0;
    let mut send_report = |table: &mut HeartbeatTable, entry: LastHeardEntry| {
        seq += 1;
        deliver(table, 1000 + seq, &Heartbeat { heard: vec![entry], ..heartbeat("n2", "b", seq, 0) }).unwrap();
    };
    send_report(&mut table, last_heard_entry("me", "mine", nonce + 1, 0));
    assert!(!has_echoed(&table, nonce), "it was not sent yet");
    send_report(&mut table, last_heard_entry("me", "another", nonce, 0));
    assert!(!has_echoed(&table, nonce), "it was sent by another daemon");
    send_report(&mut table, last_heard_entry("me", "mine", nonce, 0));
    assert!(has_echoed(&table, nonce) && !has_echoed(&table, nonce + 1));
}

#[test]
fn a_boot_stays_the_current_one_when_its_daemon_restarts() {
    let mut table = new_table();
    for (at_ms, boot) in [(1100, "old"), (1200, "new")] {
        let echo = last_heard_entry("me", "mine", table.next_seq(ms(at_ms)), 0);
        deliver(&mut table, at_ms, &Heartbeat { heard: vec![echo], ..heartbeat("n2", boot, 1, 0) }).unwrap();
    }
    let restarted_daemon = incarnation("new", 2);
    let first_heartbeat = Heartbeat { incarnation: restarted_daemon.clone(), ..heartbeat("n2", "new", 1, 0) };
    deliver(&mut table, 1300, &first_heartbeat).unwrap();
    assert_eq!(table.contacts().newest_heartbeats()["n2"], (restarted_daemon, 1));
    assert!(table.contacts().has_echoed(&"n2".into(), &"new".into(), 2));
    assert!(!table.contacts().has_echoed(&"n2".into(), &"new".into(), 3));
}

#[test]
fn a_lease_runs_from_when_the_acknowledged_heartbeat_was_sent() {
    let mut table = new_table();
    let first_seq = table.next_seq(ms(1000));
    let second_seq = table.next_seq(ms(1100));
    let mut peer_seq = 0;
    let mut send_report = |table: &mut HeartbeatTable, at_ms: u64, acknowledged, entry: LastHeardEntry| {
        peer_seq += 1;
        let entry = LastHeardEntry { acknowledged, ..entry };
        deliver(table, at_ms, &Heartbeat { heard: vec![entry], ..heartbeat("n2", "b", peer_seq, 0) }).unwrap();
        table.contacts().watchdog_lease_start
    };
    assert_eq!(
        send_report(&mut table, 1200, None, last_heard_entry("me", "mine", second_seq, 0)),
        None,
        "an echo is no acknowledgement"
    );
    assert_eq!(
        send_report(&mut table, 1300, Some(second_seq), last_heard_entry("me", "another", second_seq, 0)),
        None,
        "of another daemon"
    );
    assert_eq!(
        send_report(&mut table, 1400, Some(second_seq + 1), last_heard_entry("me", "mine", second_seq, 0)),
        None,
        "never sent"
    );
    // The acknowledgement arrives two seconds later, but the lease still starts at 1.1 s.
    assert_eq!(
        send_report(&mut table, 3400, Some(second_seq), last_heard_entry("me", "mine", second_seq, 0)),
        Some(ms(1100))
    );
    assert_eq!(
        send_report(&mut table, 3500, Some(first_seq), last_heard_entry("me", "mine", second_seq, 0)),
        Some(ms(1100)),
        "never back"
    );
}

hafen_model::found_by!(
    planted_lease_from_receipt,
    LeaseFromReceipt,
    a_lease_runs_from_when_the_acknowledged_heartbeat_was_sent
);

#[test]
fn only_the_incarnation_that_was_heard_is_acknowledged() {
    let mut table = new_table();
    deliver(&mut table, 1100, &heartbeat("n2", "b", 7, 0)).unwrap();
    let acknowledged_seq = |table: &HeartbeatTable| {
        table.last_heard_entries().into_iter().find(|entry| entry.node == "n2".into()).unwrap().acknowledged
    };
    assert_eq!(acknowledged_seq(&table), None);
    table.acknowledge([("n2".into(), (incarnation("b", 1), 6))].into());
    assert_eq!(acknowledged_seq(&table), Some(6));
    deliver(&mut table, 1200, &heartbeat("n2", "c", 1, 0)).unwrap();
    table.finish_receive_batch(ms(1200));
    assert_eq!(acknowledged_seq(&table), None, "another boot is current now");
}

#[test]
fn a_replayed_old_boot_does_not_displace_the_proven_boot() {
    let mut table = new_table();
    let seq = table.next_seq(ms(1000));
    deliver(
        &mut table,
        1100,
        &Heartbeat { heard: vec![last_heard_entry("me", "mine", seq, 0)], ..heartbeat("n2", "real", 1, 0) },
    )
    .unwrap();
    for number in 0..20 {
        deliver(&mut table, 1101 + number, &heartbeat("n2", &format!("recorded-{number}"), 1, 0)).unwrap();
    }
    let contact = &table.contacts().peers["n2"];
    assert_eq!(contact.current_boot().unwrap().incarnation.boot.as_str(), "real");
    assert!(contact.boots.len() <= MAX_BOOTS_PER_PEER);
}

#[test]
fn a_link_is_down_after_three_missed_heartbeats_and_up_with_the_next_heartbeat() {
    let mut table = new_table();
    let link_states =
        |table: &HeartbeatTable| table.contacts().peers["n2"].links.iter().map(|link| link.state).collect::<Vec<_>>();
    for at_ms in (1000..2000).step_by(100) {
        deliver(&mut table, at_ms, &heartbeat("n2", "b", at_ms, 0)).unwrap();
        let second_link_state = if at_ms <= 1300 { LinkState::Up } else { LinkState::Down };
        assert_eq!(link_states(&table), [LinkState::Up, second_link_state], "at {at_ms}");
    }
    let change_count = table.change_count();
    deliver(&mut table, 2000, &heartbeat("n2", "b", 2000, 1)).unwrap();
    assert_eq!((link_states(&table), table.change_count()), (vec![LinkState::Up; 2], change_count + 1));
}

#[test]
fn silent_peers_are_reported_first_and_the_others_in_rotation() {
    let mut table = HeartbeatTable::new("me".into(), incarnation("mine", 1), INTERVAL, STALL_THRESHOLD, ms(1000));
    let names: Vec<String> = (0..5).map(|number| format!("n{number}")).collect();
    table.set_peers(&names.iter().map(|name| (NodeId::new(name.as_str()), 1)).collect(), ms(1000));
    for at_ms in [1100, 1200, 1300, 1400] {
        for name in names.iter().filter(|name| *name != "n3") {
            deliver(&mut table, at_ms, &heartbeat(name, "b", at_ms, 0)).unwrap();
        }
    }
    let reported_order = |table: &HeartbeatTable| {
        table.last_heard_entries().iter().map(|entry| entry.node.to_string()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(reported_order(&table), "n3 n0 n1 n2 n4");
    table.advance_peer_list_rotation(3);
    assert_eq!(reported_order(&table), "n3 n4 n0 n1 n2");
    table.advance_peer_list_rotation(5);
    assert_eq!(reported_order(&table), "n3 n0 n1 n2 n4");
}

#[test]
fn log_progress_comes_from_the_newest_heartbeat() {
    let mut table = new_table();
    let progress = |applied_index| Some(ReportedLogProgress { applied_index, ..ReportedLogProgress::default() });
    let make_heartbeat = |seq, link, applied_index| Heartbeat {
        log_progress: progress(applied_index),
        ..heartbeat("n2", "b", seq, link)
    };
    for (at_ms, heartbeat) in
        [(1010, make_heartbeat(5, 0, 70)), (1020, make_heartbeat(6, 0, 71)), (1030, make_heartbeat(5, 1, 70))]
    {
        assert_eq!(deliver(&mut table, at_ms, &heartbeat), Ok(()));
    }
    let reported_progress = |table: &HeartbeatTable| table.contacts().peers["n2"].current_boot().unwrap().log_progress;
    assert_eq!(
        reported_progress(&table),
        progress(71).map(|progress| (progress, ms(1020))),
        "a beat that was overtaken is old"
    );
    deliver(&mut table, 1040, &heartbeat("n2", "b", 7, 0)).unwrap();
    assert_eq!(reported_progress(&table), None, "it runs the last release again, or has just begun");
}

#[test]
fn a_node_reports_how_long_it_has_had_no_leader() {
    let mut table = new_table();
    assert_eq!(table.log_progress_at(ms(2000), 7), None);
    table.set_log_progress(Some(LocalLogProgress {
        applied_index: 9,
        leaderless_since: Some(ms(1500)),
        ..LocalLogProgress::default()
    }));
    assert_eq!(
        table.log_progress_at(ms(2000), 7),
        Some(ReportedLogProgress {
            applied_index: 9,
            leaderless_ms: 500,
            wall_ms: 7,
            ..ReportedLogProgress::default()
        })
    );
}

fn progress(applied_index: u64) -> Option<ReportedLogProgress> {
    Some(ReportedLogProgress { applied_index, ..ReportedLogProgress::default() })
}

#[test]
fn a_listed_boot_is_granted_if_it_knows_the_voters() {
    let mut table = new_table();
    table.acknowledge([("n3".into(), (incarnation("c", 1), 1))].into());
    table.set_grants(LeaseGrants { boots: [("n2".into(), "b".into())].into(), min_applied_index: LogIndex(7) });
    deliver(&mut table, 1000, &Heartbeat { log_progress: progress(9), ..heartbeat("n3", "c", 1, 0) }).unwrap();
    let grants_after = |table: &mut HeartbeatTable, boot, seq, applied_index| {
        let heartbeat = Heartbeat { log_progress: progress(applied_index), ..heartbeat("n2", boot, seq, 0) };
        deliver(table, 1000 + seq, &heartbeat).unwrap();
        let next = table.next_heartbeat(ms(1000 + seq), 0);
        (next.renewal, Vec::from_iter(next.heard.iter().filter_map(|entry| entry.acknowledged)))
    };
    assert_eq!(grants_after(&mut table, "b", 1, 7), (LeaseRenewal::ByLeader, vec![]), "version 2 has no grants");
    table.set_log_progress(Some(LocalLogProgress::default()));
    assert_eq!(grants_after(&mut table, "b", 2, 6), (LeaseRenewal::ByVoters, vec![]));
    assert_eq!(grants_after(&mut table, "b", 3, 7), (LeaseRenewal::ByVoters, vec![3]));
    assert_eq!(grants_after(&mut table, "other", 4, 7), (LeaseRenewal::ByVoters, vec![]));
}

#[test]
fn one_grant_renews_no_lease_and_a_report_has_the_progress_of_its_datagram() {
    let mut table = new_table();
    let seq = table.next_seq(ms(1000));
    let heard = vec![
        LastHeardEntry { acknowledged: Some(seq), ..last_heard_entry("me", "mine", seq, 0) },
        last_heard_entry("n3", "c", 1, 200),
    ];
    let grant =
        Heartbeat { heard, log_progress: progress(4), renewal: LeaseRenewal::ByVoters, ..heartbeat("n2", "b", 1, 0) };
    deliver(&mut table, 1300, &grant).unwrap();
    deliver(&mut table, 1400, &Heartbeat { log_progress: progress(5), ..heartbeat("n2", "b", 2, 0) }).unwrap();
    assert_eq!(table.contacts().watchdog_lease_start, None);
    let snapshot = table.lease_snapshot();
    assert_eq!(snapshot.granted_at, [("n2".into(), ms(1000))].into());
    let is_about_n3 = |report: &&LeaseReport| report.reporter.as_str() == "n2" && report.node.as_str() == "n3";
    let report = snapshot.reports.iter().find(is_about_n3).unwrap();
    assert_eq!(report.applied_index, LogIndex(4));
    assert_eq!([report.granted_until(&"c".into()), report.granted_until(&"earlier".into())], [ms(1100), ms(1300)]);
}
