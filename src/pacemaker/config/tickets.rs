//! Tickets: permissions that a site must hold to run certain resources.
//!
//! Each `rsc_ticket` constraint becomes Ticket documents in the spec, and each `ticket_state` element becomes an entry
//! in the state. See Pacemaker Explained, "Multi-Site Clusters and Tickets".
//!
//! The `plan` crate, not this module, decides what happens if the site does not hold a ticket.

use super::constraints::{ConstraintReader, consume_role};
use super::rules::is_true;
use crate::xml::XmlElement;
use hafen_model::spec::constraint_sets;
use hafen_model::{OnLoss, ResourceId, Role, Ticket};
use hafen_state::TicketState;
use std::collections::BTreeMap;

impl<'a> ConstraintReader<'_, 'a> {
    pub fn read_ticket(&mut self, element: XmlElement<'a>, tickets: &mut BTreeMap<String, Ticket>) {
        let Some(name) = element.consume_attr("ticket") else {
            return self.omissions.drop_harmless_element(element, "it does not name a ticket");
        };
        let mut roles_and_resources = Vec::new();
        if let Some(resource) = element.consume_attr("rsc") {
            roles_and_resources.push((consume_role(element, "rsc-role"), self.resolve_resource_or_tag(resource)));
        }
        for set in element.children_named("resource_set") {
            roles_and_resources.push((consume_role(set, "role"), self.resource_set_members(set)));
        }
        // Resources that need the Pacemaker ticket for the same role go into one document.
        let mut resources_by_role: Vec<(Option<Role>, Vec<ResourceId>)> = Vec::new();
        for (role, names) in roles_and_resources {
            let resources = names.into_iter().map(ResourceId::new);
            match resources_by_role.iter_mut().find(|(other, _)| *other == role) {
                Some((_, members)) => members.extend(resources),
                None => resources_by_role.push((role, resources.collect())),
            }
        }
        resources_by_role.retain(|(_, resources)| !resources.is_empty());
        if resources_by_role.is_empty() {
            return self.omissions.drop_harmless_element(element, "it refers to nothing that exists in the CIB");
        }
        let documents = resources_by_role.into_iter().map(|(role, resources)| {
            let on_loss = element.parse_attr("loss-policy", parse_loss_policy).unwrap_or(OnLoss::default_for(role));
            Ticket { ticket: name.to_owned(), resources, role, on_loss }
        });
        constraint_sets::insert_with_numbered_names(tickets, element.id(), documents);
    }
}

fn parse_loss_policy(text: &str) -> Option<OnLoss> {
    Some(match text {
        "fence" => OnLoss::Fence,
        "freeze" => OnLoss::Freeze,
        "demote" => OnLoss::Demote,
        "stop" => OnLoss::Stop,
        _ => return None,
    })
}

/// Reads whether each Pacemaker ticket is granted or in standby, by the ticket's name.
pub(crate) fn read_ticket_states(root: XmlElement<'_>) -> BTreeMap<String, TicketState> {
    let tickets = root.child("status").and_then(|status| status.child("tickets"));
    let mut states = BTreeMap::new();
    for element in tickets.into_iter().flat_map(|tickets| tickets.children_named("ticket_state")) {
        let state =
            TicketState { granted: is_true(element.attr("granted")), standby: is_true(element.attr("standby")) };
        states.insert(element.id().to_owned(), state);
    }
    states
}
