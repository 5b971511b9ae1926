//! Gives the addresses of stateless services a lifetime in the kernel, and renews it.
//!
//! `IPaddr2` would add a permanent address, which a daemon that hangs could not limit any more. So the agent's `ip` is
//! replaced by [`add_with_lifetime`], which reads the deadline from a file that the daemon keeps for each address.
//!
//! Invariant: no lifetime ends after the deadline with which it was set, and a renewal never adds an address that an
//! agent has removed.

use super::must_leave_prefix_route_alone;
use super::netlink::{AddressSocket, FOREVER};
use crate::watchdog::time_since_boot;
use hafen_fs::FileMode;
use hafen_model::spec::stateless::{AddressLifetime, valid_seconds};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

/// The script that replaces `ip`, among those that replace Pacemaker's tools.
pub const IP_SHIM: &str = "ip-with-lease";
/// The environment variable that names the file with the deadline.
const LEASE_FILE_VARIABLE: &str = "HAFEN_LEASE_FILE";
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, thiserror::Error)]
pub enum AddAddressError {
    #[error("the address is not added, because this node has lost its lease")]
    NoLease,
    #[error("failed to run `ip`: {0}")]
    Exec(io::Error),
}

pub(crate) struct AddressLeases {
    lease_dir: PathBuf,
    /// It is locked during a renewal, so that no stop begins in the middle of one.
    renewals: Mutex<Renewals>,
}

#[derive(Default)]
struct Renewals {
    /// The addresses that have a file.
    leased: BTreeSet<IpAddr>,
    /// When each address expires by the lifetime that this daemon has last set.
    expiry_times: BTreeMap<IpAddr, Duration>,
    /// The addresses that an agent is removing.
    stopping: BTreeSet<IpAddr>,
    last_error: Option<String>,
}

impl AddressLeases {
    pub fn new(lease_dir: PathBuf) -> io::Result<Self> {
        if lease_dir.exists() {
            fs::remove_dir_all(&lease_dir)?;
        }
        fs::create_dir_all(&lease_dir)?;
        Ok(Self { lease_dir, renewals: Mutex::default() })
    }

    pub fn set_lifetimes(&self, lifetimes: &BTreeMap<IpAddr, AddressLifetime>) {
        let mut renewals = self.lock();
        // A full `/run` must not cost the addresses that are there.
        let kernel_result = renewals.update_kernel(lifetimes);
        let file_result = self.update_files(&mut renewals, lifetimes);
        let error = kernel_result.and(file_result).err().map(|error| error.to_string());
        if let Some(error) = error.as_ref().filter(|error| renewals.last_error.as_ref() != Some(error)) {
            tracing::error!(error, "cannot set the lifetimes of the floating addresses");
        }
        renewals.last_error = error;
    }

    fn update_files(&self, renewals: &mut Renewals, lifetimes: &BTreeMap<IpAddr, AddressLifetime>) -> io::Result<()> {
        for address in renewals.leased.clone() {
            if !matches!(lifetimes.get(&address), Some(AddressLifetime::Until(_))) {
                renewals.leased.remove(&address);
                fs::remove_file(self.lease_file(address))?;
            }
        }
        for (address, lifetime) in lifetimes {
            if let AddressLifetime::Until(deadline) = lifetime {
                let text = deadline.as_millis().to_string();
                hafen_fs::replace_unsynced(&self.lease_file(*address), text.as_bytes(), FileMode::PRIVATE)?;
                renewals.leased.insert(*address);
            }
        }
        Ok(())
    }

    /// The variables with which `IPaddr2` adds this address with a lifetime.
    pub fn agent_environment(&self, address: IpAddr) -> [(String, String); 2] {
        let lease_file = self.lease_file(address).display().to_string();
        [("IP2UTIL".to_owned(), IP_SHIM.to_owned()), (LEASE_FILE_VARIABLE.to_owned(), lease_file)]
    }

    /// Renews nothing of this address until [`Self::end_stop`].
    pub fn begin_stop(&self, address: IpAddr) {
        self.lock().stopping.insert(address);
    }

    pub fn end_stop(&self, address: IpAddr) {
        self.lock().stopping.remove(&address);
    }

    fn lease_file(&self, address: IpAddr) -> PathBuf {
        self.lease_dir.join(address.to_string())
    }

