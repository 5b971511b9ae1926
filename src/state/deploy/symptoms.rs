//! Which instances are under verification, and what the nodes find wrong with them before any operation has failed.
//!
//! A symptom keeps a commit from being confirmed and a turn from ending. It never stops an instance.

use super::rollout::Trial;
use crate::{Claim, ClaimKey, Feature, State};
use hafen_model::{LogIndex, ResourceId, Spec};
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Symptom {
    pub key: ClaimKey,
    /// The result of [`State::verification_start`] during the observation. The symptom is void once that changes.
    pub since: LogIndex,
    pub kind: SymptomKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SymptomKind {
    /// The last health check has failed.
    CheckFailed,
    BackendDown,
    CheckKeepsFailing,
    RequestsFail,
    CheckCannotRun,
    /// The instance has been sent requests, and has answered none so far.
    RequestsPending,
    /// The health check is taking much longer than it should.
    CheckPending,
}

impl SymptomKind {
    /// The other kinds may pass by themselves, so they only prolong the turn.
    pub(crate) fn halts_update(self) -> bool {
        !matches!(self, Self::CheckFailed | Self::RequestsPending | Self::CheckPending)
    }
}

/// Completes a sentence whose subject is the service.
impl fmt::Display for SymptomKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CheckFailed | Self::CheckKeepsFailing => "fails its health check",
            Self::BackendDown => "fails the check of its Balancer",
            Self::RequestsFail => "answers requests with errors",
            Self::CheckCannotRun => "cannot run its health check",
            Self::RequestsPending => "answers no requests",
            Self::CheckPending => "does not answer its health check",
        })
    }
}

impl State {
    /// Whether any instance may be under verification.
    pub fn has_verifications(&self) -> bool {
        self.is_target_unconfirmed() || !self.updates.is_empty()
    }

    /// If an instance runs a version that is still being verified: the last entry that changed its claim or the target.
    pub fn verification_start(&self, key: &ClaimKey) -> Option<LogIndex> {
        let (spec, claim) = (self.spec()?, self.claims.get(key)?);
        let needs_verification =
            self.has_had_turn(spec, key) || self.is_changed_by_unconfirmed_target(spec, &key.instance.resource);
        if !needs_verification || !self.runs_newest_version(spec, key, claim) {
            return None;
        }
        Some(claim.changed_at.max(self.target.as_ref()?.accepted_at))
    }

    /// The symptoms that still hold.
    pub fn symptoms(&self) -> impl Iterator<Item = &Symptom> {
        let observations = self.observations.iter().filter(|(observer, _)| self.is_online(observer));
        let symptoms = observations.flat_map(|(_, observations)| &observations.symptoms);
        symptoms.filter(|symptom| self.verification_start(&symptom.key) == Some(symptom.since))
    }

    /// The instances that still run the version before a commit under verification, if that has kept their health check.
    pub fn previous_version_instances<'a>(&'a self, resource: &'a ResourceId) -> Vec<&'a ClaimKey> {
        let (Some(spec), Some(last_good_spec)) = (self.spec(), self.last_good_spec()) else { return Vec::new() };
        if !self.has_verifications() || spec.files.health_check(resource) != last_good_spec.files.health_check(resource)
        {
            return Vec::new();
        }
        let mut keys = Vec::new();
        for (key, claim) in self.claims_of(resource) {
            if claim.is_running_and_idle() && self.is_online(&key.node) && self.is_outdated(spec, key, claim) {
                keys.push(key);
            }
        }
        keys
    }

    /// Whether an instance is checked between its monitors, although it does not run a new version. It may be the
    /// previous version of an update, or need a service that the commit has changed.
    pub fn is_checked_for_comparison(&self, key: &ClaimKey) -> bool {
        let (Some(spec), Some(claim)) = (self.spec(), self.claims.get(key)) else { return false };
        let resource = &key.instance.resource;
        let is_unchanged_beside_trial = self.has(Feature::TrialsAskClients)
            && matches!(self.rollout.trial, Trial::On { .. })
            && self.runs_newest_version(spec, key, claim)
            && spec.external_check(resource).is_none()
            && self.verification_start(key).is_none();
        is_unchanged_beside_trial || self.previous_version_instances(resource).contains(&key)
    }

    pub fn is_check_failing_wherever_it_runs(&self, resource: &ResourceId) -> bool {
        let mut nodes = self.serving_nodes(resource).peekable();
        nodes.peek().is_some() && nodes.all(|node| self.is_check_failing(resource, node))
    }

    /// Whether the previous version fails the same health check now, so that a failure says nothing about the new one.
    pub fn is_previous_version_failing(&self, resource: &ResourceId) -> bool {
        let keys = self.previous_version_instances(resource);
        !keys.is_empty() && keys.iter().all(|key| self.is_check_failing(resource, &key.node))
    }

    /// Whether the previous version fails too, and the commit has changed nothing else that both versions may lack.
    pub fn is_excused_by_previous_version(&self, resource: &ResourceId) -> bool {
        let (Some(spec), Some(last_good)) = (self.spec(), self.last_good_spec()) else { return false };
        let mut others = last_good.resources.keys().chain(spec.resources.keys()).filter(|name| *name != resource);
        self.is_previous_version_failing(resource) && others.all(|name| spec.runs_resource_identically(last_good, name))
    }

    pub(crate) fn worst_symptom(&self, key: &ClaimKey) -> Option<SymptomKind> {
        self.symptoms()
            .filter(|symptom| symptom.key == *key)
            .map(|symptom| symptom.kind)
            .max_by_key(|kind| (kind.halts_update(), *kind))
    }

    fn runs_newest_version(&self, spec: &Spec, key: &ClaimKey, claim: &Claim) -> bool {
        let (resource, node) = (&key.instance.resource, &key.node);
        claim.is_running_and_idle()
            && self.is_online(node)
            && !self.is_unmanaged_in_spec(spec, resource, node)
            && self.file_status(spec, &resource.into(), node).is_some()
            && !self.is_outdated(spec, key, claim)
    }

    fn is_target_unconfirmed(&self) -> bool {
        matches!(self.rollout.trial, Trial::On { .. } | Trial::Failed { .. })
    }

    /// A backend also counts as changed if its Balancer has changed.
    fn is_changed_by_unconfirmed_target(&self, spec: &Spec, resource: &ResourceId) -> bool {
        if !self.is_target_unconfirmed() {
            return false;
        }
        let Some(last_good_spec) = self.last_good_spec() else { return true };
        let balancers = spec.balancing.balancers.iter().filter(|(_, balancer)| balancer.has_backend(resource));
        balancers
            .map(|(name, _)| name)
            .chain([resource])
            .any(|name| !spec.runs_resource_identically(last_good_spec, name))
    }
}
