//! The files of a set around an action. The runner calls [`Keeper::lay`], and then [`Keeper::took_over`] or
//! [`Keeper::fall_back`]. A job has prepared them, so a failover renders nothing and checks nothing.

use super::machine::Step;
use super::survey::digest;
use super::{Ledger, Machine, Progress, Records};
use hafen_model::{ActionKind, Digest, Epoch, Role, SetId, WithFiles};
use std::sync::Arc;

pub const DIED_ON_TRIAL: &str = "the service failed right after it took them";

/// The files that a service will have read once its action has succeeded. None: it is unknown.
#[derive(Debug, Clone, Copy)]
pub struct Laid(Option<Digest>);

pub struct Keeper<'a, M> {
    pub(super) machine: &'a mut M,
    pub(super) id: SetId,
    pub(super) ledger: Arc<Ledger>,
    pub(super) progress: Progress,
}

impl<'a, M: Machine> Keeper<'a, M> {
    pub fn open(machine: &'a mut M, id: SetId) -> Step<Self> {
        let Records { ledger, progress } = machine.records(&id)?;
        Ok(Self { machine, id, ledger, progress })
    }

    /// Puts the files in place for an action under the claim with this epoch.
    pub fn lay(&mut self, kind: ActionKind, epoch: Option<Epoch>, with: &WithFiles) -> Step<Laid> {
        let starts = kind == ActionKind::Start;
        if starts && with.died && self.progress.trying && self.progress.started != epoch && self.has_files_on_trial() {
            self.fall_back(DIED_ON_TRIAL)?;
        }
        // A check may pass only now, with the address up or the file system mounted.
        let approved = if starts { self.approve() } else { Ok(()) };
        let ledger = Arc::clone(&self.ledger);
        // A new role brings no new version with it: a failover is no time to try one.
        let present = ledger.former.as_ref().filter(|former| {
            matches!(kind, ActionKind::Promote | ActionKind::Demote) && self.progress.version == Some(digest(former))
        });
        let Some(version) = present.or(ledger.usable()) else {
            return approved.and(Err("its files could not be prepared; `hafen status` says why".into()));
        };
        let agreed = version.roles().any(|files| self.progress.taken == Some(digest(files)));
        self.install(version, with.role)?;
        if starts && self.progress.started != epoch {
            // Only the first try counts: a repeated start may find the service running with other files.
            self.note(|now| (now.started, now.taken, now.promoted) = (epoch, now.laid, None))?;
        }
        let reads = !starts && (agreed || with.reaction.is_some());
        Ok(Laid(if reads { self.progress.laid } else { self.progress.taken }))
    }

    /// The action has succeeded.
    pub fn took_over(&mut self, laid: Laid, role: Role) -> Step {
        let promoted = if role == Role::Promoted { self.invocation()? } else { None };
        let trying = self.has_files_on_trial();
        self.note(|progress| (progress.taken, progress.promoted, progress.trying) = (laid.0, promoted, trying))
    }

    fn has_files_on_trial(&self) -> bool {
        self.ledger.is_on_trial() && self.progress.version == self.ledger.newest.as_ref().map(digest)
    }

    /// The action has failed; after a start, the service was stopped. True: try once more, with the former files.
    pub fn fall_back(&mut self, why: &str) -> Step<bool> {
        let on_trial = self.has_files_on_trial();
        self.note(|progress| progress.started = progress.started.filter(|_| !on_trial))?;
        // If the former files fail too, the new ones are not to blame.
        self.save(|ledger| ledger.refused = on_trial.then(|| ledger.scrub(why.to_owned())))?;
        Ok(on_trial)
    }

    pub(super) fn invocation(&self) -> Step<Option<String>> {
        let unit = self.ledger.newest.as_ref().and_then(|version| version.unit.as_ref());
        unit.map_or(Ok(None), |unit| self.machine.invocation(unit))
    }
}
