//! Adds and removes the floating addresses of this node, and renews the lifetimes of the stateless ones.
//!
//! Invariants:
//! - no lifetime ends after the deadline with which it was set, and an address with a lease is never permanent;
//! - a renewal never adds an address that was removed, because one lock covers all changes;
//! - the node does not choose a floating address as a source, and loses no address or route together with it.

use super::netlink::{FOREVER, LocalAddress};
use super::network::{Network, NoNetwork};
use crate::watchdog::time_since_boot;
use hafen_model::spec::address::AddressSettings;
use hafen_model::spec::stateless::{AddressLifetime, valid_seconds};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

/// A /31 and a /32 have no broadcast address.
const MAX_PREFIX_WITH_BROADCAST: u8 = 30;
const MAX_LABEL_BYTES: usize = nix::libc::IFNAMSIZ - 1;

#[derive(Debug, thiserror::Error)]
pub(crate) enum AddressError {
    #[error(transparent)]
    NoNetwork(#[from] NoNetwork),
    #[error("the address is not added, because this node has lost its lease")]
    NoLease,
    /// An election may delay a renewal, so a later try can succeed.
    #[error("the address is not added, because the lease of this node is not renewed")]
    LeaseNotRenewed,
    #[error("the label `{0}` is longer than {MAX_LABEL_BYTES} characters")]
    LabelTooLong(String),
    #[error("the kernel has refused the request: {0}")]
    Kernel(#[from] io::Error),
}

#[derive(Default)]
pub(crate) struct FloatingAddresses(Mutex<Lifetimes>);

#[derive(Default)]
struct Lifetimes {
    /// It has the addresses that this node has claimed.
    wanted: BTreeMap<IpAddr, AddressLifetime>,
    /// When each address expires by the lifetime that the last renewal has set.
    expiry_times: BTreeMap<IpAddr, Duration>,
    last_error: Option<String>,
}

impl FloatingAddresses {
    pub fn set_lifetimes(&self, wanted: &BTreeMap<IpAddr, AddressLifetime>) {
        let mut lifetimes = self.lock();
        lifetimes.wanted.clone_from(wanted);
        let error = lifetimes.renew().err().map(|error| error.to_string());
        if let Some(error) = error.as_ref().filter(|error| lifetimes.last_error.as_ref() != Some(error)) {
            tracing::error!(error, "cannot set the lifetimes of the floating addresses");
        }
        lifetimes.last_error = error;
    }

    pub fn is_present(&self, settings: &AddressSettings) -> Result<bool, AddressError> {
        // The address is away for an instant while it makes way for the node's own.
        let _lifetimes = self.lock();
        Ok(!Network::read()?.copies_of(settings).is_empty())
    }

    /// Does nothing if the node has the address.
    pub fn add(&self, settings: &AddressSettings, is_leased: bool) -> Result<(), AddressError> {
        let mut lifetimes = self.lock();
        if is_leased && !lifetimes.wanted.contains_key(&settings.address) {
            return Err(AddressError::NoLease);
        }
        let network = Network::read()?;
        if !network.copies_of(settings).is_empty() {
            return Ok(());
        }
        let local = prepare_new_address(&network, settings)?;
        let seconds = lifetimes.begin_lifetime(&local).ok_or(AddressError::LeaseNotRenewed)?;
        Ok(network.socket.put_address(&local, seconds)?)
    }

    /// Prevents the address from being chosen as a source, and its removal from deleting other addresses or routes. It also
    /// fixes an address that another program has added.
    pub fn protect_node(&self, settings: &AddressSettings) -> Result<(), AddressError> {
        let mut lifetimes = self.lock();
        let network = Network::read()?;
        for local in network.copies_of(settings) {
            if local.address().is_ipv4() {
                promote_secondaries(&network, local)?;
                lifetimes.put_behind_own_address(&network, local)?;
                continue;
            }
            if settings.has_subnet_route {
                provide_subnet_route(&network, local)?;
            }
            let wanted = harmless_ipv6_address(local, settings);
            if (local.has_prefix_route() || local.is_deprecated != wanted.is_deprecated)
                && let Some(seconds) = lifetimes.begin_lifetime(local)
            {
                network.socket.put_address(&wanted, seconds)?;
            }
        }
        Ok(())
    }

    /// Lets no new connection begin, while the resets of the open ones can still be sent. Only a removal may follow.
    pub fn stop_receiving(&self, settings: &AddressSettings) -> Result<(), AddressError> {
        let _lifetimes = self.lock();
        let network = Network::read()?;
        for local in network.copies_of(settings) {
            promote_secondaries(&network, local)?;
            network.socket.delete_local_route(local)?;
        }
        Ok(())
    }

    pub fn remove(&self, settings: &AddressSettings) -> Result<(), AddressError> {
        let _lifetimes = self.lock();
        let network = Network::read()?;
        let copies = network.copies_of(settings);
        for local in &copies {
            delete_and_keep_routes(&network, local)?;
        }
        // The kernel may have removed the address before, at the end of its lifetime.
        let expected = network.locate(settings).ok();
        for local in copies.into_iter().chain(&expected) {
            if local.address().is_ipv6() && network.neighbors_of(local).next().is_none() {
                network.socket.delete_subnet_route(local.net, local.interface_index)?;
            }
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Lifetimes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lifetimes {
    /// An error with one address does not keep the others from being renewed.
    fn renew(&mut self) -> io::Result<()> {
        let network = Network::read()?;
        let mut result = Ok(());
        let previous_expiry_times = std::mem::take(&mut self.expiry_times);
        for local in &network.addresses {
            let address = local.address();
            let seconds = match self.wanted.get(&address) {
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
                result = result.and(set_lifetime(&network, local, seconds));
            }
        }
        result
    }

    /// The lifetime for an address that is set outside of a renewal. None if it may not be set now.
    fn begin_lifetime(&mut self, local: &LocalAddress) -> Option<u32> {
        self.expiry_times.remove(&local.address());
        match self.wanted.get(&local.address()) {
            Some(AddressLifetime::Until(deadline)) => valid_seconds(*deadline, time_since_boot()),
            Some(AddressLifetime::Forever) => Some(FOREVER),
            None => (local.valid_seconds == FOREVER).then_some(FOREVER),
        }
    }

    /// The kernel orders the addresses of a subnet by their age, so the address is removed and added again. Its
    /// connections do not notice that.
    fn put_behind_own_address(&mut self, network: &Network, local: &LocalAddress) -> io::Result<()> {
        if network.precedes_own_address(local, |other| self.wanted.contains_key(&other))
            && let Some(seconds) = self.begin_lifetime(local)
        {
            network.socket.delete_address(local)?;
            network.socket.put_address(local, seconds)?;
        }
        Ok(())
    }
}

/// Makes the interface ready for an address, and returns the address as the kernel is to get it.
fn prepare_new_address(network: &Network, settings: &AddressSettings) -> Result<LocalAddress, AddressError> {
    let mut local = network.locate(settings)?;
    let interface = network.socket.interface(local.interface_index)?;
    if settings.interface.is_some() && !interface.is_up() {
        network.socket.set_interface_up(interface.index)?;
    }
    if local.address().is_ipv4() && has_other_route(network, &local) && network.neighbors_of(&local).next().is_none() {
        // The kernel would choose the only address whose prefix contains the gateway as the source.
        local = LocalAddress::new(local.address().into(), local.interface_index);
    }
    let IpNet::V4(net) = local.net else { return Ok(harmless_ipv6_address(&local, settings)) };
    let default_broadcast = (net.prefix_len() <= MAX_PREFIX_WITH_BROADCAST).then(|| net.broadcast());
    if let Some(broadcast) = settings.broadcast.or(default_broadcast) {
        local.set_broadcast(broadcast);
    }
    if let Some(label) = &settings.label {
        let label = format!("{}:{label}", interface.name);
        if label.len() > MAX_LABEL_BYTES {
            return Err(AddressError::LabelTooLong(label));
        }
        local.set_label(&label);
    }
    if has_other_route(network, &local) || !settings.has_subnet_route {
        local.omit_prefix_route();
    }
    Ok(local)
}

/// Whether the node already reaches the subnet of a new IPv4 address by a route that the address would not share. The
/// route of the address could take precedence, and would have it as its source.
fn has_other_route(network: &Network, local: &LocalAddress) -> bool {
    let Some((_, prefix_length)) = network.subnet_of(local.address(), Some(local.interface_index)) else {
        return false;
    };
    let is_secondary = network.neighbors_of(local).any(|other| other.net.trunc() == local.net.trunc());
    !is_secondary && prefix_length <= local.net.prefix_len()
}

/// Linux has one route for all IPv6 addresses of a subnet, and gives it the lifetime of the one that was changed last. So
/// no floating address has the kernel's route, and [`provide_subnet_route`] replaces it.
fn harmless_ipv6_address(local: &LocalAddress, settings: &AddressSettings) -> LocalAddress {
    let mut harmless = local.clone();
    harmless.omit_prefix_route();
    harmless.is_deprecated = !settings.may_be_source;
    harmless
}

/// Adds the route to the subnet of an IPv6 address, unless the node has an address of its own there.
fn provide_subnet_route(network: &Network, local: &LocalAddress) -> io::Result<()> {
    let has_subnet = local.net.prefix_len() < local.net.max_prefix_len();
    if has_subnet && network.neighbors_of(local).all(|other| other.is_deprecated) {
        network.socket.add_subnet_route(local.net, local.interface_index)?;
    }
    Ok(())
}

fn set_lifetime(network: &Network, local: &LocalAddress, seconds: u32) -> io::Result<()> {
    if local.address().is_ipv4() || !local.has_prefix_route() {
        return network.socket.put_address(local, seconds);
    }
    // Another program has added this address, and its first monitor is still to come.
    let mut adopted = local.clone();
    adopted.omit_prefix_route();
    let route_result = provide_subnet_route(network, local);
    network.socket.put_address(&adopted, seconds).and(route_result)
}

/// Without this setting, Linux removes all IPv4 addresses of a subnet together with the first. It stays, because the
/// kernel also removes an address at the end of its lifetime.
fn promote_secondaries(network: &Network, local: &LocalAddress) -> io::Result<()> {
    if local.address().is_ipv6() {
        return Ok(());
    }
    let interface = network.socket.interface(local.interface_index)?;
    let path = format!("/proc/sys/net/ipv4/conf/{}/promote_secondaries", interface.name);
    if fs::read_to_string(&path)?.trim() == "0" {
        fs::write(&path, "1")?;
    }
    Ok(())
}

/// Linux removes all IPv4 routes of an interface together with its last address.
fn delete_and_keep_routes(network: &Network, local: &LocalAddress) -> io::Result<()> {
    let is_other_ipv4_address = |other: &LocalAddress| {
        other.interface_index == local.interface_index
            && other.address().is_ipv4()
            && other.address() != local.address()
    };
    if local.address().is_ipv6() || network.addresses.iter().any(is_other_ipv4_address) {
        return network.socket.delete_address(local);
    }
    let routes = network.socket.configured_ipv4_routes(local.interface_index).unwrap_or_default();
    network.socket.delete_address(local)?;
    for route in &routes {
        // A route fails whose source or gateway needs the address.
        if let Err(error) = network.socket.restore_route(route) {
            tracing::info!(address = %local.address(), %error, "a route has ended with the address");
        }
    }
    Ok(())
}

/// The lifetime to set now. None if rounding would make it end before the current one, and that ends in time.
fn next_lifetime(expiry: Option<Duration>, deadline: Duration, now: Duration) -> Option<u32> {
    let seconds = valid_seconds(deadline, now)?;
    let next_expiry = now + Duration::from_secs(seconds.into());
    let is_current_better = expiry.is_some_and(|expiry| next_expiry <= expiry && expiry <= deadline);
    (!is_current_better).then_some(seconds)
}

#[cfg(test)]
mod tests;
