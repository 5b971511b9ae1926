//! The fields of Order, Colocation, Location and Ticket documents, before defaults are applied.

use super::{RawName, RawRule, RawString, RawWeight, documents};
use hafen_model::spec::defaults;
use hafen_model::{Discovery, Influence, OnLoss, OrderAction, OrderStrength, Role, Strength};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

documents! {
    /// An ordering constraint: the action `then` happens after the action `first`. Alternatively, `sets` lists sets of
    /// resources that act one after the other.
    struct RawOrder {
        first: Option<RawOrderFirst>,
        then: Option<RawOrderEnd>,
        /// An alternative to `first` and `then`: the constraint sets act one after the other.
        sets: Option<Vec<RawOrderSet>>,
        /// How strict the order is; default Required.
        strength: Option<OrderStrength>,
        /// The opposite actions happen in the opposite order; default true.
        symmetric: Option<bool>,
    }

    struct RawOrderFirst {
        /// A resource, group or clone.
        resource: Option<RawName>,
        /// An alternative to `resource`: `then` waits for any one of these resources.
        any_of: Option<Vec<RawName>>,
        /// If `first` is a clone, one of its instances is enough, and `then` does not wait for the others; default
        /// false.
        any_copy: Option<bool>,
        /// The action that is ordered; default Start, for `first` and `then`.
        action: Option<OrderAction>,
    }

    struct RawOrderEnd {
        /// A resource, group or clone.
        resource: RawName,
        /// The action that is ordered; default Start, for `first` and `then`.
        action: Option<OrderAction>,
    }

    struct RawOrderSet {
        /// Resources, groups or clones.
        members: Vec<RawName>,
        /// Whether the members of this constraint set act one after the other; default true.
        sequential: Option<bool>,
        /// Whether the next constraint set waits for all members of this one; default true. If false, one member is
        /// enough.
        require_all: Option<bool>,
        /// The action that is ordered; default Start.
        action: Option<OrderAction>,
    }

    /// A colocation constraint: `resource` runs on the same node as `with`, or avoids that node. Alternatively, `sets`
    /// lists sets of resources, each of which is placed with the next set.
    struct RawColocation {
        /// A resource, group or clone.
        resource: Option<RawName>,
        /// The constraint applies only in this role.
        role: Option<Role>,
        with: Option<RawColocationEnd>,
        /// An alternative to `resource` and `with`: each constraint set is placed with the next one.
        sets: Option<Vec<RawColocationSet>>,
        /// Whether the constraint is mandatory or a preference, and whether it attracts or repels; default Required.
        strength: Option<Strength>,
        /// The weight of a Preferred or Avoid constraint: 0 to 999999, or Infinite; default 100.
        weight: Option<RawWeight>,
        /// The name of a node label: the two resources then run on nodes that have the same value of this label. By
        /// default they run on the same node.
        node_label: Option<String>,
        /// Whether `resource` may cause a move of `with`; default: the setting of `resource`.
        influence: Option<Influence>,
    }

    struct RawColocationEnd {
        /// A resource, group or clone.
        resource: RawName,
        /// The constraint applies only in this role.
        role: Option<Role>,
    }

    struct RawColocationSet {
        /// Resources, groups or clones.
        members: Vec<RawName>,
        /// Whether each member is placed with the member before it (default true); Forbidden and Avoid keep all members
        /// apart. If true, only the first member is tied to the last member of the next constraint set.
        sequential: Option<bool>,
        /// The constraint applies only in this role.
        role: Option<Role>,
        /// The strength of the colocation between the members of this constraint set; default: the strength of the
        /// whole constraint.
        strength: Option<Strength>,
        /// The weight between the members of this constraint set, if their strength is Preferred or Avoid.
        weight: Option<RawWeight>,
    }

    /// The nodes on which a resource runs or does not run.
    struct RawLocation {
        /// A resource, group or clone.
        resource: RawName,
        /// The selected nodes: names, `matchLabels` or a `rule`.
        nodes: RawSelector,
        /// The constraint applies only in this role.
        role: Option<Role>,
        /// Whether the constraint is mandatory or a preference, and whether it attracts or repels; default Required.
        strength: Option<Strength>,
        /// The weight of a Preferred or Avoid constraint: 0 to 999999, or Infinite; default 100. With `0` the
        /// constraint only allows the node, which matters if the Cluster has `symmetric: false`.
        weight: Option<RawWeight>,
        /// An alternative to `weight`: the name of a label or attribute that holds each node's weight. A node that
        /// lacks it may not run the resource.
        weight_from: Option<String>,
        /// Whether the selected nodes are probed for the resource before it is started; default Always.
        discovery: Option<Discovery>,
    }

    /// Resources that may run, or be promoted, only while this site holds the ticket.
    struct RawTicket {
        /// The ticket's name, as the ticket manager knows it.
        ticket: String,
        /// Resources, groups or clones.
        resources: Vec<RawName>,
        /// The role that needs the ticket. With Promoted only promotion needs it; by default the resources need it to
        /// run at all.
        role: Option<Role>,
        /// What happens to the resources when the site loses the ticket; default Stop, or Demote if `role` is Promoted.
        on_loss: Option<OnLoss>,
    }

    /// Selects nodes by their labels or by a rule.
    struct RawNodes {
        /// A node must have all these labels with these values.
        match_labels: Option<BTreeMap<String, RawString>>,
        /// A condition on labels, on attributes that agents set, and on the time.
        rule: Option<RawRule>,
    }
}

#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum RawSelector {
    Names(Vec<RawName>),
    Nodes(Box<RawNodes>),
}

impl RawLocation {
    pub fn strength(&self) -> Strength {
        self.strength.unwrap_or(defaults::STRENGTH)
    }
}
