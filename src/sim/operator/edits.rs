//! The ordinary kinds of commit. Each names its service by the name that it had in the first commit.

use crate::stateless::add_address;
use crate::world::agents::MISTYPED_PARAMETER;
use hafen_model::{ChangeWindow, ResourceId, Spec, Strength, Weekday};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManifestEdit {
    ChangeParameter(&'static str),
    /// No start of the first service succeeds any more. The second one gets a good parameter.
    MistypeParameter(&'static str, &'static str),
    /// The only change window is on another day.
    AddChangeWindow,
    ChangeTemplate,
    AddService,
    RemoveService(&'static str),
    /// Another service takes its place.
    ReplaceService(&'static str),
    Rename(&'static str),
    AddAddress(&'static str),
    /// A Location makes the service prefer this node to its present one.
    PreferNode(&'static str, &'static str),
    Revert,
}

impl ManifestEdit {
    /// The spec after this edit. None if its service is not there.
    pub fn apply(self, current: &Spec, previous: Option<&Spec>) -> Option<Spec> {
        let mut spec = current.clone();
        match self {
            Self::ChangeParameter(service) => {
                let resource = spec.resources.get_mut(&current_name(current, service)?)?;
                resource.params.entry("size".into()).or_default().push('1');
            }
            Self::MistypeParameter(service, other_service) => {
                spec = Self::ChangeParameter(other_service).apply(current, None)?;
                let resource = spec.resources.get_mut(&current_name(current, service)?)?;
                resource.params.insert(MISTYPED_PARAMETER.into(), "1".into());
            }
            Self::AddChangeWindow => {
                let days = [Weekday::Sun].into();
                spec.cluster.change_windows = vec![ChangeWindow { days, from: 0, to: 60, zone: "UTC".into() }];
            }
            Self::ChangeTemplate => crate::files::change_shared_template(&mut spec)?,
            Self::AddService => {
                let name = format!("new{}", spec.resources.len());
                spec.add_resource(&name);
            }
            Self::RemoveService(service) => remove(&mut spec, &current_name(current, service)?),
            Self::ReplaceService(service) => {
                let successor = format!("{service}-successor");
                rename(&mut spec, &current_name(current, service)?, &successor.as_str().into());
                spec.add_resource(&successor);
            }
            Self::Rename(service) => {
                let name = current_name(current, service)?;
                rename(&mut spec, &name, &format!("{name}2").as_str().into());
            }
            Self::AddAddress(service) => {
                add_address(&mut spec, current_name(current, service)?.as_str(), "192.0.2.90");
            }
            Self::PreferNode(service, node) => {
                let name = current_name(current, service)?;
                spec.add_location(name.as_str(), node, Strength::Preferred, 1_000);
            }
            Self::Revert => spec = previous?.clone(),
        }
        (spec != *current).then_some(spec)
    }
}

pub fn has_mistyped_parameter(spec: &Spec) -> bool {
    spec.resources.values().any(|resource| resource.params.contains_key(MISTYPED_PARAMETER))
}

fn current_name(spec: &Spec, first_name: &str) -> Option<ResourceId> {
    let state_file = format!("/run/{first_name}");
    let found = spec.resources.iter().find(|(_, resource)| resource.params.get("state") == Some(&state_file));
    found.map(|(name, _)| name.clone())
}

fn remove(spec: &mut Spec, name: &ResourceId) {
    spec.resources.remove(name);
    spec.stateless.remove(name);
    spec.clones.retain(|_, clone| clone.resource != *name);
    spec.locations.retain(|_, location| location.resource != *name);
    spec.orders.retain(|_, order| order.first.resource != *name && order.then.resource != *name);
    spec.colocations.retain(|_, rule| rule.resource.resource != *name && rule.with.resource != *name);
}

fn rename(spec: &mut Spec, old_name: &ResourceId, new_name: &ResourceId) {
    if let Some(resource) = spec.resources.remove(old_name) {
        spec.resources.insert(new_name.clone(), resource);
    }
    if spec.stateless.remove(old_name) {
        spec.stateless.insert(new_name.clone());
    }
    let mut references = Vec::from_iter(spec.locations.values_mut().map(|location| &mut location.resource));
    references.extend(spec.clones.values_mut().map(|clone| &mut clone.resource));
    for order in spec.orders.values_mut() {
        references.extend([&mut order.first.resource, &mut order.then.resource]);
    }
    for colocation in spec.colocations.values_mut() {
        references.extend([&mut colocation.resource.resource, &mut colocation.with.resource]);
    }
    for reference in references.into_iter().filter(|reference| *reference == old_name) {
        reference.clone_from(new_name);
    }
}
