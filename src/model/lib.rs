//! The basic types of hafen, which all other modules use.
//!
//! Answers: what is a node, a resource, a role, a constraint, an action, an outcome, a diagnostic. Input → output:
//! none; these are values. The only code here parses and formats single words.
//!
//! Invariants: a [`Spec`] that `manifest::load` builds without errors is valid: every reference in it resolves,
//! durations are positive, names match the grammar. Later code does not check this again.
//!
//! Deliberately absent: decisions, clocks, files, processes. `model` depends on no other crate of hafen.

pub mod agent;
pub mod diagnostic;
pub mod duration;
pub mod git;
pub mod id;
mod name;
pub mod planted;
pub mod reason;
pub mod scenario;
pub mod sealed;
pub mod spec;
#[doc(hidden)]
pub mod testing;
pub mod text;
pub mod watchdog;

pub use agent::action::{ActionKind, AgentRequest, CloneMeta, Definition, ExecStatus, Outcome, Reading};
pub use agent::advice::Advice;
pub use agent::metadata::{
    ActionMeta, AgentCatalogue, AgentMetadata, AgentTraits, ParameterKind, ParameterMeta, Reload,
};
pub use agent::notice::{Copies, CopyAt, Moment, NoticeView};
pub use diagnostic::{Diagnostic, Severity};
pub use git::forge::{CommitState, CommitStatus, Delivery, Provider, ReportTo};
pub use git::listing::{ListedField, ListedObject, Listing};
pub use git::plan_id::{Moved, PlanId};
pub use git::signing::{SignatureKind, SignatureRule, Signers};
pub use id::{
    AttemptId, BootId, DeviceId, Digest, DiskId, Epoch, Incarnation, InstanceId, LogIndex, NodeId, OverrideId,
    ResourceId, Revision,
};
pub use reason::Reason;
pub use sealed::{
    AgeSecret, SecretFile, SecretRef, SecretRefs, SopsDocument, SopsRecipient, SopsSecret, SopsText, SopsValue,
};
pub use spec::bundle::{Bundle, BundleNetwork, BundlePart, Expanded, MOST_REPLICAS, Mount, Runtime, ScoresOf};
pub use spec::constraint::{
    Colocation, ColocationEnd, Discovery, Location, NodeSelector, Order, OrderAction, OrderEnd, OrderStrength, Strength,
};
pub use spec::depth::{CHECK_LEVEL, DeepMonitor, Depths, KNOWN_DEPTHS};
pub use spec::file_sets::{
    CommandLine, Delimiters, FilePart, FileSet, FileSets, FileSource, Fitness, NodeFacts, OnChange, Placed, Places,
    ServiceFacts, SetId, WithFiles,
};
pub use spec::node::{
    Cluster, Confirmation, ConfirmedBy, DEFAULT_PORT, Detection, DriftPolicy, FenceWhen, FencingAction, FencingDevice,
    FencingPolicy, Node, NodeRole, Placement, Scoring, Source,
};
pub use spec::power_control::{no_power_cut, parse_host_address};
pub use spec::resource::{
    AgentRef, Clone, FailurePolicy, Group, Influence, MOST_COPIES, MultipleActive, OnFail, OpName, Operation,
    Promotable, QuorumLoss, Requires, Resource, Role, TargetRole,
};
pub use spec::rule::{CompareAs, Comparison, Field, Instant, Operator, Rule, Span};
pub use spec::score::Score;
pub use spec::sets::{ColocationSet, ColocationSets, OrderSet, OrderSets};
pub use spec::ticket::{OnLoss, Ticket};
pub use spec::window::{ChangeWindow, Closed, Weekday};
pub use spec::{Kind, ObjectRef, Origin, Spec};
pub use watchdog::{LeaseSum, LeaseTiming, WatchdogFacts, WatchdogKind};
