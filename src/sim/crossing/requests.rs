//! Checks the answer to a request. If it is accepted, the cluster does what was printed. If it is refused, that is
//! necessary, and ends when its advice is followed.

use crate::check::Finding;
use crate::check::Violation;
use crate::faults::Fault;
use crate::operator::{Accepted, Force, Refused, Request, has_mistyped_parameter};
use crate::world::Sim;
use hafen_model::{NodeId, ResourceId, Role, Spec};
use hafen_operator::report::planned::plan_view;
use hafen_operator::report::text::resource_of;
use hafen_operator::types::{FenceKind, Impact, Operation, PlanView, WaitFor};
use hafen_state::{Claim, Phase, State};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The resources that are stopped or demoted, each with its node.
type Interruptions = BTreeSet<(ResourceId, NodeId)>;

impl Sim {
    pub(super) fn send_and_check(&mut self, request: &Request) -> Result<(), Violation> {
        let first_index = self.states.len() - 1;
        match self.send_noted(request, Force::No) {
            Ok(accepted) => {
                self.run_until_rest()?;
                for finding in self.findings_after(request, &accepted, first_index) {
                    self.report_finding(finding);
                }
            }
            Err(refused) => {
                if let Some(finding) = self.check_refusal(request, refused) {
                    self.report_finding(finding);
                }
            }
        }
        self.take_violation()
    }

    fn send_noted(&mut self, request: &Request, force: Force) -> Result<Accepted, Refused> {
        self.trace_fault(|| request.to_string());
        let accepted = self.send_request(request, force)?;
        self.note_fault(Fault::Request(request.clone()));
        Ok(accepted)
    }

    fn findings_after(&self, request: &Request, accepted: &Accepted, first_index: usize) -> Vec<Finding> {
        let (before, after) = (&self.states[first_index], self.newest_state());
        let (Some(spec), Some(next_spec)) = (before.spec(), after.spec()) else { return Vec::new() };
        if after.rollout.rolled_back.last() != before.rollout.rolled_back.last()
            && *request != Request::Command(Operation::Rollback)
        {
            return Vec::from_iter((!has_mistyped_parameter(&self.spec)).then_some(Finding::GoodCommitRolledBack));
        }
        let planned = planned_interruptions(accepted.plan(before));
        let is_excused = self.needs_node_without_agents(&accepted.wait_for, &planned, next_spec)
            || planned.iter().any(|(resource, _)| self.is_dependency_away(resource));
        let mut findings = Vec::new();
        if !is_excused && !self.has_reached(&accepted.wait_for, next_spec) {
            findings.push(Finding::GoalMissed { goal: format!("{:?}", accepted.wait_for) });
        }
        // No plan can know when a lost node returns.
        let has_node_returned = after.nodes.keys().any(|node| after.is_online(node) && !before.is_online(node));
        if matches!(request, Request::Fencing { .. }) || has_node_returned {
            return findings;
        }
        let performed = performed_interruptions(&self.states[first_index..]);
        let is_online = |(_, node): &&(ResourceId, NodeId)| before.is_online(node) && after.is_online(node);
        for (resource, node) in (&performed - &planned).iter().filter(is_online) {
            findings.push(Finding::Unannounced { instance: format!("{resource}@{node}") });
        }
        if is_excused {
            return findings;
        }
        let added = &planned - &planned_interruptions(plan_view(spec, before));
        for (resource, node) in (&added - &performed).iter().filter(is_online) {
            findings.push(Finding::NotCarriedOut { instance: format!("{resource}@{node}") });
        }
        findings
    }

    /// Whether a request needs an operation that its node cannot run, as "Where safety wins" says.
    fn needs_node_without_agents(&self, goal: &WaitFor, planned: &Interruptions, spec: &Spec) -> bool {
        if let WaitFor::RunsOn { node, .. } | WaitFor::PromotedOn { node, .. } = goal
            && !self.can_run_agents(self.host_index(&node.as_str().into()))
        {
            return true;
        }
        planned.iter().any(|(_, node)| !self.can_run_agents(self.host_index(node)))
            || spec.resources.keys().any(|name| self.is_unprobed_by_host_without_agents(spec, name))
    }

    /// Judges by what truly runs.
    fn has_reached(&self, goal: &WaitFor, spec: &Spec) -> bool {
        let host_of = |node: &String| self.host_index(&node.as_str().into());
        let answering_host = |instance: &String| self.answering_host(spec, &resource_of(instance).into());
        match goal {
            WaitFor::NodeEmpty { node } => self.hosts[host_of(node)].services.is_empty(),
            WaitFor::RunsOn { instances, node } | WaitFor::PromotedOn { instances, node } => {
                instances.iter().all(|instance| answering_host(instance) == Some(host_of(node)))
            }
            WaitFor::GoneFrom { instances, node } => {
                instances.iter().all(|instance| answering_host(instance) != Some(host_of(node)))
            }
            WaitFor::Stopped { resources } => resources.iter().all(|resource| answering_host(resource).is_none()),
            WaitFor::Updated { clone } => !self.newest_state().is_updating(spec, &clone.as_str().into()),
            // The clients wait for these starts.
            WaitFor::Started { .. } | WaitFor::StoppedForRestart { .. } => true,
            WaitFor::Nothing
            | WaitFor::Attempt { .. }
            | WaitFor::BootEnded { .. }
            | WaitFor::BackAfter { .. }
            | WaitFor::Other => true,
        }
    }

