//! The basic types of hafen, which all other modules use.
//!
//! Answers: what is a node, a resource, a role, a constraint, an action, an outcome, a diagnostic. Input → output:
//! none; these are values. The only code here parses and formats single words.
//!
//! Invariants: a [`Spec`] that `manifest::load` builds without errors is valid: every reference in it resolves,
//! durations are positive, names match the grammar. Later code does not check this again.
//!
//! Deliberately absent: decisions, clocks, files, processes. `model` depends on no other crate of hafen.

pub mod action;
mod advice;
pub mod bundle;
pub mod causes;
pub mod constraint;
mod depth;
pub mod diagnostic;
pub mod duration;
mod fabric;
mod file_sets;
pub mod files;
mod forge;
pub mod guest;
pub mod id;
pub mod known_agents;
mod listing;
pub mod metadata;
mod name;
pub mod node;
mod notice;
mod plan_id;
pub mod planted;
pub mod reason;
pub mod resource;
pub mod rule;
pub mod scenario;
pub mod score;
pub mod sealed;
pub mod secret;
pub mod sets;
pub mod signing;
pub mod spec;
pub mod suggest;
#[doc(hidden)]
pub mod testing;
pub mod text;
mod ticket;
pub mod watchdog;
pub mod window;

pub use action::{ActionKind, AgentRequest, CloneMeta, Definition, ExecStatus, Outcome, Reading};
pub use advice::Advice;
pub use bundle::{Bundle, BundleNetwork, BundlePart, Expanded, MOST_REPLICAS, Mount, Runtime, ScoresOf};
pub use constraint::{
    Colocation, ColocationEnd, Discovery, Location, NodeSelector, Order, OrderAction, OrderEnd, OrderStrength, Strength,
};
pub use depth::{CHECK_LEVEL, DeepMonitor, Depths, KNOWN_DEPTHS};
pub use diagnostic::{Diagnostic, Severity};
pub use fabric::{no_power_cut, parse_host_address};
pub use file_sets::{
    CommandLine, Delimiters, FilePart, FileSet, FileSets, FileSource, Fitness, NodeFacts, OnChange, Placed, Places,
    ServiceFacts, SetId, WithFiles,
};
pub use forge::{CommitState, CommitStatus, Delivery, Provider, ReportTo};
pub use id::{
    AttemptId, BootId, DeviceId, Digest, DiskId, Epoch, Incarnation, InstanceId, LogIndex, NodeId, OverrideId,
    ResourceId, Revision,
};
pub use listing::{ListedField, ListedObject, Listing};
pub use metadata::{ActionMeta, AgentCatalogue, AgentMetadata, AgentTraits, ParameterKind, ParameterMeta, Reload};
pub use node::{
    Cluster, Confirmation, ConfirmedBy, DEFAULT_PORT, Detection, DriftPolicy, FenceWhen, FencingAction, FencingDevice,
    FencingPolicy, Node, NodeRole, Placement, Scoring, Source,
};
pub use notice::{Copies, CopyAt, Moment, NoticeView};
pub use plan_id::{Moved, PlanId};
pub use reason::Reason;
pub use resource::{
    AgentRef, Clone, FailurePolicy, Group, Influence, MOST_COPIES, MultipleActive, OnFail, OpName, Operation,
    Promotable, QuorumLoss, Requires, Resource, Role, TargetRole,
};
pub use rule::{CompareAs, Comparison, Field, Instant, Operator, Rule, Span};
pub use score::Score;
pub use sealed::{
    AgeSecret, SecretFile, SecretRef, SecretRefs, SopsDocument, SopsRecipient, SopsSecret, SopsText, SopsValue,
};
pub use sets::{ColocationSet, ColocationSets, OrderSet, OrderSets};
pub use signing::{SignatureKind, SignatureRule, Signers};
pub use spec::{Kind, ObjectRef, Origin, Spec};
pub use ticket::{OnLoss, Ticket};
pub use watchdog::{LeaseSum, LeaseTiming, WatchdogFacts, WatchdogKind};
pub use window::{ChangeWindow, Closed, Weekday};
