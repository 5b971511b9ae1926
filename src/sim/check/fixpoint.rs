//! Checks that the cluster reaches the state that its plan wants after the faults have ended, and then does nothing.

use super::Invariant;
use crate::world::Sim;
use crate::world::agents::{thing_at, thing_of};
use crate::world::machines::Host;
use hafen_model::{Definition, DeviceId, NodeId, ResourceId, Role};
use hafen_plan as plan;
use hafen_state::deploy::rollout::Trial;
use hafen_state::{Membership, NodeState, SECTIONS_LEVEL, State};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Sim {
    /// Checks that a commit which changes the parameters of a resource clears its failures.
    pub(super) fn check_clean_slate(&mut self, before: &State, state: &State) {
        if before.feature_level < SECTIONS_LEVEL || before.current == state.current {
            return;
        }
        let params = |of: &State, name| of.current_definition(name).map(|(_, now)| now.resource.params.clone());
        let changed = |name| params(before, name).is_some_and(|old| params(state, name).is_some_and(|new| new != old));
        let kept = state.history.iter().find(|(key, record)| record.fail_count > 0 && changed(&key.instance.resource));
        if let Some((key, _)) = kept {
            self.violated(Invariant::Fixpoint, format!("failures of {key} outlive the parameters that it had"));
        }
    }

    /// Why the cluster has not reached the state that its plan wants; None if it has.
    pub fn unsettled(&mut self) -> Option<String> {
        let missing = self.members(Membership::Online);
        if !missing.is_empty() {
            return Some(format!("not everybody is online: {missing:?}"));
        }
        let unnoticed = |name: &NodeId| {
            let known = self.newest().nodes.get(name).map(|node| node.membership);
            matches!(known, Some(Membership::Online | Membership::Joining))
        };
        if let Some(gone) = self.hosts.iter().find(|host| host.stays_off && !host.up && unnoticed(&host.name)) {
            return Some(format!("{} is gone, and nobody has noticed", gone.name));
        }
        if let Some(goes_on) = self.unsettled_outcast() {
            return Some(goes_on);
        }
        let newest = self.states.len() - 1;
        for (place, host) in self.hosts.iter().enumerate().filter(|(_, host)| !host.stays_off && host.outcast.is_none())
        {
            let joined = self.newest().nodes.get(&host.name).map(|node| &node.incarnation);
            let daemon = host.daemon.as_ref();
            let knows = daemon.is_some_and(|daemon| daemon.seen == newest && joined == Some(&daemon.incarnation));
            if !host.up || !knows {
                return Some(format!("n{} is not there", place + 1));
            }
        }
        let state = Arc::clone(self.newest());
        let Some(spec) = state.spec() else { return Some("no spec".into()) };
        if let Some(why) = self.unfollowed() {
            return Some(why);
        }
        let graph = self.graph(newest);
        if !graph.is_empty() {
            let steps: Vec<_> = graph.steps().map(|step| format!("{:?} {}", step.kind, step.key)).collect();
            return Some(format!("steps are left: {steps:?} {:?}", graph.verdicts()));
        }
        // A node releases a blocked claim by itself once its service is gone.
        for (key, claim) in state.claims.iter().filter(|(key, _)| !spec.resources.contains_key(&key.instance.resource))
        {
            let thing =
                state.definitions.get(&claim.definition).map(|it| crate::world::agents::thing_at(&key.instance, it));
            let runs = thing.is_some_and(|thing| self.hosts[self.host_of(&key.node)].services.contains_key(&thing));
            if !runs && state.is_online(&key.node) && !state.is_hands_off(&key.instance.resource, &key.node) {
                return Some(format!("{key} has left git and does not run, and its claim is left"));
            }
        }
        if !state.notices.is_empty() {
            return Some(format!("notices are left: {:?}", state.notices));
        }
        if let Trial::On { until_ms, .. } = state.rollout.trial {
            return Some(format!("the target is on trial, until {until_ms} of {}", state.now_ms));
        }
        let works = |device: &DeviceId| {
            let switched = |host: &&Host| {
                let levels = spec.nodes.get(&host.name).map(|node| &node.fencing);
                levels.is_some_and(|levels| levels.iter().flatten().any(|name| name == device))
            };
            self.hosts.iter().filter(switched).all(|host| host.device_works(device))
        };
        let complains = |node: &NodeState| node.membership == Membership::Online && node.bad_devices.keys().any(works);
        if state.nodes.values().any(complains) {
            return Some("a device that works again counts as broken".into());
        }
        let plan = plan::assign(spec, &state);
        let (changes, fence) = (plan.changes(&state), plan.fence);
        if !changes.is_empty() || !fence.is_empty() {
            return Some(format!("to be committed: {changes:?} {fence:?}"));
        }
        if let Some(wrong) =
            self.wrong_copies(&state).or_else(|| self.unsettled_files()).or_else(|| self.unsettled_guests())
        {
            return Some(wrong);
        }
        let unique = |resource: &ResourceId| spec.clone_of(resource).is_some_and(|(_, clone)| clone.globally_unique);
        for (resource, described) in spec.resources.iter().filter(|(resource, _)| !unique(resource)) {
            let places: BTreeMap<&NodeId, bool> = state
                .assignment
                .iter()
                .filter(|(instance, _)| &instance.resource == resource)
                .map(|(_, assigned)| (&assigned.to.node, assigned.to.role == Role::Promoted))
                .collect();
            let thing = thing_of(resource, described);
            let runs = self.hosts.iter().filter_map(|host| {
                let service = host.services.get(&thing)?;
                (!service.is_nobodys() || places.contains_key(&host.name)).then_some((&host.name, service.promoted))
            });
            let runs: BTreeMap<&NodeId, bool> = runs.collect();
            // Without a host that has the data, it is right that no copy runs.
            let is_there = |node: &NodeId| state.nodes[node].membership == Membership::Online;
            if places.is_empty()
                && state.primaries.get(resource).is_none_or(|primary| primary.joined.iter().any(is_there))
            {
                return Some(format!("{resource} is assigned nowhere: {:?}", plan.verdicts));
            }
            if places != runs {
                return Some(format!("{resource} is to run on {places:?}, and runs on {runs:?}"));
            }
        }
        None
    }

    /// Checks globally unique clones: each copy runs exactly on its assigned node. Several copies may run on one node.
    fn wrong_copies(&self, state: &State) -> Option<String> {
        let unique = |definition: &&Definition| definition.clone.as_ref().is_some_and(|clone| clone.globally_unique);
        for (instance, assigned) in &state.assignment {
            let Some((_, definition)) = state.current_definition(&instance.resource) else { continue };
            let Some(definition) = Some(definition.as_ref()).filter(unique) else { continue };
            let thing = thing_at(instance, definition);
            let runs: Vec<&NodeId> =
                self.hosts.iter().filter(|host| host.services.contains_key(&thing)).map(|host| &host.name).collect();
            if runs != [&assigned.to.node] {
                return Some(format!("{instance} is to run on {}, and runs on {runs:?}", assigned.to.node));
            }
        }
        None
    }

    /// Checks that the cluster follows the last push, unless it has returned from that commit.
    fn unfollowed(&self) -> Option<String> {
        let state = self.newest();
        let followed = state.target.as_ref().map(|target| target.spec);
        if followed == self.pushed || state.rollout.hold_on(&self.spec).is_some() {
            return None;
        }
        Some(format!("git is not followed: {followed:?} instead of {:?}", self.pushed))
    }

    /// Checks how many log entries the cluster wrote while it was idle: at most `most`.
    pub fn check_rest(&mut self, entries: usize, most: usize) {
        if entries > most {
            self.violated(Invariant::Rest, format!("{entries} entries although nothing is to do"));
        }
    }
}
