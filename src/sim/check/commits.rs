//! Checks what commits and rollbacks do to services, which it knows by what they run and not by their names.

use super::Invariant;
use crate::world::Sim;
use crate::world::agents::{Thing, thing_of};
use hafen_model::Spec;
use hafen_state::{Command, OverrideKind, STRICT_LEVEL, Scope, State};
use std::collections::BTreeSet;

impl Sim {
    /// Checks that a new target takes no service out of a maintenance or a stop.
    pub(super) fn check_overrides_follow(&mut self, before: &State, state: &State) {
        if before.feature_level < STRICT_LEVEL || before.target == state.target {
            return;
        }
        let Some(all) = state.spec().map(|spec| things(spec)) else { return };
        for kind in [OverrideKind::Maintenance, OverrideKind::Stop] {
            let still = covered(state, &kind);
            if let Some(thing) = covered(before, &kind).iter().find(|it| all.contains(*it) && !still.contains(*it)) {
                self.violated(Invariant::Identity, format!("a commit has ended the {} of {thing}", kind.word()));
            }
        }
    }

    /// Checks the leader's judgements of a target, once the log has accepted them.
    pub(super) fn check_judgement(&mut self, before: &State, command: &Command) {
        match command {
            Command::Overdue { .. } => self.check_automatic_rollback(before),
            Command::TargetRan { .. } => self.check_has_run(before),
            _ => {}
        }
    }

    /// An automatic rollback stops no more than a push may.
    fn check_automatic_rollback(&mut self, before: &State) {
        let Some((spec, good)) = before.spec().zip(before.last_good_spec()) else { return };
        let kept = things(good);
        // The leader cannot know of a service that was still starting when it decided.
        let since_ms = crate::world::WALL + self.checks.written.saturating_sub(DECIDED_WITHIN);
        let mut stopped = BTreeSet::new();
        for (name, resource) in &spec.resources {
            let runs = before
                .claims_of(name)
                .any(|(key, claim)| claim.is_running() && claim.since_ms < since_ms && before.is_online(&key.node));
            if runs && !kept.contains(&thing_of(name, resource)) {
                stopped.insert(name);
            }
        }
        if stopped.len() > spec.cluster.max_removals as usize {
            self.violated(Invariant::Trial, format!("the automatic rollback stops {stopped:?}"));
        }
    }

    /// A target counts as good only if the services run as it says.
    fn check_has_run(&mut self, before: &State) {
        let excused = before.rollout.untried.clone().unwrap_or_default();
        for (key, claim) in before.claims.iter().filter(|(key, _)| !excused.contains(&key.instance.resource)) {
            let pinned = before.definitions.get(&claim.definition);
            let current = before.current_definition(&key.instance.resource).map(|(_, definition)| definition);
            let is_current = pinned.zip(current).is_some_and(|(was, is)| was.resource.params == is.resource.params);
            let runs = claim.is_running() && before.is_online(&key.node);
            if !is_current && runs && before.is_hands_off(&key.instance.resource, &key.node) {
                self.violated(Invariant::Trial, format!("the target counts as good, and {key} runs as before it"));
            }
        }
    }
}

/// The longest time between a leader's decision and the entry for it, ms.
const DECIDED_WITHIN: u64 = 500;

fn things(spec: &Spec) -> BTreeSet<Thing> {
    spec.resources.iter().map(|(name, resource)| thing_of(name, resource)).collect()
}

/// The things of the target that an override of this kind names.
fn covered(state: &State, kind: &OverrideKind) -> BTreeSet<Thing> {
    let mut things = BTreeSet::new();
    let Some(spec) = state.spec() else { return things };
    for o in state.overrides.values().filter(|o| o.kind == *kind) {
        let Scope::Resource(name) = &o.scope else { continue };
        for member in spec.primitives_of(name) {
            things.extend(spec.resources.get(member).map(|resource| thing_of(member, resource)));
        }
    }
    things
}
