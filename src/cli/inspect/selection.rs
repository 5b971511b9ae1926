//! The node or service that a user names to see only its part of the status or of the events.

use hafen_api::report::text::resource_of;
use hafen_api::types::{EventView, ProblemView, StatusView};
use hafen_api::{ApiError, ErrorCode};
use std::collections::BTreeSet;

pub struct Selection {
    name: String,
    is_node: bool,
    /// The resource itself or the members of a group or clone, with their addresses and volumes.
    resources: BTreeSet<String>,
}

impl Selection {
    pub fn new(name: &str, status: &StatusView) -> Self {
        let mut services = BTreeSet::from([name]);
        for group in status.groups.iter().filter(|group| group.name == name) {
            services.extend(group.members.iter().map(String::as_str));
        }
        let mut resources = BTreeSet::new();
        for resource in status.resources.iter().map(|row| row.resource()) {
            let owner = hafen_manifest::service_of_address(resource);
            if services.contains(resource) || owner.is_some_and(|owner| services.contains(owner)) {
                resources.insert(resource.to_owned());
            }
        }
        for disk in &status.disks {
            let owner = disk.volume.as_ref().and_then(|volume| volume.service.as_deref());
            if owner.is_some_and(|owner| services.contains(owner)) {
                resources.insert(disk.guest.clone());
            }
        }
        Self { name: name.to_owned(), is_node: status.nodes.iter().any(|node| node.name == name), resources }
    }

    pub fn ensure_exists(&self) -> Result<(), ApiError> {
        if self.is_node || !self.resources.is_empty() {
            return Ok(());
        }
        let message = format!("there is no node, resource, group or clone `{}`", self.name);
        Err(ApiError::new(ErrorCode::NoSuchObject, message).hint("`hafen status` lists the names"))
    }

    pub fn is_node(&self, name: &str) -> bool {
        self.is_node && self.name == name
    }

    /// A resource that was removed still has events.
    pub fn has_resource(&self, name: &str) -> bool {
        self.name == name || self.resources.contains(name)
    }

    pub fn has_event(&self, event: &EventView) -> bool {
        match &event.instance {
            _ if event.node.as_deref().is_some_and(|node| self.is_node(node)) => true,
            Some(instance) if !self.is_node => self.has_resource(resource_of(instance)),
            Some(_) | None => self.is_named_in(&event.text),
        }
    }

    pub fn has_problem(&self, problem: &ProblemView) -> bool {
        [&problem.what].into_iter().chain(&problem.subject).chain(&problem.affects).any(|text| self.is_named_in(text))
    }

    /// Many events and problems exist only as sentences. A match by chance shows one line too many, and decides nothing.
    pub fn is_named_in(&self, text: &str) -> bool {
        let mut words = text.split(|character: char| !character.is_alphanumeric() && !"-_.".contains(character));
        words.any(|word| self.has_resource(word.trim_end_matches('.')))
    }
}
