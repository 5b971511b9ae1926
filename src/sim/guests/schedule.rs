//! Clusters with a guest, and the faults that hit them. Most faults come while the guest moves.

use super::{GUEST, disk, guest};
use crate::build::Builder;
use crate::faults::Fault;
use crate::rng::Rng;
use crate::schedule::{CLUSTERS, FIRST, Planned, Schedule, migrates, operations_of};
use crate::world::Sim;
use hafen_guest::Move;
use hafen_model::spec::guest::{Disk, GUEST_AGENT, Guest, Image, Place, Size};
use hafen_model::{Location, MultipleActive, NodeId, NodeSelector, QuorumLoss, Spec};
use hafen_state::{OverrideKind, Scope};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuestFault {
    LibvirtHangs { host: usize, ms: u64 },
    AnswersLost,
    VirshKilled,
    Crashes,
    Unmounted { host: usize, ms: u64 },
    DiskBreaks { host: usize },
    Grows,
}

/// Three hosts. The guest's disk is a pair on the first two, or lies in a folder.
pub(super) fn cluster(pair: bool, freezes: bool) -> Spec {
    let mut b = Builder::new(&["n1", "n2", "n3"]);
    let resource = b.resource(GUEST);
    resource.agent = GUEST_AGENT.parse().expect("it is an agent");
    resource.params = [("uuid".to_owned(), "1".to_owned())].into();
    resource.multiple_active = MultipleActive::StopUnexpected;
    resource.quorum_loss = if freezes { QuorumLoss::Freeze } else { QuorumLoss::Stop };
    migrates(resource);
    operations_of(resource);
    let nodes: Vec<NodeId> = vec!["n1".into(), "n2".into()];
    if pair {
        b.spec.locations.insert("disks".into(), Location::new(GUEST, NodeSelector::Names(nodes.clone())));
    }
    let place = if pair { Place::Volume { group: "vg0".into(), nodes } } else { Place::Folder("/srv".into()) };
    let image = Some(Image { from: "/image".into(), sha256: String::new() });
    let disks = [(disk(), Disk { place, size: Some(Size(8)), image })].into();
    let described = Guest { uuid: "1".into(), disks, shutdown_timeout: Duration::from_secs(2), ..Guest::default() };
    b.spec.guests.all.insert(guest(), Arc::new(described));
    (b.spec.cluster.fencing.timeout, b.spec.cluster.fencing.max_fences) = (Duration::from_secs(5), 20);
    b.spec.devices.values_mut().for_each(|device| device.check = Duration::from_secs(5));
    b.spec
}

pub fn schedule(seed: u64) -> Schedule {
    let mut rng = Rng::new(!seed);
    let (pair, freezes) = (!rng.one_in(3), !rng.one_in(3));
    // Some faults come while the disk is being made.
    let mut at = if rng.one_in(5) { FIRST } else { FIRST + 7_000 };
    let mut faults = Vec::new();
    for round in 0..rng.range(1, 5) {
        let to = if pair { (round as usize + 1) % 2 } else { rng.below(3) };
        faults.push(Planned { at, fault: Fault::Move { resource: guest(), host: to } });
        for _ in 0..rng.range(0, 3) {
            faults.push(Planned { at: at + rng.range(0, 1_800), fault: fault(pair, &mut rng) });
        }
        // One host writes alone for a while, and is lost then.
        if pair && rng.one_in(6) {
            at += 3_000;
            faults.push(Planned { at, fault: Fault::Cut { host: 0, other: 1, both: true, ms: 9_000 } });
            faults.push(Planned { at: at + rng.range(1_000, 7_000), fault: Fault::PowerCut { host: to, back: 9_000 } });
        }
        at += rng.range(1_500, 12_000);
    }
    let cluster = 2 * CLUSTERS + u64::from(pair) + 2 * u64::from(freezes);
    Schedule { seed, cluster, early: false, spec: self::cluster(pair, freezes), levels: BTreeMap::new(), faults }
}

fn fault(pair: bool, rng: &mut Rng) -> Fault {
    let (host, ms) = (rng.below(if pair { 2 } else { 3 }), rng.range(300, 9_000));
    match rng.range(0, 20) {
        0..=2 => Fault::PowerCut { host, back: ms },
        3 => Fault::AllPowerCut { back: ms },
        4 | 5 => Fault::DaemonKilled { host, back: ms / 4 },
        6 => Fault::Alone { host, ms },
        7 | 8 => Fault::Cut { host: 0, other: 1, both: true, ms },
        9 => Fault::Paused { host, ms },
        10 => Fault::LostReplies { count: rng.range(1, 6) as u32 },
        11 => Fault::Wish { scope: Scope::Cluster, kind: OverrideKind::Maintenance, ms },
        12 | 13 => Fault::Guest(GuestFault::LibvirtHangs { host, ms }),
        14 | 15 => Fault::Guest(GuestFault::AnswersLost),
        16 => Fault::Guest(GuestFault::VirshKilled),
        17 => Fault::Guest(GuestFault::Crashes),
        18 if pair => Fault::Guest(GuestFault::DiskBreaks { host }),
        18 => Fault::Guest(GuestFault::Unmounted { host, ms: 30_000 }),
        _ => Fault::Guest(GuestFault::Grows),
    }
}

impl Sim {
    pub fn hit_guest(&mut self, fault: GuestFault) {
        match fault {
            GuestFault::LibvirtHangs { host, ms } => self.hypervisor(host).hangs_until = self.now + ms,
            GuestFault::AnswersLost => self.guests.loses_answers = true,
            GuestFault::VirshKilled => {
                for (_, state) in self.hosts.iter_mut().filter_map(|host| host.hypervisor.last_move.as_mut()) {
                    *state = Move::Ended(Err("`virsh` was killed".into()));
                }
            }
            GuestFault::Crashes => {
                let runs = |host: &usize| self.hosts[*host].hypervisor.process.is_some_and(|it| !it.stands_still);
                (0..self.hosts.len()).find(runs).into_iter().for_each(|host| self.set_process(host, None));
            }
            GuestFault::Unmounted { host, ms } if self.guests.boots > 0 => {
                self.hypervisor(host).unmounted_until = self.now + ms;
            }
            GuestFault::Unmounted { .. } => {}
            GuestFault::DiskBreaks { host } => self.break_disk(host),
            GuestFault::Grows => {
                let disks = self.spec.guests.all.values_mut().flat_map(|guest| Arc::make_mut(guest).disks.values_mut());
                disks.for_each(|disk| disk.size = disk.size.map(|size| Size(size.0 + 1)));
                self.push();
            }
        }
    }
}
