//! The documents of the API and of `-o json`. Both use the same types.
//!
//! Every document has `apiVersion` and `kind`, each a constant in its schema. Names are plain strings, so that a
//! program that reads the JSON does not need this crate. Times are milliseconds since 1970 (`…Ms`). Clients compute
//! ages from these times.
//!
//! Each file holds the documents of one command or one group of routes. Three files hold no documents. [`compat`]
//! formats and parses string fields, `problem` lists the reasons why a cluster is not healthy, and `progress` evaluates
//! whether an operation has taken effect.
//!
//! The schemas are `schemas/output-*.json`, and a test compares them with these types. The doc comments of the
//! serialized types are the descriptions in these schemas.

mod admin;
mod author;
mod balancers;
pub mod compat;
mod diff;
mod edit;
mod guests;
mod history;
mod logs;
mod notifications;
mod overview;
mod plan;
mod problem;
mod progress;
mod request;
mod sessions;
mod status;
#[cfg(test)]
mod tests;
mod whatif;
mod why;

pub use admin::keys::{KeysView, NodeKeyView, SecretUseView};
pub use admin::tokens::{ListedToken, TokenRequest, TokenRoleName, TokenView, TokensView};
pub use admin::upgrade::{InstalledProgram, NodeProgramView, UpgradeView};
pub use author::comment::{CommentOutcome, CommentView};
pub use author::fmt::{FormattedFile, FormattedResult, FormattedView};
pub use author::members::{DataKey, EncryptedKey, MemberView, MembersView, RekeyRequest, RekeyView};
pub use author::render::{RenderedDocumentView, RenderedFileView, RenderedView};
pub use balancers::{BackendHealth, BackendView, BalancerAddressView, BalancerView, UpdateView};
pub use compat::{ClusterComponent, GuestState, InstancePhase};
pub use diff::{Change, ChangeKind, DiffView, FieldChange};
pub use edit::{EditRequest, EditView, RevertRequest, TextView};
pub use guests::{BackupView, DiskView, GuestBackupView, GuestView, GuestsView, HostView};
pub use history::{HistoryCommit, HistoryView, SignatureState, SignatureView, Standing};
pub use logs::{LogLine, LogsView, ResourceLog};
pub use notifications::{NotificationView, NotificationsView, NotifyTestResult, NotifyTestView};
pub use overview::{
    CapacityView, LossAnswer, LossesView, MapNode, MapRow, MapView, Mark, Marks, OverviewView, ProblemView, StepAction,
    StepView, TimedAction, UnmanagedReason,
};
pub use plan::{
    CheckView, Contribution, EstimateBasis, EstimateView, FailOn, FileChange, Impact, Otherwise, OtherwiseChange,
    OutageView, PlanView, PlannedAction, Unplaced, Untouched, WhyInstance, WhyView,
};
pub use problem::{InstanceFailure, NoLeaderCause, NodeLag, NodeLoss, PortFinding, Problem, ProblemKind};
pub use progress::Progress;
pub use request::{
    CheckRequest, DeviceAnswerState, DeviceAnswerView, FenceCheckRequest, FenceCheckView, FenceKind, FenceRequest,
    FenceView, FileText, KeyView, OperateRequest, Operation, OperationView, OutputView, PushAnswer, PushRequest,
    PushView, ShimCall, ShimView, ShutdownKind, ShutdownRequest, WaitFor,
};
pub use sessions::{LoginRequest, LoginView, SessionView, SessionsView};
pub use status::events::{EventView, EventsView};
pub use status::nodes::{LevelView, LinkView, MembershipView, NodeView, PortView, TrustView};
pub use status::{
    AlarmView, AttemptOutcome, DeviceFault, DeviceView, FencingView, GroupView, Health, HeldUp, HeldView, OperatorTask,
    OverrideView, PairView, ResourceView, RolloutView, StatusView, TargetView, TrialView, Verdict, VerdictView,
    WebhookRefusalView, WebhookView,
};
pub use whatif::{
    BarView, HomeView, HomelessView, LackView, LossView, OutagesView, QuorumView, ScenarioView, SimulationView,
    StoryLine, StoryWord, SuiteView, SurvivalView, WorstOutageView, WorstView,
};
pub use why::{ChainLink, EventWhyView, FileOwner, FileWhyView, LineCommit, RuleView};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The version of all documents in this module.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum ApiVersion {
    #[default]
    #[serde(rename = "hafen/v1alpha1")]
    V1alpha1,
}

