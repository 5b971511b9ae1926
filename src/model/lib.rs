//! The basic types of hafen, which all other modules use.
//!
//! It defines nodes, resources, roles, constraints, agent actions, their outcomes, and findings. These are plain
//! values, with small helpers that parse, format and compare them.
//!
//! Invariants: a [`Spec`] that `manifest::load` builds without errors is valid: every reference in it resolves,
//! durations are positive, names match the grammar. Later code does not check this again.
//!
//! Deliberately absent: decisions, clocks, files, processes. `model` depends on no other crate of hafen.

pub mod agent;
pub mod compat;
pub mod diagnostic;
pub mod duration;
pub mod git;
pub mod id;
mod id_text;
pub mod keys;
pub mod map_as_list;
pub mod notify;
pub mod open_enum;
pub mod planted;
mod previous_names;
pub mod reason;
pub mod scenario;
pub mod secrets;
pub mod spec;
#[doc(hidden)]
pub mod testing;
pub mod text;
pub mod watchdog;

pub use agent::action::{
    ActionKind, AgentOutcome, AgentRequest, CloneMeta, ExecStatus, InstanceDefinition, MonitorResult,
};
pub use agent::metadata::{
    ActionMeta, AgentCatalogue, AgentMetadata, AgentTraits, ParameterKind, ParameterMeta, ReloadSupport,
};
pub use agent::notice::{InstanceOnNode, NotifyData, NotifyPhase, NotifyReplicaLists};
pub use diagnostic::{Diagnostic, Severity};
pub use git::forge::{CommitState, CommitStatus, ForgeStatusDestination, Provider, StatusDelivery};
pub use git::listing::{ListedDocument, ListedField, ManifestListing};
pub use git::plan_id::{ChangedPlanInput, PlanId};
pub use git::signing::{SignatureKind, SignatureRule, Signers};
pub use id::{
    AttemptId, BootId, DeviceId, Digest, DiskId, Epoch, Incarnation, InstanceId, LogIndex, NodeId, OverrideId,
    ResourceId, Revision,
};
pub use keys::{HeartbeatKey, Keyring, KeyringVersion};
#[doc(hidden)]
pub use previous_names::*;
pub use reason::{Reason, UpdateObstacle};
pub use secrets::{
    AgeSecret, SecretFile, SecretRef, SecretRefs, SopsDocument, SopsRecipient, SopsSecret, SopsText, SopsValue,
};
pub use spec::balancer::routes::{BackendService, Route, Routing};
pub use spec::balancer::{ActionGate, Balancer, Balancing, Gate, ProxyReport, ProxyReports, ServerStatistics};
pub use spec::bundle::{
    Bundle, BundleMount, BundleNetwork, BundlePart, ExpandedBundle, MAX_BUNDLE_REPLICAS, Runtime, ScoresOf,
};
pub use spec::constraint::{
    Colocation, ColocationEnd, Discovery, Location, NodeSelector, Order, OrderAction, OrderEnd, OrderStrength, Strength,
};
pub use spec::constraint_sets::{ColocationSet, ColocationSets, OrderSet, OrderSets};
pub use spec::dependencies::Dependencies;
pub use spec::depth::{CHECK_LEVEL_VARIABLE, DeepMonitor, MonitorDepths, OCF_CHECK_LEVELS};
pub use spec::file_sets::params::{ParamValue, Params};
pub use spec::file_sets::{
    ActionFileHandling, CommandLine, Delimiters, FileSet, FileSetId, FileSetPart, FileSets, FileSource, FileStatus,
    OnChange, OnDrift, ServicePlacement, ServicePlacements, TemplateDialect, TemplateNode, TemplateService,
};
pub use spec::health::{HealthCheck, HealthCheckMethod, NODE_ADDRESS_PLACEHOLDER};
pub use spec::node::{
    Cluster, CommitConfirmation, ConfirmedBy, DEFAULT_PORT, DriftPolicy, FailureDetection, FenceWhen, FencingAction,
    FencingDevice, FencingPolicy, GitSource, NodeDefinition, NodeRole, Placement, Scoring, SiteCertificate,
};
pub use spec::pair::{Pair, TurnTiming};
pub use spec::power_control::{non_power_fencing_method, parse_host_address};
pub use spec::replication::{
    Database, DatabaseEngine, DatabaseInspection, RepairFault, ReplicaLags, Replication, SyncMeasurement,
};
pub use spec::resource::{
    AgentRef, CloneSpec, FailurePolicy, Group, Influence, MAX_CLONE_INSTANCES, MultipleActive, OnFail, OpName,
    OperationSettings, Promotable, QuorumLoss, Requires, Resource, Role, TargetRole, UpdatePolicy,
};
pub use spec::rule::{CalendarRange, CompareAs, Field, LabelComparison, Operator, Rule, UnixTime};
pub use spec::score::Score;
pub use spec::ticket::{OnLoss, Ticket};
pub use spec::window::{ChangeWindow, NoChangeWindowOpen, Weekday};
pub use spec::{DocumentRef, Kind, Origin, Spec};
pub use text::parse_error::{DurationError, ParseError, ParseErrorKind};
pub use watchdog::{LeaseInequality, LeaseTiming, WatchdogInfo, WatchdogKind};

// Keep the module paths that earlier releases exported.
#[doc(hidden)]
pub use {git::signing, secrets as sealed};
