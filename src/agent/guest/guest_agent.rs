//! Talks to the QEMU guest agent, through libvirt. The agent runs inside the guest, so it may lie or never answer: each
//! call has a time limit, and nothing that it says is kept as text.

use super::libvirt::{VIRSH, virsh_on_guest};
use super::{HostError, HostResult, run_for_output};
use crate::command::{self, block_on};
use hafen_guest::ThawOutcome;
use hafen_model::spec::guest::Guest;
use hafen_state::MAX_GUEST_ADDRESSES;
use roxmltree::Document;
use std::net::IpAddr;
use std::time::Duration;

const AGENT_CHANNEL_NAME: &str = "org.qemu.guest_agent.0";
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// A freeze writes all dirty pages of the guest to its disks.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(30);
/// How much longer than the agent `virsh` may take.
const VIRSH_MARGIN: Duration = Duration::from_secs(10);

/// Runs a subcommand of `virsh` that needs the agent.
fn call(guest: &Guest, subcommand: &[&str], timeout: Duration) -> HostResult<String> {
    // By default libvirt waits for the agent for ever, even after `virsh` was killed. It then blocks all later calls.
    let uuid = &guest.uuid;
    let commands =
        format!("guest-agent-timeout {uuid} --timeout {}; {} {uuid}", timeout.as_secs(), subcommand.join(" "));
    block_on(run_for_output(command::program(&[&VIRSH[..], &[&commands]].concat(), timeout + VIRSH_MARGIN)))
}

/// Whether a process in the guest has opened the agent's channel.
pub(super) fn is_connected(guest: &Guest) -> HostResult<bool> {
    let xml = virsh_on_guest(guest, "dumpxml")?;
    let domain = Document::parse(&xml).map_err(HostError::InvalidDomainXml)?;
    Ok(domain
        .descendants()
        .any(|node| node.attribute("name") == Some(AGENT_CHANNEL_NAME) && node.attribute("state") == Some("connected")))
}

pub(super) fn shut_down(guest: &Guest) -> HostResult {
    call(guest, &["shutdown", "--mode", "agent"], QUERY_TIMEOUT)
        .or_else(|_| call(guest, &["shutdown", "--mode", "acpi"], QUERY_TIMEOUT))
        .map(drop)
}

pub(super) fn freeze(guest: &Guest) -> HostResult {
    call(guest, &["domfsfreeze"], FREEZE_TIMEOUT).map(drop)
}

pub(super) fn thaw(guest: &Guest) -> HostResult<ThawOutcome> {
    if call(guest, &["domfsthaw"], QUERY_TIMEOUT).is_ok() {
        return Ok(ThawOutcome::Thawed);
    }
    // An agent may be forbidden to freeze and to thaw. It tells the time only while the guest is not frozen.
    call(guest, &["domtime"], QUERY_TIMEOUT)?;
    Ok(ThawOutcome::FoundNotFrozen)
}

/// The addresses of the guest's network cards. Fails if it has no agent.
pub fn addresses(guest: &Guest) -> HostResult<Vec<IpAddr>> {
    Ok(parse_addresses(&call(guest, &["domifaddr", "--source", "agent"], QUERY_TIMEOUT)?))
}

/// Reads the table of `virsh domifaddr`, whose lines end in an address with its prefix length.
fn parse_addresses(table: &str) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for line in table.lines() {
        let Some((address, _)) = line.split_whitespace().last().and_then(|word| word.split_once('/')) else { continue };
        if let Ok(address) = address.parse()
            && is_reachable_from_outside(address)
            && !addresses.contains(&address)
            && addresses.len() < MAX_GUEST_ADDRESSES
        {
            addresses.push(address);
        }
    }
    addresses
}

fn is_reachable_from_outside(address: IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !is_link_local && !address.is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_few_valid_addresses_are_taken_from_an_agent() {
        let table = " lo    00:00:00:00:00:00  ipv4  127.0.0.1/8\n eth0  52:54:00:01:02:03  ipv4  192.0.2.50/24\n \
                     -  -  ipv6  fe80::1/64\n -  -  ipv6  2001:db8::5/64\n <b>\u{1b}[2J  -  ipv4  <script>/24\n";
        assert_eq!(parse_addresses(table), ["192.0.2.50", "2001:db8::5"].map(|text| text.parse::<IpAddr>().unwrap()));
        let flood: String = (0..255).map(|number| format!("- - ipv4 10.0.0.{number}/8\n")).collect();
        assert_eq!(parse_addresses(&flood).len(), MAX_GUEST_ADDRESSES);
    }
}
