//! Runs competing starts against a model of one SCSI disk.

use super::*;
use std::cell::{Cell, RefCell};

#[derive(Default)]
struct Disk {
    keys: RefCell<BTreeSet<ReservationKey>>,
    holder: Cell<Option<ReservationKey>>,
    /// A whole start with this key happens after this number of commands.
    interruption: Cell<Option<(u32, ReservationKey)>>,
    loses_preemptions: bool,
}

impl Disk {
    fn start(&self, key: ReservationKey, removes_foreign_keys: bool) -> GuestResult {
        Takeover { host: self, resource: &"guard".into(), key, removes_foreign_keys }
            .reserve_all(&["/dev/lun".to_owned()])
    }

    fn begin_command(&self) {
        match self.interruption.take() {
            Some((0, key)) => drop(self.start(key, false)),
            Some((count, key)) => self.interruption.set(Some((count - 1, key))),
            None => {}
        }
    }

    #[track_caller]
    fn assert_only_writer(&self, key: ReservationKey) {
        assert_eq!((self.holder.get(), self.keys.borrow().clone()), (Some(key), BTreeSet::from([key])));
    }
}

impl ReservationHost for Disk {
    fn keys(&self, _: &str) -> GuestResult<BTreeSet<ReservationKey>> {
        self.begin_command();
        Ok(self.keys.borrow().clone())
    }

    fn holder(&self, _: &str) -> GuestResult<Option<ReservationKey>> {
        self.begin_command();
        Ok(self.holder.get())
    }

    fn send(&self, device: &str, own_key: ReservationKey, request: ReservationRequest) -> GuestResult {
        self.begin_command();
        let mut keys = self.keys.borrow_mut();
        match request {
            ReservationRequest::Register => _ = keys.insert(own_key),
            _ if !keys.contains(&own_key) => return Err(ReservationError::Lost { device: device.into() }.into()),
            ReservationRequest::Unregister => _ = keys.remove(&own_key),
            ReservationRequest::Preempt(_) if self.loses_preemptions => {}
            ReservationRequest::Preempt(key) => {
                keys.remove(&key);
                self.holder.set(self.holder.get().map(|holder| if holder == key { own_key } else { holder }));
            }
            ReservationRequest::Reserve => self.holder.set(self.holder.get().or(Some(own_key))),
            ReservationRequest::Clear => unreachable!("a start clears nothing"),
        }
        Ok(())
    }

    fn cluster_id(&self) -> &str {
        unreachable!()
    }
    fn devices(&self, _: &ReservedStorage) -> GuestResult<Vec<String>> {
        unreachable!()
    }
    fn check_unused(&self, _: &str) -> GuestResult {
        unreachable!()
    }
    fn held(&self) -> GuestResult<Option<HeldReservation>> {
        unreachable!()
    }
    fn set_held(&self, _: Option<&HeldReservation>) -> GuestResult {
        unreachable!()
    }
}

fn key(generation: u64, epoch: u64) -> ReservationKey {
    ReservationKey::new("shop", generation, Epoch(epoch)).unwrap()
}

#[test]
fn the_newer_claim_wins_wherever_a_node_is_paused() {
    let older = key(0, 900);
    let newer = key(1, 2);
    for (paused, other) in [(older, newer), (newer, older)] {
        for has_previous_owner in [false, true] {
            for command_count in 0..6 {
                let disk = Disk::default();
                if has_previous_owner {
                    disk.start(key(0, 1), false).unwrap();
                }
                disk.interruption.set(Some((command_count, other)));
                assert_eq!(disk.start(paused, false).is_ok(), paused == newer, "after {command_count} commands");
                disk.assert_only_writer(newer);
            }
        }
    }
}

#[test]
fn a_start_fails_if_an_older_key_remains() {
    let disk = Disk { keys: BTreeSet::from([key(0, 1)]).into(), loses_preemptions: true, ..Disk::default() };
    assert!(disk.start(key(0, 2), false).unwrap_err().to_string().contains("does not have the reservation"));
}

#[test]
fn a_foreign_key_is_removed_only_with_permission() {
    for foreign in [ReservationKey(0xa1), ReservationKey::new("other", 0, Epoch(1)).unwrap()] {
        let disk = Disk::default();
        disk.start(foreign, false).unwrap();
        assert!(disk.start(key(0, 5), false).unwrap_err().to_string().contains("hafen disk adopt guard"));
        disk.assert_only_writer(foreign);
        disk.start(key(0, 6), true).unwrap();
        disk.assert_only_writer(key(0, 6));
    }
}
