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
mod jobs;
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
pub use author::secrets::{SecretView, SecretsView};
pub use balancers::{BackendHealth, BackendView, BalancerAddressView, BalancerView, CertificateView, UpdateView};
pub use compat::{ClusterComponent, GuestState, InstancePhase};
pub use diff::{Change, ChangeKind, DiffView, FieldChange};
pub use edit::{EditRequest, EditView, RevertRequest, TextView};
pub use guests::{BackupView, DiskView, GuestBackupView, GuestView, GuestsView, HostView, VolumeUsageView, VolumeView};
pub use history::{HistoryCommit, HistoryView, SignatureState, SignatureView, Standing};
pub use jobs::{JobResultView, JobRunView, JobView};
pub use logs::{LogLine, LogsView, ResourceLog};
pub use notifications::{NotificationView, NotificationsView, NotifyTestResult, NotifyTestView};
pub use overview::{
    CapacityView, LossAnswer, LossesView, MapNode, MapRow, MapView, Mark, Marks, OverviewView, ProblemSeverity,
    ProblemView, StepAction, StepView, TimedAction, UnmanagedReason,
};
pub use plan::{
    CheckView, Contribution, EstimateBasis, EstimateView, FailOn, FileChange, Impact, Otherwise, OtherwiseChange,
    OutageView, PlanView, PlannedAction, Unplaced, Untouched, WhyInstance, WhyView,
};
pub use problem::{
    InstanceFailure, NoLeaderCause, NodeLag, NodeLoss, PortFinding, Problem, ProblemKind, RollbackBy, Warning,
};
pub use progress::Progress;
pub use request::{
    CheckRequest, DeviceAnswerState, DeviceAnswerView, FenceCheckRequest, FenceCheckView, FenceKind, FenceRequest,
    FenceView, FileText, KeyView, OperateRequest, Operation, OperationView, OutputView, PushAnswer, PushRequest,
    PushView, ShimCall, ShimView, ShutdownKind, ShutdownRequest, WaitFor,
};
pub use sessions::{LoginRequest, LoginView, SessionView, SessionsView};
pub use status::events::{EventView, EventsView};
pub use status::nodes::{LevelView, LinkView, MembershipView, NodeView, PortView, TrustView};
pub use status::replication::{ReplicaView, ReplicationView};
pub use status::{
    AlarmView, AttemptOutcome, DeviceFault, DeviceView, FencingView, GroupView, Health, HeldUp, HeldView, OperatorTask,
    OverrideView, PairView, RefusedCommitView, ResourceView, RolloutView, StatusView, TargetView, TrialView, Verdict,
    VerdictView, WebhookRefusalView, WebhookView,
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

/// Declares each document with the name of its schema and the type of its `kind` field. That type is an enum with a
/// single variant, so deserialization rejects any other kind, and the JSON schema shows the kind as a constant.
macro_rules! documents {
    ($($schema:literal: $document:ty, $marker:ident = $name:ident;)*) => {
        $(
            #[doc = concat!("`kind: ", stringify!($name), "`.")]
            #[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
            pub enum $marker {
                #[default]
                $name,
            }
        )*

        /// The name and the schema of every document, for `schemas/output-NAME.json` and `hafen schema`.
        pub fn schemas() -> Vec<(&'static str, schemars::Schema)> {
            vec![$(($schema, schemars::schema_for!($document)),)*]
        }
    };
}

documents! {
    "status": StatusView, StatusKind = Status;
    "events": EventsView, EventsKind = Events;
    "plan": PlanView, PlanKind = Plan;
    "diff": DiffView, DiffKind = Diff;
    "check": CheckView, CheckKind = Check;
    "secrets": SecretsView, SecretsKind = Secrets;
    "history": HistoryView, HistoryKind = History;
    "why": WhyView, WhyKind = Why;
    "why-event": EventWhyView, EventWhyKind = EventWhy;
    "why-file": FileWhyView, FileWhyKind = FileWhy;
    "operation": OperationView, OperationKind = Operation;
    "fence": FenceView, FenceKindMarker = Fence;
    "fence-check": FenceCheckView, FenceCheckKind = FenceCheck;
    "token": TokenView, TokenKind = Token;
    "tokens": TokensView, TokensKind = Tokens;
    "comment": CommentView, CommentKind = Comment;
    "key": KeyView, KeyKind = Key;
    "push": PushView, PushKind = Push;
    "output": OutputView, OutputKind = Output;
    "logs": LogsView, LogsKind = Logs;
    "simulation": SimulationView, SimulationKind = Simulation;
    "survival": SurvivalView, SurvivalKind = Survival;
    "formatted": FormattedView, FormattedKind = Formatted;
    "rendered": RenderedView, RenderedKind = Rendered;
    "suite": SuiteView, SuiteKind = Suite;
    "outages": OutagesView, OutagesKind = Outages;
    "overview": OverviewView, OverviewKind = Overview;
    "losses": LossesView, LossesKind = Losses;
    "login": LoginView, LoginKind = Login;
    "sessions": SessionsView, SessionsKind = Sessions;
    "guests": GuestsView, GuestsKind = Guests;
    "text": TextView, TextKind = Text;
    "edit": EditView, EditKind = Edit;
    "members": MembersView, MembersKind = Members;
    "rekey": RekeyView, RekeyKind = Rekey;
    "notifications": NotificationsView, NotificationsKind = Notifications;
    "notify-test": NotifyTestView, NotifyTestKind = NotifyTest;
    "keys": KeysView, KeysKind = Keys;
    "upgrade": UpgradeView, UpgradeKind = Upgrade;
    "error": super::error::ErrorView, ErrorKind = Error;
}
