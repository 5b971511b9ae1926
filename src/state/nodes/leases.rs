//! The claims of `stateless` services and of databases with `waitForFencing: false`, which end when the lease of their
//! node expires.
//!
//! This is the same lease as that of a watchdog, with another duration. Its expiry does not end the node's boot: the node
//! stays suspect, and keeps its other claims. When it returns, it gets the expired claims back in the phase `Stopping`,
//! so that it stops each service as it was started.
//!
//! Invariants:
//! - a claim is leased only if its node has limited the lifetime of its address. The node knows that from the grant, or
//!   has reported it since. Only an address or a database needs that;
//! - no expiry ends a claim that hafen does not manage. Such a claim stays leased only if its node was lost before;
//! - a stored `ttl` is never shorter than the one that the node uses. The log raises it, and only the node lowers it;
//! - a suspicion ends only by a command that was decided after the expiry.

use crate::apply::ApplyContext;
use crate::event::counted;
use crate::{Claim, ClaimKey, EventKind, Feature, Membership, Phase, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::stateless::lease_ttl;
use hafen_model::{BootId, Epoch, FailureDetection, Incarnation, LogIndex, NodeId, ResourceId, Role, Spec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// How long a daemon that has announced its restart may be silent. A normal start of the daemon takes less than this.
pub const RESTART_GRACE: Duration = Duration::from_secs(10);

/// What depends on the lease of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeLease {
    pub ttl: Duration,
    /// The epochs of the claims that end with this lease.
    pub claims: BTreeSet<Epoch>,
    pub expiry: Option<LeaseExpiry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseExpiry {
    /// The node's lease may be renewed only when it has applied this entry.
    pub index: LogIndex,
    /// The claims that have ended. Their services may still run on the node, without their addresses.
    pub claims: Vec<(ClaimKey, Claim)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseCommand {
    /// The node has limited the lifetimes of its addresses as the state with `seen_index` asks.
    Report { node: NodeId, incarnation: Incarnation, seen_index: LogIndex },
    /// The leader has not renewed the lease of a suspect node for this long.
    Expire { leader: Incarnation, node: NodeId, boot: BootId, suspicion: u64, waited_ms: u64 },
}

impl State {
    /// Whether any service depends on a lease, or would if it started.
    pub fn has_stateless_services(&self) -> bool {
        self.leases.values().any(|lease| !lease.claims.is_empty() || lease.expiry.is_some())
            || self.spec().is_some_and(|spec| !spec.stateless.is_empty())
    }

    /// Whether anything depends on the leases of the nodes.
    pub fn needs_leases(&self) -> bool {
        self.has_stateless_services() || self.nodes.keys().any(|node| self.watchdog_device_of(node).is_some())
    }

    /// Whether this claim ends when the lease of its node expires.
    pub fn is_claim_leased(&self, key: &ClaimKey, claim: &Claim) -> bool {
        self.leases.get(&key.node).is_some_and(|lease| lease.claims.contains(&claim.epoch))
    }

    /// Whether a returning node has got this claim back. Its stop has not begun, and must wait for its dependents.
    pub fn has_returned_after_expiry(&self, key: &ClaimKey, claim: &Claim) -> bool {
        claim.phase == Phase::Stopping && claim.changed_at == claim.granted_at && self.is_claim_leased(key, claim)
    }

    /// Whether the next [`LeaseCommand::Report`] of its node makes this claim leased. It was granted before its service
    /// became stateless or left a maintenance, or a probe has found it.
    pub fn awaits_lease_report(&self, key: &ClaimKey, claim: &Claim) -> bool {
        // A start that is under way adds its address without a lifetime.
        !matches!(claim.phase, Phase::Starting | Phase::MigratingFrom)
            && self.may_be_leased(key, claim)
            && !self.is_claim_leased(key, claim)
    }

    /// The definition is compared because a commit may have given the name to another service.
    fn may_be_leased(&self, key: &ClaimKey, claim: &Claim) -> bool {
        let resource = &key.instance.resource;
        self.is_stateless(resource)
            && self.current_definitions.get(resource) == Some(&claim.definition)
            && !self.is_unmanaged_on(resource, &key.node)
    }

    /// A service that a commit has removed stays stateless until it has stopped.
    fn stays_leased(&self, key: &ClaimKey) -> bool {
        let resource = &key.instance.resource;
        (self.is_stateless(resource) || !self.current_definitions.contains_key(resource))
            && (self.may_end_with_lease(key) || self.has_missed_maintenance(&key.node))
    }

    fn may_end_with_lease(&self, key: &ClaimKey) -> bool {
        !self.is_unmanaged_on(&key.instance.resource, &key.node) || planted(Planted::LeaseExpiresInMaintenance)
    }

    pub(crate) fn is_stateless(&self, resource: &ResourceId) -> bool {
        self.spec().is_some_and(|spec| spec.stateless.contains(resource))
    }

    /// The duration of a lease by the target's manifests.
    pub fn configured_lease_ttl(&self) -> Duration {
        lease_ttl(self.spec().map_or(FailureDetection::DEFAULT, |spec| spec.cluster.detection))
    }

    /// The duration that this daemon may use. Its addresses outlast a restart that it has announced.
    pub fn lease_ttl_of_daemon(&self, name: &NodeId, incarnation: &Incarnation) -> Duration {
        let is_restarting =
            self.nodes.get(name).is_some_and(|node| node.restarting && node.incarnation == *incarnation);
        self.configured_lease_ttl().saturating_add(if is_restarting { RESTART_GRACE } else { Duration::ZERO })
    }

    fn current_lease_ttl(&self, name: &NodeId) -> Duration {
        self.nodes.get(name).map_or(Duration::ZERO, |node| self.lease_ttl_of_daemon(name, &node.incarnation))
    }

    /// Whether the leader would wait longer for this node than its daemon needs.
    pub fn can_shorten_lease(&self, name: &NodeId) -> bool {
        self.leases.get(name).is_some_and(|lease| lease.ttl > self.current_lease_ttl(name))
    }

    /// How long after its last renewal the lease of a node expires. None if that would change nothing.
    pub fn lease_expiry_wait(&self, name: &NodeId) -> Option<Duration> {
        let node = self.nodes.get(name)?;
        if !self.may_lease_expire(name) || !self.has_stateless_services() {
            return None;
        }
        // A commit may have made the node a witness since it got its claims.
        let has_leased_claims = self.leases.get(name).is_some_and(|lease| !lease.claims.is_empty());
        (node.may_run_resources() || has_leased_claims).then(|| self.lease_ttl_of(name))
    }

    /// The longest lease that this node may be using.
    pub fn lease_ttl_of(&self, name: &NodeId) -> Duration {
        self.leases.get(name).map_or_else(|| self.configured_lease_ttl(), |lease| lease.ttl)
    }

    /// A node that `hafen recover` has excluded may get its renewals from the previous majority.
    fn may_lease_expire(&self, name: &NodeId) -> bool {
        self.nodes.get(name).is_some_and(|node| node.membership == Membership::Suspect)
            && self.lease_expiry(name).is_none()
            && !self.is_excluded_by_recovery(name.as_str())
    }

    pub fn lease_expiry(&self, name: &NodeId) -> Option<&LeaseExpiry> {
        self.leases.get(name)?.expiry.as_ref()
    }

    /// The claims that have ended with a lease, and whose nodes have not returned.
    pub(crate) fn expired_claims(&self) -> impl Iterator<Item = &(ClaimKey, Claim)> {
        self.leases.values().filter_map(|lease| lease.expiry.as_ref()).flat_map(|expiry| &expiry.claims)
    }

    /// A node on which this resource may still run as a primary, although no claim says so.
    pub fn node_with_expired_primary(&self, resource: &ResourceId) -> Option<&NodeId> {
        let record = self.primaries.get(resource).filter(|record| !record.demoted);
        let last_primary = record.and_then(|record| record.node.as_ref());
        // A claim keeps the old name of a renamed service.
        let may_be_last_primary = |key: &ClaimKey| {
            let name = &key.instance.resource;
            last_primary == Some(&key.node) && (name == resource || !self.current_definitions.contains_key(name))
        };
        for (key, claim) in self.expired_claims() {
            if claim.may_be_promoted() && (key.instance.resource == *resource || may_be_last_primary(key)) {
                return Some(&key.node);
            }
        }
        // Its node has got the claim back, and has yet to stop it.
        let (key, _) = self.claims_on(last_primary?).find(|(key, claim)| {
            claim.phase == Phase::Stopping
                && claim.found_by_probe
                && claim.role == Role::Unpromoted
                && may_be_last_primary(key)
        })?;
        self.has(Feature::UnfencedDatabases).then_some(&key.node)
    }

    pub(crate) fn apply_lease_command(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        command: &LeaseCommand,
    ) -> Result<(), Refusal> {
        if !self.has(Feature::StatelessServices) {
            return Err(Refusal::NothingToDo);
        }
        match command {
            LeaseCommand::Report { node, incarnation, seen_index } => {
                self.apply_lease_report(node, incarnation, *seen_index)
            }
            LeaseCommand::Expire { leader, node, boot, suspicion, waited_ms } => {
                self.check_leader(leader)?;
                if !self.check_current_boot(node, boot)?.has_suspicion(*suspicion, boot) {
                    return Err(Refusal::not_allowed(format!("{node} has responded again")));
                }
                self.apply_lease_expiry(ctx, node, *waited_ms)
            }
        }
    }

    fn apply_lease_report(
        &mut self,
        name: &NodeId,
        incarnation: &Incarnation,
        seen_index: LogIndex,
    ) -> Result<(), Refusal> {
        self.check_online(name, incarnation)?;
        if self.has_new_target_since(seen_index) {
            return Err(Refusal::StaleObservation);
        }
        let mut epochs = Vec::new();
        for (key, claim) in self.claims_on(name) {
            // The end of a maintenance sets `reprobe_since`.
            let managed_since = self.reprobe_since.get(&key.instance.resource).copied().unwrap_or_default();
            if self.awaits_lease_report(key, claim) && claim.changed_at.max(managed_since) <= seen_index {
                epochs.push(claim.epoch);
            }
        }
        if epochs.is_empty() && !self.can_shorten_lease(name) {
            return Err(Refusal::NothingToDo);
        }
        let ttl = self.current_lease_ttl(name);
        let lease = self.leases.entry(name.clone()).or_default();
        lease.ttl = ttl;
        lease.claims.extend(epochs);
        Ok(())
    }

    pub(crate) fn apply_lease_expiry(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        name: &NodeId,
        waited_ms: u64,
    ) -> Result<(), Refusal> {
        let ttl_ms = self.lease_expiry_wait(name).ok_or(Refusal::NothingToDo)?.as_millis();
        if u128::from(waited_ms) < ttl_ms {
            let reason = format!("the lease of {name} lasts {ttl_ms} ms; only {waited_ms} ms have passed");
            return Err(Refusal::not_allowed(reason));
        }
        let mut keys = Vec::new();
        for (key, claim) in self.claims_on(name) {
            if (self.is_claim_leased(key, claim) && self.may_end_with_lease(key))
                || planted(Planted::LeaseEndsAllClaims)
            {
                keys.push(key.clone());
            }
        }
        let consequence = if keys.iter().any(|key| self.claims[key].may_be_promoted()) {
            "; its primary may still run there, and no replica follows it any more"
        } else if keys.is_empty() {
            ""
        } else {
            "; its stateless services can now be recovered"
        };
        self.expire_claims(name, &keys, ctx.index);
        // The leader may have proposed to clear this suspicion, without knowing whether the node learns of the expiry.
        if let Some(node) = self.nodes.get_mut(name) {
            node.renumber_suspicion();
        }
        ctx.emit_event(EventKind::Evidence, Some(name), None, format!("the lease of {name} has expired{consequence}"));
        ctx.attach_details_to_last_event(format!(
            "{} released, lease last renewed {waited_ms} ms ago",
            counted(keys.len(), "claim")
        ));
        Ok(())
    }

    fn expire_claims(&mut self, name: &NodeId, keys: &[ClaimKey], index: LogIndex) {
        let claims = self.end_claims(keys);
        // These probes are older than the claims, and would let a service start that is no longer stateless.
        let resources = BTreeSet::from_iter(keys.iter().map(|key| &key.instance.resource));
        self.probes.retain(|key, _| key.node != *name || !resources.contains(&key.resource));
        for (_, claim) in &claims {
            self.forget_probes_of_claimed_service(claim, name);
        }
        let lease = self.leases.entry(name.clone()).or_default();
        lease.expiry.get_or_insert(LeaseExpiry { index, claims: Vec::new() }).claims.extend(claims);
    }

    /// Changes a simulated state as the expiry of a suspect node's lease would under `spec`. Returns false if that
    /// concerns no service, or has already happened.
    pub fn assume_lease_expired(&mut self, spec: &Spec, name: &NodeId) -> bool {
        let runs_resources = spec.nodes.get(name).is_some_and(|node| node.role.runs_resources());
        if spec.stateless.is_empty() || !runs_resources || !self.may_lease_expire(name) {
            return false;
        }
        let mut keys = Vec::from_iter(self.claims_on(name).map(|(key, _)| key.clone()));
        keys.retain(|key| {
            let resource = &key.instance.resource;
            spec.stateless.contains(resource) && !self.is_unmanaged_in_spec(spec, resource, name)
        });
        let addresses = keys.iter().filter_map(|key| spec.floating_address_of(&key.instance.resource));
        self.probed_addresses.entry(name.clone()).or_default().extend(addresses);
        self.expire_claims(name, &keys, self.index);
        true
    }

    /// Keeps the leases in line with claims, maintenance and membership. Called after every accepted command.
    pub(crate) fn update_leases(&mut self, ctx: &mut ApplyContext<'_>) {
        if self.leases.is_empty() && !self.has_stateless_services() {
            return;
        }
        for name in Vec::from_iter(self.leases.keys().cloned()) {
            self.end_lease_expiry_unless_suspect(ctx, &name);
            self.add_claims_to_expiry(ctx, &name);
        }
        let mut epochs_by_node: BTreeMap<NodeId, BTreeSet<Epoch>> = BTreeMap::new();
        for (key, claim) in &self.claims {
            let is_leased = if self.is_claim_leased(key, claim) {
                self.stays_leased(key)
            } else {
                let is_granted_now = claim.granted_at == ctx.index && !claim.found_by_probe;
                self.may_be_leased(key, claim) && (is_granted_now || self.needs_no_lease_report(key, claim))
            };
            if is_leased {
                epochs_by_node.entry(key.node.clone()).or_default().insert(claim.epoch);
            }
        }
        let mut leases = BTreeMap::new();
        for name in self.nodes.keys() {
            let previous = self.leases.get(name);
            let lease = NodeLease {
                ttl: previous.map_or(Duration::ZERO, |lease| lease.ttl).max(self.current_lease_ttl(name)),
                claims: epochs_by_node.remove(name).unwrap_or_default(),
                expiry: previous.and_then(|lease| lease.expiry.clone()),
            };
            if !lease.claims.is_empty() || lease.expiry.is_some() {
                leases.insert(name.clone(), lease);
            }
        }
        self.leases = leases;
    }

    /// The node of a database must know of its lease, because `hafen recover` may continue with that node's log.
    fn needs_no_lease_report(&self, key: &ClaimKey, claim: &Claim) -> bool {
        self.has(Feature::LeasesWithoutReport)
            && self.floating_address_of(claim).is_none()
            && !self.spec().is_some_and(|spec| spec.is_unfenced_database(&key.instance.resource))
    }

    /// Ends the claims that the expiry had to leave, for example at the end of a maintenance.
    fn add_claims_to_expiry(&mut self, ctx: &mut ApplyContext<'_>, name: &NodeId) {
        if self.lease_expiry(name).is_none() {
            return;
        }
        let mut keys = Vec::new();
        for (key, claim) in self.claims_on(name) {
            if self.may_be_leased(key, claim)
                && (self.is_claim_leased(key, claim) || self.needs_no_lease_report(key, claim))
            {
                keys.push(key.clone());
            }
        }
        if keys.is_empty() {
            return;
        }
        self.expire_claims(name, &keys, ctx.index);
        let text = format!("the stateless services of {name} can now be recovered, because its lease has expired");
        ctx.emit_event(EventKind::Evidence, Some(name), None, text);
    }

    pub fn floating_address_of(&self, claim: &Claim) -> Option<IpAddr> {
        self.definitions.get(&claim.definition)?.resource.floating_address()
    }

    /// The nodes that `hafen recover` excludes may have taken over any stateless service without fencing the survivor.
    pub(crate) fn reprobe_stateless_services(&mut self) {
        for resource in self.spec().map(|spec| spec.stateless.clone()).unwrap_or_default() {
            self.require_reprobe(&resource);
        }
    }

    /// Gives a node that is back its expired claims, so that it stops their services.
    pub(crate) fn end_lease_expiry_unless_suspect(&mut self, ctx: &mut ApplyContext<'_>, name: &NodeId) {
        let Some(node) = self.nodes.get(name).filter(|node| node.membership != Membership::Suspect) else { return };
        let has_returned = matches!(node.membership, Membership::Online | Membership::Joining);
        let incarnation = node.incarnation.clone();
        let Some(expiry) = self.leases.get_mut(name).and_then(|lease| lease.expiry.take()) else { return };
        if !has_returned || planted(Planted::ExpiredServicesKeepRunning) {
            return;
        }
        for (key, expired_claim) in expiry.claims {
            // Otherwise it would count as a second primary, which is in sync and needs no `rejoin`.
            let is_demoted = expired_claim.role == Role::Promoted && !planted(Planted::ExpiredPrimaryReturnsPromoted);
            let claim = Claim {
                role: if is_demoted { Role::Unpromoted } else { expired_claim.role },
                incarnation: incarnation.clone(),
                epoch: self.next_epoch(),
                phase: Phase::Stopping,
                granted_at: ctx.index,
                changed_at: ctx.index,
                since_ms: ctx.at_ms,
                found_by_probe: true,
                ..expired_claim
            };
            self.leases.entry(name.clone()).or_default().claims.insert(claim.epoch);
            self.claims.insert(key, claim);
        }
    }
}
