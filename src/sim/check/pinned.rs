//! Checks that a claim keeps its definition: a service is monitored, demoted and stopped with the parameters with which
//! it was started.

use super::{Act, Invariant};
use crate::world::Sim;
use hafen_model::ActionKind;
use hafen_state::{Phase, State};

impl Sim {
    pub(super) fn check_pinned(&mut self, act: &Act<'_>) {
        let request = act.request;
        if request.kind == ActionKind::Reload {
            self.stats.reloads += 1;
            let wanted = act.truth.reloading(&act.key).map(|definition| &definition.resource.params);
            if wanted != Some(&request.definition.resource.params) {
                self.violated(Invariant::Pinned, format!("{} with other parameters than were committed", act.what));
            }
            return;
        }
        let thing = act.thing();
        let Some(service) = self.hosts[act.host].services.get(&thing) else { return };
        // After a failed reload, the service may have the old or the new parameters. The same holds until the end of a
        // reload is reported.
        let reloading = |state: &State| state.claims.get(&act.key).is_some_and(|claim| claim.phase == Phase::Reloading);
        let half = self.checks.half_reloaded.contains(&(act.host, thing));
        let reloads = half || reloading(&act.truth) || reloading(&act.known);
        // A service that was found running is monitored with the current parameters from git.
        let found = act.known.claims.get(&act.key).is_some_and(|claim| claim.found);
        let same = service.params.resource.params == request.definition.resource.params;
        // The cluster does not know the parameters of a service that an admin moved by hand.
        let unknown = service.is_nobodys() || service.moved.is_some();
        if !same && !found && !unknown && !reloads && request.kind != ActionKind::Start {
            self.violated(Invariant::Pinned, format!("{} with other parameters than it was started with", act.what));
        }
    }
}
