//! Decides whether a floating address that something else has removed is simply added again. A restart of
//! systemd-networkd removes it, and so does a late renewal of its lease. A reported failure would also restart its
//! service.

use crate::context::Context;
use hafen_model::{OnFail, OpName, ResourceId};
use hafen_state::{Claim, ClaimKey};
use std::collections::BTreeSet;
use std::time::Duration;

/// An address that vanishes, or cannot be added again, more often than this within [`REPAIR_WINDOW`] has failed.
const MAX_REPAIRS: usize = 3;
/// An address with a lifetime may vanish more often, but cannot expire this often.
const MAX_REPAIRS_WITH_LEASE: usize = 30;
const REPAIR_WINDOW: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Default)]
pub(super) struct AddressRepairs {
    recent_repairs: Vec<(ClaimKey, Duration)>,
    recent_failures: Vec<(ClaimKey, Duration)>,
    /// A network manager removes the addresses of an interface without a carrier. That is no failure of theirs: they move
    /// if another node has a link, and are added again otherwise.
    pub without_carrier: BTreeSet<ResourceId>,
}

impl AddressRepairs {
    /// Returns whether an instance that is not running may be started again under its claim, and counts that.
    pub fn try_begin(&mut self, cx: &Context, key: &ClaimKey, claim: &Claim) -> bool {
        self.recent_repairs.retain(|(_, began_at)| cx.elapsed(*began_at) < REPAIR_WINDOW);
        let repair_count = self.recent_repairs.iter().filter(|(other, _)| other == key).count();
        self.recent_failures.retain(|(_, failed_at)| cx.elapsed(*failed_at) < REPAIR_WINDOW);
        let failure_count = self.recent_failures.iter().filter(|(other, _)| other == key).count();
        let is_leased = cx.state.is_claim_leased(key, claim);
        let max_repairs = if is_leased { MAX_REPAIRS_WITH_LEASE } else { MAX_REPAIRS };
        if repair_count >= max_repairs
            || failure_count >= MAX_REPAIRS
            || !is_restartable_address(cx, claim, is_leased)
            || !belongs_only_here(cx, key, claim)
        {
            return false;
        }
        self.recent_repairs.push((key.clone(), cx.now));
        true
    }

    pub fn record_failure(&mut self, key: &ClaimKey, now: Duration) {
        self.recent_failures.push((key.clone(), now));
    }
}

/// A late renewal is no failure of the address, so `onFail` does not apply to it.
fn is_restartable_address(cx: &Context, claim: &Claim, is_leased: bool) -> bool {
    let Some(definition) = cx.state.definitions.get(&claim.definition) else { return false };
    let resource = &definition.resource;
    resource.floating_address().is_some()
        && claim.is_running_and_idle()
        && resource
            .operations
            .get(&OpName::Monitor)
            .is_some_and(|monitor| is_leased || monitor.on_fail == OnFail::Restart)
}

/// During a maintenance, an operator may have moved the address to another node.
fn belongs_only_here(cx: &Context, key: &ClaimKey, claim: &Claim) -> bool {
    // Such a start waits for the lease, which is renewed only while the claim holds.
    if cx.state.is_claim_leased(key, claim) {
        return cx.has_joined() && !cx.is_isolated();
    }
    let resource = &key.instance.resource;
    // A node of a pair keeps its services during a tie, because its peer must fence it first.
    let must_stop = cx.is_isolated() && cx.quorum_loss_scope.includes(&cx.state, key, claim);
    let is_state_current = cx.has_joined() && !must_stop && !cx.has_recently_stalled();
    is_state_current
        && cx.state.is_online(cx.node())
        && !cx.state.is_unmanaged_on(resource, cx.node())
        && cx.state.first_unprobed_node(resource).is_none()
        && cx.state.claims_of(resource).count() == 1
}
