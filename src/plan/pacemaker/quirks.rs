//! Lists where the planner can behave like Pacemaker instead of following its own rules.
//!
//! Three things switch such behaviour on. `scoring: Pacemaker` in the Cluster document makes an imported cluster choose
//! the nodes that Pacemaker chose. A preview ([`transition`](crate::transition())) also plans the actions that
//! Pacemaker would report; a running cluster never plans like that. A state from a CIB has what only Pacemaker can run.
//!
//! The rest of the planner does not read these settings. It asks [`Quirks::has`], and calls the other modules of
//! [`pacemaker`](super) for computations that only Pacemaker has. `make conformance-random` compares the results with
//! Pacemaker's.

use hafen_model::{Scoring, Spec};
use hafen_state::{State, StateOrigin};

/// One respect in which Pacemaker differs from hafen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quirk {
    /// Any negative score bans a node, not only minus infinity.
    NegativeScoreBans,
    /// Running instances reserve no capacity: whichever resource is placed first takes it. Large resources are not
    /// placed first.
    NoCapacityReservations,
    /// The first members of a group start even if later members cannot. A ban or colocation of a later member does not
    /// keep the earlier members from starting.
    GroupsMayStartPartially,
    /// Colocations apply by kind and name of their resources, not by strength.
    ColocationsSortedByName,
    /// Each replica of a clone is scored and placed separately. It also counts separately for colocated resources.
    ReplicasScoredSeparately,
    /// Colocated resources pass their location preferences on by Pacemaker's rules, which also round scaled scores
    /// differently.
    ColocatedPreferenceScaling,
    /// Colocations of the promoted role also affect where replicas run, and whether they may be promoted.
    PromotedColocationsAffectPlacement,

    /// A live migration is planned as a stop and a start, and one that has begun always goes on.
    MigrationPlannedAsStopStart,
    /// The planner never waits for an unknown outcome: a start that has begun counts as successful, and a lost node
    /// needs no probe.
    AssumesPendingActionsSucceed,
    /// Failed instances count as active, and all instances of a resource that is active twice are treated alike.
    MultipleActiveAffectsAllInstances,
    /// Restarts spread along order constraints by Pacemaker's rules. For example, even the first start of a resource
    /// restarts the resources that require it.
    RestartPropagation,
    /// It does not matter whether an instance was started as a clone, as promotable, or as a systemd unit.
    IgnoresDefinitionUsedAtStart,
    /// Only active, managed resources are sticky. The committed assignment is ignored, so there is no drift either.
    StickyOnlyWhileActive,
    /// A colocation with the promoted role implies no order.
    NoOrderFromPromotedColocation,
    /// An address may go to an instance of a clone that does not run yet, and starts after all instances.
    AddressWaitsForWholeClone,
    /// The maintenance of a node or of a resource does not prevent fencing.
    FencesInMaintenance,
    /// A start does not wait for an unrelated resource to give up capacity, an address or a device.
    StartsWaitOnlyForConstraints,

    /// A node on which a resource has reached its failure threshold stays banned, even if no other node is left.
    FailureThresholdIsFinal,
    /// A stop does not wait for the fencing of a lost node on which a dependent resource may run.
    StopsIgnoreLostDependants,
    /// Remote nodes, bundles and the other things that hafen cannot run are probed and used.
    RunsUnsupportedResources,
    /// A member of a cloned group that is banned from every node stops the members before it too.
    BannedMemberStopsClonedGroup,
    /// A node is fenced for a failed operation even if that costs the quorum.
    FailureFencingIgnoresQuorum,

    /// A resource that is migrating sticks to neither node. Applies only in a preview with `scoring: Pacemaker`.
    NotStickyWhileMigrating,
}

/// The quirks that apply to one plan.
#[derive(Debug, Clone, Copy)]
pub struct Quirks {
    uses_pacemaker_scoring: bool,
    is_transition_preview: bool,
    is_from_cib: bool,
}

impl Quirks {
    /// The quirks with which a cluster runs this spec.
    pub fn for_cluster(spec: &Spec, state: &State) -> Self {
        Self {
            uses_pacemaker_scoring: spec.cluster.scoring == Scoring::Pacemaker,
            is_transition_preview: false,
            is_from_cib: state.origin == StateOrigin::Cib,
        }
    }

    /// The quirks for a preview of what Pacemaker would do.
    pub fn for_transition_preview(spec: &Spec, state: &State) -> Self {
        Self { is_transition_preview: true, ..Self::for_cluster(spec, state) }
    }

    #[inline(always)]
    pub fn has(self, quirk: Quirk) -> bool {
        match quirk {
            Quirk::NegativeScoreBans
            | Quirk::NoCapacityReservations
            | Quirk::GroupsMayStartPartially
            | Quirk::ColocationsSortedByName
            | Quirk::ReplicasScoredSeparately
            | Quirk::ColocatedPreferenceScaling
            | Quirk::PromotedColocationsAffectPlacement => self.uses_pacemaker_scoring,
            Quirk::MigrationPlannedAsStopStart
            | Quirk::AssumesPendingActionsSucceed
            | Quirk::MultipleActiveAffectsAllInstances
            | Quirk::RestartPropagation
            | Quirk::IgnoresDefinitionUsedAtStart
            | Quirk::StickyOnlyWhileActive
            | Quirk::FencesInMaintenance
            | Quirk::StartsWaitOnlyForConstraints
            | Quirk::FailureThresholdIsFinal
            | Quirk::StopsIgnoreLostDependants
            | Quirk::AddressWaitsForWholeClone
            | Quirk::NoOrderFromPromotedColocation => self.is_transition_preview,
            Quirk::RunsUnsupportedResources
            | Quirk::BannedMemberStopsClonedGroup
            | Quirk::FailureFencingIgnoresQuorum => self.is_from_cib,
            Quirk::NotStickyWhileMigrating => self.is_transition_preview && self.uses_pacemaker_scoring,
        }
    }
}
