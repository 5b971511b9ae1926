//! Finds the services of hafen's manifests that a Pacemaker manages too.

use crate::ImportError;
use crate::config::runnable::equivalent_unit;
use hafen_model::spec::exclusive::ExclusiveObject;
use hafen_model::{AgentRef, Resource, ResourceId, Spec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The resources that a Pacemaker may start or stop. A disabled one counts, because Pacemaker stops it if it finds it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ManagedServices(BTreeMap<ResourceId, Resource>);

/// Two resources are one service if they share one of these.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Identity {
    Name(ResourceId, AgentRef),
    Unit(String),
    Object(ExclusiveObject),
}

impl ManagedServices {
    pub fn from_cib(text: &str, now_secs: i64) -> Result<Self, ImportError> {
        let crate::CibImport { spec, state, .. } = crate::import(text, Some(now_secs))?;
        let mut resources = spec.resources.clone();
        resources.retain(|name, _| spec.nodes.keys().any(|node| !state.is_unmanaged_in_spec(&spec, name, node)));
        Ok(Self(resources))
    }

    /// The resources of a spec that are among these services.
    pub fn find_in(&self, spec: &Spec) -> BTreeSet<ResourceId> {
        let mut found = BTreeSet::new();
        if self.0.is_empty() {
            return found;
        }
        let managed = BTreeSet::from_iter(self.0.iter().flat_map(|(name, resource)| identities(spec, name, resource)));
        for (name, resource) in &spec.resources {
            if identities(spec, name, resource).iter().any(|identity| managed.contains(identity)) {
                found.insert(name.clone());
            }
        }
        found
    }
}

fn identities(spec: &Spec, name: &ResourceId, resource: &Resource) -> Vec<Identity> {
    let mut identities = Vec::from_iter(spec.exclusive_objects(resource).into_iter().map(Identity::Object));
    let agent = match &resource.agent {
        AgentRef::Foreign { class, name, .. } => equivalent_unit(class, name),
        AgentRef::Ocf { .. } | AgentRef::Systemd { .. } => None,
    };
    identities.push(match agent.as_ref().unwrap_or(&resource.agent) {
        AgentRef::Systemd { unit } => Identity::Unit(unit.trim_end_matches(".service").to_owned()),
        // The import replaces this agent by a VirtualMachine.
        agent if agent.is_guest() => {
            Identity::Name(name.clone(), AgentRef::Ocf { provider: "heartbeat".into(), name: "VirtualDomain".into() })
        }
        agent => Identity::Name(name.clone(), agent.clone()),
    });
    identities
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::nvpair;

    fn configuration(options: &str, resources: &str) -> String {
        format!(
            r#"<configuration><crm_config><cluster_property_set id="o">{}{options}</cluster_property_set></crm_config>
            <nodes><node id="1" uname="a"/></nodes><resources>{resources}</resources></configuration>"#,
            nvpair("stonith-enabled", "false")
        )
    }

    #[test]
    fn a_service_is_found_under_another_name_unless_pacemaker_leaves_it_alone() {
        let resources = format!(
            r#"<primitive id="ip" class="ocf" type="IPaddr2"><instance_attributes id="i">{}</instance_attributes></primitive>
            <primitive id="mail" class="lsb" type="postfix"/><primitive id="job" class="ocf" type="Dummy"/>
            <primitive id="web" class="systemd" type="apache2"/>
            <primitive id="free" class="ocf" type="Dummy"><meta_attributes id="m">{}</meta_attributes></primitive>"#,
            nvpair("ip", "192.0.2.80"),
            nvpair("is-managed", "false")
        );
        let rewritten = resources
            .replace(r#"primitive id="ip""#, r#"primitive id="address""#)
            .replace(r#""mail" class="lsb" type="postfix""#, r#""smtp" class="systemd" type="postfix.service""#)
            .replace("apache2", "nginx");
        let spec = crate::import(&configuration("", &rewritten), None).unwrap().spec;
        let find =
            |options: &str| ManagedServices::from_cib(&configuration(options, &resources), 0).unwrap().find_in(&spec);
        assert_eq!(find(""), ["address", "job", "smtp"].map(ResourceId::from).into());
        assert_eq!(find(&nvpair("maintenance-mode", "true")), BTreeSet::new());
    }
}