    /// Tries the option and the advice on copies of the cluster.
    fn check_refusal(&self, request: &Request, refused: Refused) -> Option<Finding> {
        if refused.can_be_forced && !refused.is_policy && !self.is_accepted_soon(request) {
            let is_needless = self.is_harmless(request, Force::Yes) || self.is_harmless_after_cleanup(request);
            if is_needless {
                return Some(Finding::NeedlessRefusal { request: request.clone(), text: refused.text });
            }
        }
        let advice = self.advised_requests(&refused.text);
        // Only a commit repairs a wrong parameter, and the advice says to fix the cause first.
        if advice.is_empty() || self.newest_state().spec().is_some_and(|spec| has_mistyped_parameter(spec)) {
            return None;
        }
        let mut copy = self.clone();
        let mut has_followed = false;
        for advised in &advice {
            has_followed |= copy.send_noted(advised, Force::No).is_ok();
            copy.run_until_rest().ok()?;
        }
        let outlasts_advice = copy.send_noted(request, Force::No).is_err_and(|again| again == refused);
        (has_followed && outlasts_advice).then_some(Finding::AdviceDoesNotHelp { text: refused.text })
    }

    /// A node may be just about to join.
    fn is_accepted_soon(&self, request: &Request) -> bool {
        let mut copy = self.clone();
        copy.run_until_rest().is_ok() && copy.send_noted(request, Force::No).is_ok()
    }

    /// A cleanup repairs nothing, so hafen could have found that out by itself.
    fn is_harmless_after_cleanup(&self, request: &Request) -> bool {
        let mut copy = self.clone();
        copy.run_command(Operation::Cleanup { resource: None, node: None })
            && copy.run_until_rest().is_ok()
            && copy.is_harmless(request, Force::No)
    }

    /// Whether a request is accepted, does what it should, and leaves every service running.
    fn is_harmless(&self, request: &Request, force: Force) -> bool {
        let mut copy = self.clone();
        let Ok(accepted) = copy.send_noted(request, force) else { return false };
        if copy.run_until_rest().is_err() {
            return false;
        }
        let (before, after) = (self.newest_state(), copy.newest_state());
        let Some(next_spec) = after.spec().filter(|spec| copy.has_reached(&accepted.wait_for, spec)) else {
            return false;
        };
        let has_acted = before.claims != after.claims && before.rollout.rolled_back == after.rollout.rolled_back;
        let is_served = |name: &ResourceId| {
            let was_down = before
                .spec()
                .is_some_and(|spec| spec.resources.contains_key(name) && self.answering_host(spec, name).is_none());
            was_down || copy.answering_host(next_spec, name).is_some()
        };
        has_acted && next_spec.resources.keys().all(is_served)
    }

    /// The commands in a refusal that change something.
    fn advised_requests(&self, text: &str) -> Vec<Request> {
        let mut requests = Vec::new();
        for quoted in text.split('`').skip(1).step_by(2) {
            let words = Vec::from_iter(quoted.split_whitespace());
            let operation = match words[..] {
                ["hafen", "fence", "confirm", node, ..] => Operation::ConfirmOff { node: node.into(), boot: None },
                ["hafen", "fence", node] => {
                    requests.push(Request::Fencing { host: self.host_index(&node.into()), kind: FenceKind::Fence });
                    continue;
                }
                ["hafen", "cleanup", resource, ..] => {
                    Operation::Cleanup { resource: Some(resource.into()), node: None }
                }
                ["hafen", "undrain", node] => Operation::Undrain { node: node.into() },
                ["hafen", "start", resource] => Operation::Start { resource: resource.into() },
                ["hafen", "stop", resource] | ["hafen", "vm", "stop", resource] => {
                    Operation::Stop { resource: resource.into() }
                }
                ["hafen", "move", resource, "--clear"] => Operation::Unmove { resource: resource.into() },
                ["hafen", "resume"] => Operation::Resume,
                _ => continue,
            };
            requests.push(Request::Command(operation));
        }
        requests
    }
}

fn planned_interruptions(plan: PlanView) -> Interruptions {
    let mut interruptions = Interruptions::new();
    for action in plan.actions {
        if matches!(action.impact, Impact::Stop | Impact::Restart | Impact::Move | Impact::Migrate | Impact::Demote)
            && let Some(node) = action.from.or(action.node)
        {
            interruptions.insert((resource_of(&action.object).into(), node.as_str().into()));
        }
    }
    interruptions
}

fn performed_interruptions(states: &[Arc<State>]) -> Interruptions {
    let mut interruptions = Interruptions::new();
    let mut started_claims = BTreeSet::new();
    for pair in states.windows(2) {
        for (key, claim) in pair[0].claims.iter().filter(|(_, claim)| claim.failure.is_none()) {
            if claim.is_running() || claim.granted_at <= states[0].index {
                started_claims.insert(claim.epoch);
            }
            // The plan could not know this claim, and no client has used its service.
            if !started_claims.contains(&claim.epoch) {
                continue;
            }
            // Nothing has run under such a claim.
            if claim.phase == Phase::Starting && pair[1].was_agent_not_run(key) {
                continue;
            }
            let is_demoted = |next: &Claim| claim.role == Role::Promoted && next.role != Role::Promoted;
            if pair[1].claims.get(key).is_none_or(is_demoted) {
                interruptions.insert((key.instance.resource.clone(), key.node.clone()));
            }
        }
    }
    interruptions
}
