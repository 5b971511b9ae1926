//! Limits the lifetimes of this node's stateless addresses to its lease, so that the kernel removes them before their
//! claims can end, even if the daemon hangs. `state::nodes::leases` has the rules of the log.
//!
//! The services themselves keep running until the node loses its quorum, or learns that their claims have ended. So a
//! lease that comes back in time costs only a new start of the address (`ops::address_repairs`).

use crate::Effect;
use crate::context::Context;
use crate::output::Output;
use crate::proposals::ProposalTag;
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::stateless::{AddressLifetime, address_deadline, valid_seconds};
use hafen_state::{Claim, ClaimKey, Command, Feature, LeaseCommand};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub(crate) struct AddressLifetimes {
    /// What the last [`Effect::SetAddressLifetimes`] has asked for.
    lifetimes: BTreeMap<IpAddr, AddressLifetime>,
}

impl AddressLifetimes {
    /// `renewed_at` is when the newest acknowledged heartbeat was sent. Call this before any agent is started.
    pub fn run(&mut self, cx: &Context, renewed_at: Option<Duration>, out: &mut Output) {
        if !cx.state.has(Feature::StatelessServices) {
            return;
        }
        let ttl = cx.state.lease_ttl_of_daemon(cx.node(), cx.incarnation());
        let deadline = match renewed_at {
            Some(_) if planted(Planted::AddressOutlastsLease) => address_deadline(cx.now, ttl),
            Some(renewed_at) => address_deadline(renewed_at, ttl),
            None => Duration::ZERO,
        };
        let lifetimes = wanted_lifetimes(cx, deadline);
        if lifetimes != self.lifetimes {
            self.lifetimes.clone_from(&lifetimes);
            out.emit(Effect::SetAddressLifetimes(lifetimes));
        }
        if valid_seconds(deadline, cx.now).is_some() && is_report_needed(cx) {
            let report = LeaseCommand::Report {
                node: cx.node().clone(),
                incarnation: cx.incarnation().clone(),
                seen_index: cx.state.index,
            };
            out.propose_unless_pending(ProposalTag::Lease, Command::Lease(report));
        }
    }
}

/// Whether the address of this claim must expire with the lease. It does so before the log relies on that.
pub(crate) fn has_lifetime(cx: &Context, key: &ClaimKey, claim: &Claim) -> bool {
    cx.state.is_claim_leased(key, claim) || cx.state.awaits_lease_report(key, claim)
}

fn wanted_lifetimes(cx: &Context, deadline: Duration) -> BTreeMap<IpAddr, AddressLifetime> {
    let mut lifetimes = BTreeMap::new();
    for (key, claim) in cx.local_claims().filter(|(_, claim)| cx.holds(claim)) {
        let Some(address) = cx.state.floating_address_of(claim) else { continue };
        if has_lifetime(cx, key, claim) {
            // A start may be waiting for the lease. Without a quorum it must give up, because the stop waits for it.
            // After an expiry it must too, because another node may have the address.
            if !cx.is_isolated() && !cx.state.has_returned_after_expiry(key, claim) {
                lifetimes.insert(address, AddressLifetime::Until(deadline));
            }
        } else if cx.has_joined() {
            // Until the join, this daemon may know less than the previous one did.
            lifetimes.entry(address).or_insert(AddressLifetime::Forever);
        }
    }
    lifetimes
}

fn is_report_needed(cx: &Context) -> bool {
    if !cx.state.has_stateless_services() || !cx.has_joined() || cx.is_isolated() || !cx.state.is_online(cx.node()) {
        return false;
    }
    cx.state.can_shorten_lease(cx.node())
        || cx.local_claims().any(|(key, claim)| cx.state.awaits_lease_report(key, claim))
}
