//! Tickets: permissions that a site must hold to run certain resources.
//!
//! Input: `rsc_ticket` constraints and the states of the tickets. Output: documents of the spec, and tickets of the
//! state. See Pacemaker Explained, "Multi-Site Clusters and Tickets".
//!
//! Deliberately absent: the consequences of a ticket that is not held (see `plan`).

use super::constraints::{Constraints, role};
use super::rules::is_true;
use crate::xml::El;
use hafen_model::spec::sets;
use hafen_model::{OnLoss, ResourceId, Role, Ticket};
use hafen_state::TicketState;
use std::collections::BTreeMap;

impl<'a> Constraints<'_, 'a> {
    pub fn ticket(&mut self, el: El<'a>, tickets: &mut BTreeMap<String, Ticket>) {
        let Some(name) = el.attr("ticket") else {
            return self.losses.harmless(el, "it names no ticket");
        };
        // Resources that need the ticket for the same role go into one document.
        let mut wanted: Vec<(Option<Role>, Vec<ResourceId>)> = Vec::new();
        let mut add = |role: Option<Role>, names: Vec<&'a str>| {
            let names = names.into_iter().map(ResourceId::new);
            match wanted.iter_mut().find(|(other, _)| *other == role) {
                Some((_, members)) => members.extend(names),
                None => wanted.push((role, names.collect())),
            }
        };
        if let Some(resource) = el.attr("rsc") {
            add(role(el.attr("rsc-role")), self.named(resource));
        }
        for set in el.all("resource_set") {
            add(role(set.attr("role")), self.set_members(set));
        }
        wanted.retain(|(_, resources)| !resources.is_empty());
        if wanted.is_empty() {
            return self.losses.harmless(el, "it names nothing that is configured");
        }
        let parts = wanted.into_iter().map(|(role, resources)| {
            let on_loss = match el.attr("loss-policy") {
                Some("fence") => OnLoss::Fence,
                Some("freeze") => OnLoss::Freeze,
                Some("demote") => OnLoss::Demote,
                Some("stop") => OnLoss::Stop,
                Some(_) | None => OnLoss::usual(role),
            };
            Ticket { ticket: name.to_owned(), resources, role, on_loss }
        });
        sets::insert_all(tickets, el.id(), parts);
    }
}

/// The state of each ticket.
pub(crate) fn states(root: El<'_>) -> BTreeMap<String, TicketState> {
    let tickets = root.child("status").and_then(|status| status.child("tickets"));
    let state = |el: El<'_>| {
        let (granted, standby) = (is_true(el.attr("granted")), is_true(el.attr("standby")));
        (el.id().to_owned(), TicketState { granted, standby })
    };
    tickets.into_iter().flat_map(|tickets| tickets.all("ticket_state")).map(state).collect()
}
