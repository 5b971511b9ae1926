//! The simulated network: which messages arrive, with which delay, and which nodes hear each other.
//!
//! Heartbeats are processed as in the daemon: they wait in an inbox with their arrival time until the daemon reads
//! them, and the real [`HeartbeatTable`] evaluates them. A simplified table would hide the errors of the real one.

use super::{HEARTBEAT_INTERVAL_MS, Sim, SimEvent};
use hafen_heartbeat::contacts::HeartbeatTable;
use hafen_heartbeat::datagram::Heartbeat;
use hafen_model::{BootId, NodeId};
use hafen_reconcile::{ContactSnapshot, NodeEvent, ProgressSnapshot, RetirementReason};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// What one host has received from a peer. Only the checkers use this.
#[derive(Debug, Clone)]
pub struct PeerHeartbeatRecord {
    boot: BootId,
    last_heard_at_ms: u64,
    /// The time since which the peer's heartbeats have arrived without a gap.
    uninterrupted_since_ms: u64,
}

/// The maximum time between two heartbeats, in ms, that still counts as uninterrupted contact.
const MAX_HEARTBEAT_GAP_MS: u64 = 1_000;
/// The delay between sending the heartbeats and reading them, in ms. By then, all heartbeats on links of normal speed
/// have arrived.
const HEARTBEAT_READ_DELAY_MS: u64 = 15;
/// The maximum number of heartbeats that wait for a daemon or are on their way to it. Further ones are lost, as with a
/// full buffer.
const MAX_HEARTBEAT_INBOX_LEN: usize = 128;
/// On a lossy link, this percentage of the heartbeats arrives twice, the second time up to
/// [`MAX_DUPLICATE_DELAY_MS`] later.
const DUPLICATE_HEARTBEAT_PERCENT: u64 = 20;
const MAX_DUPLICATE_DELAY_MS: u64 = 4_000;

impl Sim {
    pub fn has_heard_current_boot(&self, receiver: usize, sender: usize) -> bool {
        let record = self.hosts[receiver].heartbeats_by_peer.get(&sender);
        receiver == sender || record.is_some_and(|record| record.boot == self.boot_id(sender))
    }

    /// Whether requests from one host reach another. Ignores random losses.
    pub fn can_reach(&self, from: usize, to: usize) -> bool {
        self.heartbeats_reach(from, to) && !self.tcp_cut_links.contains(&(from, to))
    }

    /// Whether heartbeats from one host reach another. They use their own protocol, so a firewall may let them pass and
    /// block requests.
    pub(crate) fn heartbeats_reach(&self, from: usize, to: usize) -> bool {
        from == to || !self.cut_links.contains_key(&(from, to))
    }

    /// Whether `hafen recover` has excluded this host. The simulation exchanges no heartbeats with such a host.
    fn is_excluded_by_recovery(&self, host: usize) -> bool {
        self.hosts[host].exclusion == Some(RetirementReason::LeftBehind)
    }

    pub fn drops_message(&mut self, from: usize, to: usize) -> bool {
        match self.lossy_links.get(&(from, to)).copied() {
            Some(percent) => self.rng.chance_percent(percent),
            None => false,
        }
    }

    /// Draws the delay of a message between two hosts, in ms.
    pub fn message_delay_ms(&mut self, from: usize, to: usize) -> u64 {
        self.rng.range(1, 12) + self.hosts[from].extra_delay_ms.max(self.hosts[to].extra_delay_ms)
    }

    /// Whether a host has a daemon that runs and is not suspended.
    pub fn is_daemon_responsive(&self, host: usize) -> bool {
        let machine = &self.hosts[host];
        machine.is_up
            && machine.daemon.is_some()
            && machine.machine_paused_until_ms.max(machine.daemon_stalled_until_ms) <= self.now_ms
    }