/// Defines the type of each document's `kind` field, as an enum with a single variant. Deserialization then rejects any
/// other kind, and the JSON schema shows the kind as a constant.
macro_rules! kinds {
    ($($marker:ident = $name:ident),* $(,)?) => {$(
        #[doc = concat!("`kind: ", stringify!($name), "`.")]
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
        pub enum $marker {
            #[default]
            $name,
        }
    )*};
}

kinds!(
    StatusKind = Status,
    EventsKind = Events,
    PlanKind = Plan,
    DiffKind = Diff,
    CheckKind = Check,
    WhyKind = Why,
    EventWhyKind = EventWhy,
    FileWhyKind = FileWhy,
    HistoryKind = History,
    OperationKind = Operation,
    FenceKindMarker = Fence,
    FenceCheckKind = FenceCheck,
    TokenKind = Token,
    TokensKind = Tokens,
    CommentKind = Comment,
    PushKind = Push,
    OutputKind = Output,
    LogsKind = Logs,
    ErrorKind = Error,
    SimulationKind = Simulation,
    SurvivalKind = Survival,
    SuiteKind = Suite,
    OutagesKind = Outages,
    KeyKind = Key,
    RenderedKind = Rendered,
    FormattedKind = Formatted,
    OverviewKind = Overview,
    LossesKind = Losses,
    LoginKind = Login,
    SessionsKind = Sessions,
    GuestsKind = Guests,
    TextKind = Text,
    EditKind = Edit,
    MembersKind = Members,
    RekeyKind = Rekey,
    NotificationsKind = Notifications,
    NotifyTestKind = NotifyTest,
    KeysKind = Keys,
    UpgradeKind = Upgrade,
);

/// The name and the schema of every document, for `schemas/output-NAME.json` and `hafen schema`.
pub fn schemas() -> Vec<(&'static str, schemars::Schema)> {
    vec![
        ("status", schemars::schema_for!(StatusView)),
        ("events", schemars::schema_for!(EventsView)),
        ("plan", schemars::schema_for!(PlanView)),
        ("diff", schemars::schema_for!(DiffView)),
        ("check", schemars::schema_for!(CheckView)),
        ("history", schemars::schema_for!(HistoryView)),
        ("why", schemars::schema_for!(WhyView)),
        ("why-event", schemars::schema_for!(EventWhyView)),
        ("why-file", schemars::schema_for!(FileWhyView)),
        ("operation", schemars::schema_for!(OperationView)),
        ("fence", schemars::schema_for!(FenceView)),
        ("fence-check", schemars::schema_for!(FenceCheckView)),
        ("token", schemars::schema_for!(TokenView)),
        ("tokens", schemars::schema_for!(TokensView)),
        ("comment", schemars::schema_for!(CommentView)),
        ("key", schemars::schema_for!(KeyView)),
        ("push", schemars::schema_for!(PushView)),
        ("output", schemars::schema_for!(OutputView)),
        ("logs", schemars::schema_for!(LogsView)),
        ("simulation", schemars::schema_for!(SimulationView)),
        ("survival", schemars::schema_for!(SurvivalView)),
        ("formatted", schemars::schema_for!(FormattedView)),
        ("rendered", schemars::schema_for!(RenderedView)),
        ("suite", schemars::schema_for!(SuiteView)),
        ("outages", schemars::schema_for!(OutagesView)),
        ("overview", schemars::schema_for!(OverviewView)),
        ("losses", schemars::schema_for!(LossesView)),
        ("login", schemars::schema_for!(LoginView)),
        ("sessions", schemars::schema_for!(SessionsView)),
        ("guests", schemars::schema_for!(GuestsView)),
        ("text", schemars::schema_for!(TextView)),
        ("edit", schemars::schema_for!(EditView)),
        ("members", schemars::schema_for!(MembersView)),
        ("rekey", schemars::schema_for!(RekeyView)),
        ("notifications", schemars::schema_for!(NotificationsView)),
        ("notify-test", schemars::schema_for!(NotifyTestView)),
        ("keys", schemars::schema_for!(KeysView)),
        ("upgrade", schemars::schema_for!(UpgradeView)),
        ("error", schemars::schema_for!(super::error::ErrorView)),
    ]
}
