//! Lists where the planner can behave like Pacemaker instead of following its own rules.
//!
//! Two things switch such behaviour on. `scoring: Pacemaker` in the Cluster document makes an imported cluster choose
//! the nodes that Pacemaker chose. A preview ([`transition`](crate::transition())) also plans the actions that
//! Pacemaker would report; a running cluster never plans like that.
//!
//! The rest of the planner knows neither switch. It asks [`Quirks::has`], and calls [`scoring`](super::scoring) for
//! computations that only Pacemaker has. `make conformance-random` compares the results with Pacemaker's.

use hafen_model::{Scoring, Spec};

/// One respect in which Pacemaker differs from hafen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quirk {
    /// Any negative score bans a node, not only minus infinity.
    NegativeScoreBans,
    /// Units take capacity in their turn. Running instances reserve none, and large units do not come first.
    NoReservations,
    /// The first members of a group start even if later ones cannot, so constraints on later members do not bind them.
    PartialGroups,
    /// Colocations apply by kind and name of their resources, not by strength.
    ColocationsByName,
    /// Each copy of a clone is scored and placed by itself, and counts by itself for its dependants.
    PerInstanceScores,
    /// The preferences of dependants reach their primary by other rules, and are rounded differently.
    DependantPreferences,
    /// Colocations of the promoted role also affect where copies run, and whether they may be promoted.
    PromotionColocations,

    /// A live migration is planned as a stop and a start, and one that has begun always goes on.
    MigrationAsMove,
    /// Nothing is unknown: a start that has begun has succeeded, and a lost node needs no probe.
    NothingIsUnknown,
    /// Failed instances count as active, and all instances of a resource that is active twice are treated alike.
    MultipleActiveAsWhole,
    /// Starts and stops spread along order constraints by other rules.
    RestartPropagation,
    /// It does not matter whether an instance was started as a clone, as promotable, or as a systemd unit.
    IgnoresStartDefinition,
    /// Only active, managed resources are sticky. There is no assignment from which they could drift.
    StickyOnlyWhileActive,
    /// A colocation with the promoted role implies no order.
    NoImpliedOrders,

    /// A resource that is migrating sticks to neither node. Needs both switches.
    NotStickyWhileMigrating,
}

/// The quirks that apply to one plan.
#[derive(Debug, Clone, Copy)]
pub struct Quirks {
    pacemaker_scoring: bool,
    preview: bool,
}

impl Quirks {
    /// The quirks with which a cluster runs this spec.
    pub fn for_cluster(spec: &Spec) -> Self {
        Self { pacemaker_scoring: spec.cluster.scoring == Scoring::Pacemaker, preview: false }
    }

    /// The quirks for a preview of what Pacemaker would do.
    pub fn for_preview(spec: &Spec) -> Self {
        Self { preview: true, ..Self::for_cluster(spec) }
    }

    #[inline(always)]
    pub fn has(self, quirk: Quirk) -> bool {
        match quirk {
            Quirk::NegativeScoreBans
            | Quirk::NoReservations
            | Quirk::PartialGroups
            | Quirk::ColocationsByName
            | Quirk::PerInstanceScores
            | Quirk::DependantPreferences
            | Quirk::PromotionColocations => self.pacemaker_scoring,
            Quirk::MigrationAsMove
            | Quirk::NothingIsUnknown
            | Quirk::MultipleActiveAsWhole
            | Quirk::RestartPropagation
            | Quirk::IgnoresStartDefinition
            | Quirk::StickyOnlyWhileActive
            | Quirk::NoImpliedOrders => self.preview,
            Quirk::NotStickyWhileMigrating => self.preview && self.pacemaker_scoring,
        }
    }
}