    /// Holds elections and sends the heartbeats of all hosts.
    pub fn send_heartbeats(&mut self) {
        self.run_elections();
        for from in 0..self.hosts.len() {
            if !self.is_daemon_responsive(from) {
                continue;
            }
            // Read the inbox first, as the heartbeat thread does, so that the heartbeat contains current information
            // about the other nodes.
            self.read_heartbeat_inbox(from);
            let monotonic_now = self.hosts[from].monotonic_clock(self.now_ms);
            let wall_ms = self.wall_clock_ms(from);
            let Some(daemon) = &mut self.hosts[from].daemon else { continue };
            daemon.heartbeat_table.set_log_progress(daemon.node.own_log_progress());
            let heartbeat = Arc::new(daemon.heartbeat_table.next_heartbeat(monotonic_now, wall_ms));
            for to in 0..self.hosts.len() {
                if from != to
                    && self.heartbeats_reach(from, to)
                    && !self.is_excluded_by_recovery(from)
                    && !self.is_excluded_by_recovery(to)
                {
                    self.send_heartbeat(from, to, &heartbeat);
                }
            }
        }
        self.enqueue(HEARTBEAT_READ_DELAY_MS, SimEvent::PollDaemons);
        self.enqueue(HEARTBEAT_INTERVAL_MS, SimEvent::SendHeartbeats);
    }

    /// Sends a heartbeat. It may be lost, or arrive twice.
    fn send_heartbeat(&mut self, from: usize, to: usize, heartbeat: &Arc<Heartbeat>) {
        let is_lossy_link = self.lossy_links.contains_key(&(from, to));
        if self.drops_message(from, to) {
            return;
        }
        let arrives_at_ms = self.now_ms + self.message_delay_ms(from, to);
        self.hosts[to].queue_heartbeat(arrives_at_ms, heartbeat);
        if is_lossy_link && self.rng.chance_percent(DUPLICATE_HEARTBEAT_PERCENT) {
            let duplicate_at_ms = arrives_at_ms + self.rng.range(1, MAX_DUPLICATE_DELAY_MS);
            self.hosts[to].queue_heartbeat(duplicate_at_ms, heartbeat);
        }
    }

    /// Passes the current heartbeat contacts, the leadership and any new state to every running daemon.
    pub fn poll_daemons(&mut self) {
        let newest_index = self.states.len() - 1;
        for host in 0..self.hosts.len() {
            if !self.is_daemon_responsive(host) {
                continue;
            }
            let Some(daemon) = &self.hosts[host].daemon else { continue };
            if self.is_reached_by_leader(host) && daemon.state_index < newest_index {
                self.enqueue(20, SimEvent::DeliverState { host, daemon_id: daemon.id });
            }
            self.read_heartbeat_inbox(host);
            let lease_renewal = self.lease_renewal_event(host);
            let (contacts, progress) = self.heartbeat_snapshots(host);
            let mut events = vec![
                NodeEvent::Leadership(self.leadership(host)),
                NodeEvent::LogProgress(progress),
                NodeEvent::Contacts(contacts),
            ];
            if self.has_watchdogs || self.newest_state().has_stateless_services() {
                events.extend(lease_renewal);
                events.extend(self.lease_snapshot_event(host));
                events.extend(self.leadership_confirmation(host));
            }
            events.extend(self.voters_event(host));
            events.extend(self.verification_events(host));
            self.step_daemon(host, events);
        }
        self.check_isolated_hosts();
        self.check_pair();
        self.check_availability();
        self.check_blocked_node_becomes_suspect();
    }

    fn lease_snapshot_event(&self, host: usize) -> Option<NodeEvent> {
        Some(NodeEvent::Leases(self.hosts[host].daemon.as_ref()?.heartbeat_table.lease_snapshot()))
    }

    /// The event that tells a daemon that its watchdog lease was renewed. `None` if the lease is unchanged.
    fn lease_renewal_event(&mut self, host: usize) -> Option<NodeEvent> {
        let daemon = self.hosts[host].daemon.as_mut()?;
        let sent_at = daemon.heartbeat_table.contacts().watchdog_lease_start?;
        if daemon.last_lease_start == Some(sent_at) {
            return None;
        }
        daemon.last_lease_start = Some(sent_at);
        Some(NodeEvent::LeaseRenewed { sent_at })
    }

