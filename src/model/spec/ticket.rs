//! Tickets, for clusters at several sites: a ticket is a permission that a site holds or does not hold.

use crate::{ResourceId, Role};
use serde::{Deserialize, Serialize};

/// Resources that may run, or be promoted, only while this site holds the ticket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// The ticket's name, as the ticket manager knows it.
    pub ticket: String,
    /// Resources, groups or clones.
    pub resources: Vec<ResourceId>,
    /// The role that needs the ticket. `Promoted`: only a promotion needs it. None: the resources cannot run at all
    /// without it.
    pub role: Option<Role>,
    pub on_loss: OnLoss,
}

/// What happens to the resources when the site loses the ticket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub enum OnLoss {
    Stop,
    Demote,
    /// Fence the nodes on which the resources run. This is the fastest way to be sure that they stopped.
    Fence,
    /// Leave running resources alone, but start no others.
    Freeze,
}

impl OnLoss {
    /// The default reaction to the loss of a ticket that guards this role.
    pub fn default_for(role: Option<Role>) -> Self {
        if role == Some(Role::Promoted) { Self::Demote } else { Self::Stop }
    }
}