    fn lock(&self) -> MutexGuard<'_, Renewals> {
        self.renewals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Renewals {
    /// An error with one address does not keep the others from being renewed.
    fn update_kernel(&mut self, lifetimes: &BTreeMap<IpAddr, AddressLifetime>) -> io::Result<()> {
        let socket = AddressSocket::open()?;
        let mut result = Ok(());
        let previous_expiry_times = std::mem::take(&mut self.expiry_times);
        for local in socket.list()? {
            let address = local.address;
            let seconds = match lifetimes.get(&address) {
                _ if self.stopping.contains(&address) => None,
                Some(AddressLifetime::Forever) => (local.valid_seconds != FOREVER).then_some(FOREVER),
                Some(AddressLifetime::Until(deadline)) => {
                    let now = time_since_boot();
                    let is_permanent = local.valid_seconds == FOREVER;
                    let expiry = if is_permanent { None } else { previous_expiry_times.get(&address).copied() };
                    let seconds = next_lifetime(expiry, *deadline, now);
                    let next_expiry = seconds.map(|seconds| now + Duration::from_secs(seconds.into())).or(expiry);
                    self.expiry_times.extend(next_expiry.map(|expiry| (address, expiry)));
                    seconds
                }
                None => None,
            };
            if let Some(seconds) = seconds {
                result = result.and(socket.set_lifetime(&local, seconds));
            }
        }
        result
    }
}

/// The lifetime to set now. None if rounding would make it end before the current one, and that ends in time.
fn next_lifetime(expiry: Option<Duration>, deadline: Duration, now: Duration) -> Option<u32> {
    let seconds = valid_seconds(deadline, now)?;
    let next_expiry = now + Duration::from_secs(seconds.into());
    let is_current_better = expiry.is_some_and(|expiry| next_expiry <= expiry && expiry <= deadline);
    (!is_current_better).then_some(seconds)
}

/// The script [`IP_SHIM`]. `escaped_binary_path` is hafen's path, escaped for single quotes.
pub(crate) fn ip_shim_script(escaped_binary_path: &str) -> String {
    format!(
        "#!/bin/sh\ncase \" $* \" in *' addr add '*) exec '{escaped_binary_path}' shim {IP_SHIM} \"$@\" ;; esac\nexec ip \"$@\"\n"
    )
}

/// Replaces this process by `ip addr add` with a lifetime. It waits for the lease, which an election may delay.
pub fn add_with_lifetime(arguments: &[String]) -> AddAddressError {
    let lease_file = PathBuf::from(std::env::var_os(LEASE_FILE_VARIABLE).unwrap_or_default());
    let address = lease_file.file_name().and_then(|name| name.to_str()?.parse().ok());
    let options = if address.is_some_and(must_leave_prefix_route_alone) { ["noprefixroute"].as_slice() } else { &[] };
    while let Some(deadline) = read_deadline(&lease_file) {
        if let Some(seconds) = valid_seconds(deadline, time_since_boot()) {
            let error = Command::new("ip").args(arguments_with_lifetime(arguments, seconds)).args(options).exec();
            return AddAddressError::Exec(error);
        }
        std::thread::sleep(LEASE_POLL_INTERVAL);
    }
    AddAddressError::NoLease
}

fn read_deadline(lease_file: &Path) -> Option<Duration> {
    Some(Duration::from_millis(fs::read_to_string(lease_file).ok()?.parse().ok()?))
}

/// `preferred_lft` must not exceed `valid_lft`. Its value 0 stays, which keeps the address from being a source.
fn arguments_with_lifetime(arguments: &[String], seconds: u32) -> Vec<String> {
    let mut arguments = arguments.to_vec();
    let mut preferred_seconds = seconds;
    if let Some(index) = arguments.windows(2).position(|pair| pair[0] == "preferred_lft") {
        if arguments[index + 1] == "0" {
            preferred_seconds = 0;
        }
        arguments.drain(index..index + 2);
    }
    arguments.extend(["valid_lft".into(), seconds.to_string(), "preferred_lft".into(), preferred_seconds.to_string()]);
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lifetime_is_replaced_by_a_longer_one_or_if_it_ends_too_late() {
        let ms = Duration::from_millis;
        assert_eq!(next_lifetime(None, ms(13_300), ms(10_400)), Some(2));
        assert_eq!(next_lifetime(Some(ms(12_900)), ms(13_300), ms(10_200)), Some(3));
        assert_eq!(next_lifetime(Some(ms(12_900)), ms(13_300), ms(10_400)), None);
        assert_eq!(next_lifetime(Some(ms(20_000)), ms(13_300), ms(10_400)), Some(2));
    }

    #[test]
    fn the_agents_own_preferred_lifetime_is_replaced_unless_it_is_zero() {
        let with_lifetime =
            |line: &str| arguments_with_lifetime(&Vec::from_iter(line.split(' ').map(str::to_owned)), 3).join(" ");
        assert_eq!(with_lifetime("addr add a dev b"), "addr add a dev b valid_lft 3 preferred_lft 3");
        assert_eq!(with_lifetime("a preferred_lft forever nodad"), "a nodad valid_lft 3 preferred_lft 3");
        assert_eq!(with_lifetime("a preferred_lft 0"), "a valid_lft 3 preferred_lft 0");
    }
}
