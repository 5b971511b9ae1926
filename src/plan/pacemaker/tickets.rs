//! Applies tickets: what happens to the resources that depend on a ticket that is not held.
//!
//! This module changes the [`PlanContext`]: it marks such resources as stopped, unmanaged or not promotable, and
//! records the nodes that must be fenced. A running cluster has no tickets, so nothing changes there. See Pacemaker
//! Explained, "Multi-Site Clusters and Tickets".
//!
//! Semantics: without its ticket a resource does not run or, if only its promotion depends on the ticket, is not
//! promoted. `onLoss` says how this is enforced. A ticket that is granted but in standby forces nothing: the default of
//! `onLoss` replaces `Fence` and `Freeze`. An unknown ticket is not held.

use crate::index::ResourceIdx;
use crate::place::context::PlanContext;
use hafen_model::{OnLoss, Reason, Role, Ticket};
use hafen_state::State;

/// The state of a ticket in this cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TicketStatus {
    Held,
    Standby,
    Lost,
}

fn ticket_status(state: &State, ticket: &str) -> TicketStatus {
    match state.tickets.get(ticket) {
        Some(ticket_state) if ticket_state.granted && ticket_state.standby => TicketStatus::Standby,
        Some(ticket_state) if ticket_state.granted => TicketStatus::Held,
        Some(_) | None => TicketStatus::Lost,
    }
}

/// Applies `onLoss` for each ticket that is not held.
pub fn apply_tickets(ctx: &mut PlanContext<'_>) {
    let spec = ctx.spec;
    for ticket in spec.tickets.values() {
        let on_loss = match (ticket_status(ctx.state, &ticket.ticket), ticket.on_loss) {
            (TicketStatus::Held, _) => continue,
            (TicketStatus::Standby, OnLoss::Fence | OnLoss::Freeze) => OnLoss::default_for(ticket.role),
            (TicketStatus::Standby | TicketStatus::Lost, on_loss) => on_loss,
        };
        for resource in &ticket.resources {
            let members = ctx.members(resource);
            apply_ticket_loss(ctx, ticket, on_loss, &members);
        }
    }
}

fn apply_ticket_loss(ctx: &mut PlanContext<'_>, ticket: &Ticket, on_loss: OnLoss, members: &[ResourceIdx]) {
    let affects_only_promotion = ticket.role == Some(Role::Promoted);
    let reason = Reason::NoTicket { ticket: ticket.ticket.clone() };
    let mut is_frozen = false;
    for &member in members {
        let resource_info = &mut ctx.resources[member];
        match on_loss {
            OnLoss::Freeze if !resource_info.claims.is_empty() => {
                is_frozen = true;
                resource_info.is_managed = false;
            }
            OnLoss::Freeze | OnLoss::Demote if affects_only_promotion => {}
            OnLoss::Fence => {
                let dependent_claims = resource_info
                    .claims
                    .iter()
                    .filter(|live_claim| !affects_only_promotion || live_claim.claim.role == Role::Promoted);
                for live_claim in dependent_claims {
                    let message = format!("the ticket {} was lost", ticket.ticket);
                    ctx.ticket_fence_reasons.entry(live_claim.node).or_insert(message);
                }
                if !affects_only_promotion {
                    resource_info.stop_reason = Some(reason.clone());
                }
            }
            OnLoss::Stop | OnLoss::Demote | OnLoss::Freeze => resource_info.stop_reason = Some(reason.clone()),
        }
    }
    if affects_only_promotion && !is_frozen {
        for &member in members {
            if let Some(clone) = ctx.resources[member].clone {
                ctx.clones[clone].lacks_ticket = true;
            }
        }
    }
}