    /// Makes a daemon read the heartbeats that have arrived.
    fn read_heartbeat_inbox(&mut self, host: usize) {
        let now_ms = self.now_ms;
        let resumed_at_ms = self.hosts[host].machine_paused_until_ms;
        let mut arrived_heartbeats = Vec::new();
        self.hosts[host].heartbeat_inbox.retain(|(arrived_at_ms, heartbeat)| {
            let has_arrived = *arrived_at_ms <= now_ms;
            if has_arrived {
                // A suspended machine receives nothing until it resumes.
                arrived_heartbeats.push(((*arrived_at_ms).max(resumed_at_ms), Arc::clone(heartbeat)));
            }
            !has_arrived
        });
        arrived_heartbeats.sort_by_key(|(arrived_at_ms, _)| *arrived_at_ms);
        let monotonic_now = self.hosts[host].monotonic_clock(now_ms);
        let Some(daemon) = &mut self.hosts[host].daemon else { return };
        daemon.heartbeat_table.begin_receive_batch(monotonic_now);
        for (arrived_at_ms, heartbeat) in arrived_heartbeats {
            let arrived_at = self.hosts[host].monotonic_clock(arrived_at_ms);
            let Some(daemon) = &mut self.hosts[host].daemon else { return };
            // Like the real heartbeat thread, never date a heartbeat earlier than the previous read of the inbox.
            let arrived_at = arrived_at.max(daemon.heartbeat_table.contacts().as_of);
            if daemon.heartbeat_table.accept(&heartbeat, arrived_at).is_err() {
                continue;
            }
            // Record the heartbeat only if it comes from the boot that the table regards as the peer's current one. The
            // table prefers a boot whose heartbeats confirm that it hears this host, because heartbeats without that
            // confirmation may be replays of old packets.
            let peer = daemon.heartbeat_table.contacts().peers.get(&heartbeat.from);
            if peer.and_then(|peer| peer.current_boot()).is_some_and(|boot| boot.incarnation == heartbeat.incarnation) {
                let sending_host = self.host_index(&heartbeat.from);
                self.hosts[host].record_heartbeat(sending_host, &heartbeat.incarnation.boot, arrived_at_ms);
            }
        }
        if let Some(daemon) = &mut self.hosts[host].daemon {
            daemon.heartbeat_table.finish_receive_batch(monotonic_now);
        }
    }

    /// Creates the heartbeat table for a daemon that is starting. All other hosts are its peers.
    pub fn new_heartbeat_table(&self, host: usize, daemon_start_count: u64) -> HeartbeatTable {
        let machine = &self.hosts[host];
        let monotonic_now = machine.monotonic_clock(self.now_ms);
        let heartbeat_interval = Duration::from_millis(HEARTBEAT_INTERVAL_MS);
        let incarnation = hafen_model::Incarnation { boot: self.boot_id(host), counter: daemon_start_count };
        let stall_threshold = self.spec.cluster.detection.suspect_after / 2;
        let mut heartbeat_table =
            HeartbeatTable::new(machine.name.clone(), incarnation, heartbeat_interval, stall_threshold, monotonic_now);
        let peers: BTreeMap<NodeId, usize> = self.hosts.iter().map(|host| (host.name.clone(), 1)).collect();
        heartbeat_table.set_peers(&peers, monotonic_now);
        heartbeat_table
    }

    /// Whether `host` is running and has received heartbeats from this boot of `other` without a gap for at least
    /// `min_duration_ms`.
    pub fn has_uninterrupted_heartbeats_from(
        &self,
        host: usize,
        other: usize,
        boot: &BootId,
        min_duration_ms: u64,
    ) -> bool {
        let Some(heartbeat_record) = self.hosts[host].heartbeats_by_peer.get(&other) else { return false };
        self.is_daemon_responsive(host)
            && heartbeat_record.boot == *boot
            && self.now_ms - heartbeat_record.last_heard_at_ms <= MAX_HEARTBEAT_GAP_MS
            && self.now_ms - heartbeat_record.uninterrupted_since_ms >= min_duration_ms
    }

