//! What happens to the nodes of an imagined cluster, and what they report about themselves.

use super::Hypothesis;
use crate::{ClientLink, ExternalCheckStatus, LinkFault, Membership};
use hafen_model::{BootId, Incarnation, MonitorResult, NodeId, Spec};

impl Hypothesis<'_> {
    /// The leader misses the heartbeats of a node. Returns false if it was lost already, or has left.
    pub fn lose(&mut self, name: &NodeId, reason: &str) -> bool {
        let Some(node) = self.state.nodes.get_mut(name) else { return false };
        if !matches!(node.membership, Membership::Online | Membership::Joining) {
            return false;
        }
        node.mark_suspect(&node.incarnation.boot.clone(), self.state.now_ms, reason);
        self.state.forget_probes_of_removed_services(name, self.state.now_ms);
        self.fail_over_external_primaries(name);
        true
    }

    /// A check of an external service that is new, or has no result yet, passes on all nodes.
    pub fn pass_untried_external_checks(&mut self, spec: &Spec) {
        for (resource, check) in spec.external_checks() {
            let is_deployed = self.state.spec().and_then(|deployed| deployed.external_check(resource)) == Some(check);
            for node in spec.resource_nodes() {
                if !is_deployed || self.state.external_check_status(resource, node).is_none() {
                    let report = self.state.check_reports.entry(node.clone()).or_default();
                    report.external.insert(resource.clone(), ExternalCheckStatus::Passed);
                }
            }
        }
    }

    /// Whatever manages an external service is assumed to replace a primary that is lost.
    fn fail_over_external_primaries(&mut self, lost_node: &NodeId) {
        let Some(spec) = self.state.spec().cloned() else { return };
        for (resource, _) in spec.external_checks().filter(|(_, check)| check.passes_on_one_node) {
            if self.state.external_check_status(resource, lost_node) != Some(&ExternalCheckStatus::Passed) {
                continue;
            }
            for status in self.state.check_reports.values_mut().filter_map(|report| report.external.get_mut(resource)) {
                *status = ExternalCheckStatus::Passed;
            }
        }
    }

    /// The lease of a lost node runs out. Returns false if that concerns no service of `spec`, or has happened already.
    pub fn expire_lease(&mut self, spec: &Spec, name: &NodeId) -> bool {
        let (state, mut ctx) = self.with_context();
        if state.target.is_none() {
            return state.assume_lease_expired(spec, name);
        }
        state.apply_lease_expiry(&mut ctx, name, u64::MAX).is_ok()
    }

    /// The current boot of a node ends, by any kind of evidence.
    pub fn prove_off(&mut self, name: &NodeId) {
        let (state, mut ctx) = self.with_context();
        let Some(boot) = state.nodes.get(name).map(|node| node.incarnation.boot.clone()) else { return };
        // A reboot installs no missing agent, and the next boot would probe with the same result.
        let mut missing_agents = Vec::new();
        for (key, probe) in &state.probes {
            if key.node == *name && probe.reading == MonitorResult::NotInstalled {
                missing_agents.push((key.clone(), probe.clone()));
            }
        }
        state.cancel_fence_attempts_against(name, "the node is off");
        state.end_boot(&mut ctx, name, &boot);
        state.end_lease_expiry_unless_suspect(&mut ctx, name);
        state.probes.extend(missing_agents);
    }

    /// A node joins with a new boot. Nothing that ran on it before still runs.
    pub fn boot(&mut self, name: &NodeId) {
        self.prove_off(name);
        let (state, ctx) = self.with_context();
        let Some(node) = state.nodes.get_mut(name) else { return };
        let boot = BootId::new(format!("boot-{}-of-{name}", node.fenced_boots.len() + 1));
        node.mark_joined(&ctx, Incarnation { boot, counter: 1 }, Membership::Online);
        for (_, probe) in state.probes.iter_mut().filter(|(key, _)| key.node == *name) {
            probe.incarnation = node.incarnation.clone();
        }
    }

    /// A node is online again. It keeps its boot unless that has ended.
    pub fn bring_online(&mut self, name: &NodeId) {
        let (state, mut ctx) = self.with_context();
        let Some(node) = state.nodes.get_mut(name) else { return };
        match node.membership {
            Membership::Online => {}
            Membership::Suspect | Membership::Joining => {
                node.clear_suspicion(ctx.at_ms);
                state.forget_earlier_probes(|_, _, node| node == name);
                state.end_lease_expiry_unless_suspect(&mut ctx, name);
            }
            Membership::Fenced | Membership::Left => self.boot(name),
        }
    }

    pub fn set_quorum(&mut self, has_quorum: bool) {
        self.state.without_quorum = !has_quorum;
    }

    /// An agent sets an attribute of its node, or deletes it.
    pub fn set_attribute(&mut self, node: &NodeId, name: &str, value: Option<&str>) {
        let Some(node) = self.state.nodes.get_mut(node) else { return };
        match value {
            Some(value) => node.attributes.insert(name.to_owned(), value.to_owned()),
            None => node.attributes.remove(name),
        };
    }

    /// A node reports that a link to its clients has failed, or that it works.
    pub fn set_link_fault(&mut self, node: &NodeId, link: &ClientLink, fault: Option<LinkFault>) {
        if let Some(fault) = fault {
            self.state.observations.entry(node.clone()).or_default().link_faults.insert(link.clone(), fault);
        } else if let Some(observations) = self.state.observations.get_mut(node) {
            observations.link_faults.remove(link);
        }
    }
}
