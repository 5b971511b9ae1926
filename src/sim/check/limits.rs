//! Checks that the number of instances that truly run never exceeds the limit.

use super::{Act, Invariant};
use crate::world::Sim;
use crate::world::agents::Service;
use crate::world::machines::{Daemon, Host};
use hafen_model::{ActionKind, CloneMeta};
use hafen_state::Membership;

impl Act<'_> {
    /// The clone settings that limit this action: those of the committed claim, those in git, and those that were in git
    /// when the action was granted. The highest limit applies.
    fn limits(&self) -> Vec<&CloneMeta> {
        let claim = self.truth.claims.get(&self.key);
        let committed = claim.and_then(|claim| self.truth.definitions.get(&claim.definition));
        let own = committed.map_or(self.request.definition.clone.as_ref(), |definition| definition.clone.as_ref());
        let git = [&self.truth, &self.granted].into_iter().filter_map(|state| {
            let (_, definition) = state.current_definition(&self.key.instance.resource)?;
            definition.clone.as_ref()
        });
        // A service that was started outside a clone stays a single instance, even if git has made it a clone since.
        own.into_iter().chain(git.filter(|_| own.is_some())).collect()
    }
}

impl Sim {
    /// The other hosts on which the thing of an action truly runs, counted from 1. Leaves out services for which the
    /// cluster is not responsible.
    fn others(&self, act: &Act<'_>, promoted: bool) -> Vec<usize> {
        let thing = act.thing();
        // If the acting host was wrongly reported as off, it continues until it learns that. This is the fault of the
        // device, not of the cluster.
        let acting = &self.hosts[act.host];
        if acting.is_excused() {
            return Vec::new();
        }
        // Count a start in progress too, because its service may exist only when the start ends.
        let begins = |machine: &Host| {
            machine.ops.values().any(|doing| {
                let kind = doing.request.kind;
                matches!(kind, ActionKind::Start | ActionKind::MigrateFrom) && doing.thing() == thing
            })
        };
        let runs = |host: &usize| {
            let machine = &self.hosts[*host];
            let service = machine.services.get(&thing);
            let there =
                service.is_some_and(|service| !self.is_excused(act, *host, service) && (service.promoted || !promoted));
            *host != act.host && !machine.is_excused() && (there || (!promoted && begins(machine)))
        };
        (0..self.hosts.len()).filter(runs).map(|host| host + 1).collect()
    }

    /// Whether the cluster is not responsible for a service on a host. There are two cases: an agent reported something
    /// false about it, or an admin started it by hand after the daemon of that host had probed. A daemon probes when it
    /// joins, and this counts only if it joined before the claim of the present action was granted.
    fn is_excused(&self, act: &Act<'_>, host: usize, service: &Service) -> bool {
        let state = self.newest();
        let granted = act.truth.claims.get(&act.key).map(|claim| claim.granted_at);
        let joined = |daemon: &&Daemon| {
            let node = state.nodes.get(&self.hosts[host].name);
            node.is_some_and(|node| {
                let member = node.membership != Membership::Left && granted.is_some_and(|at| node.joined_at < at);
                node.incarnation == daemon.incarnation && member
            })
        };
        let looked = self.hosts[host].daemon.as_ref().filter(joined).map_or(0, |daemon| daemon.started);
        service.excused || service.by_hand.is_some_and(|at| at >= looked)
    }

    pub(super) fn check_start_limit(&mut self, act: &Act<'_>) {
        let others = self.others(act, false);
        let most = |clone: &&CloneMeta| if clone.globally_unique { 1 } else { clone.max as usize };
        let most = act.limits().iter().map(most).max().unwrap_or(1);
        if others.len() + 1 > most {
            self.violated(Invariant::Limits, format!("{} while it runs on n{others:?}", act.what));
        }
    }

    pub(super) fn check_promote_limit(&mut self, act: &Act<'_>) {
        let others = self.others(act, true);
        let most = act.limits().iter().filter_map(|clone| clone.promoted_max).max().unwrap_or(1) as usize;
        if others.len() + 1 > most {
            self.violated(Invariant::Limits, format!("{} while it is promoted on n{others:?}", act.what));
        }
    }
}