    fn heartbeat_snapshots(&self, host: usize) -> (ContactSnapshot, ProgressSnapshot) {
        let Some(daemon) = &self.hosts[host].daemon else { return Default::default() };
        let contacts = daemon.heartbeat_table.contacts();
        (ContactSnapshot::from_table(contacts), ProgressSnapshot::from_table(contacts, None))
    }
}

impl super::machines::SimHost {
    fn queue_heartbeat(&mut self, arrives_at_ms: u64, heartbeat: &Arc<Heartbeat>) {
        if self.heartbeat_inbox.len() < MAX_HEARTBEAT_INBOX_LEN {
            self.heartbeat_inbox.push((arrives_at_ms, Arc::clone(heartbeat)));
        }
    }

    fn record_heartbeat(&mut self, from: usize, boot: &BootId, arrived_at_ms: u64) {
        let recent_contact = self.heartbeats_by_peer.get(&from).filter(|previous_record| {
            &previous_record.boot == boot
                && arrived_at_ms.saturating_sub(previous_record.last_heard_at_ms) <= MAX_HEARTBEAT_GAP_MS
        });
        let uninterrupted_since_ms =
            recent_contact.map_or(arrived_at_ms, |previous_record| previous_record.uninterrupted_since_ms);
        self.heartbeats_by_peer.insert(
            from,
            PeerHeartbeatRecord { boot: boot.clone(), last_heard_at_ms: arrived_at_ms, uninterrupted_since_ms },
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::{Schedule, shorten_timeouts};
    use hafen_model::Spec;
    use hafen_model::Strength;

    /// A cluster of three nodes in which `db` has been running on n2 for some time.
    fn three_node_sim() -> Sim {
        let mut spec = Spec::with_voters(&["n1", "n2", "n3"]);
        spec.add_resources(&["db"]);
        spec.add_location("db", "n2", Strength::Preferred, 5);
        spec.resources.values_mut().for_each(shorten_timeouts);
        let mut sim = Sim::new(&Schedule::without_faults(1, spec));
        sim.run_until(30_000).unwrap();
        assert_eq!(hosts_with_services(&sim), [1]);
        sim
    }

    fn hosts_with_services(sim: &Sim) -> Vec<usize> {
        (0..3).filter(|host| !sim.hosts[*host].services.is_empty()).collect()
    }

    /// Blocks all requests between this host and the others. Heartbeats still pass.
    fn cut_tcp(sim: &mut Sim, host: usize) {
        let other_hosts: Vec<usize> = (0..3).filter(|other| *other != host).collect();
        sim.tcp_cut_links.extend(other_hosts.iter().flat_map(|other| [(host, *other), (*other, host)]));
    }

    #[test]
    fn services_fail_over_from_a_node_that_is_heard_but_unreachable() {
        let mut sim = three_node_sim();
        cut_tcp(&mut sim, 1);
        sim.run_until(sim.now_ms + 12_000).unwrap();
        assert_eq!(hosts_with_services(&sim), [1], "a short outage does not move the service");
        sim.run_until(sim.now_ms + 13_000).unwrap();
        assert!(matches!(hosts_with_services(&sim)[..], [0 | 2]), "{:?}", hosts_with_services(&sim));
    }

    #[test]
    fn nothing_moves_when_all_tcp_connections_fail() {
        let mut sim = three_node_sim();
        (0..3).for_each(|host| cut_tcp(&mut sim, host));
        sim.run_until(sim.now_ms + 60_000).unwrap();
        assert_eq!(hosts_with_services(&sim), [1]);
        sim.tcp_cut_links.clear();
        sim.run_until(sim.now_ms + 60_000).unwrap();
        assert_eq!((hosts_with_services(&sim), sim.stats.fence_attempt_count), (vec![1], 0));
    }
}
