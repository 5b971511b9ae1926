//! Formats and parses the string fields of the API's JSON whose wording hafen itself depends on.
//!
//! The command line may talk to an older daemon, and these fields have no typed counterpart in its documents. So their
//! wording never changes, and only this module writes and parses them. Everything else uses the accessors here.

use super::{GuestView, LossAnswer, OverrideView, ResourceView, RolloutView, Verdict, VerdictView};
use hafen_model::ConfirmedBy;
use hafen_state::{OverrideKind, OverrideScope, Phase};
pub use hafen_whatif::ClusterComponent;

/// The subject of the problem that fencing is disabled or was never tested.
pub const FENCING_SETUP_SUBJECT: &str = "fencing";

/// The resource name within an instance name: `web` for `web:1`.
pub fn resource_of(instance: &str) -> &str {
    instance.split(':').next().unwrap_or_default()
}

/// The id of an open console, which is written as `SECRET.NODE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsoleId<'a> {
    /// Random hexadecimal digits, so that only the client that opened the console can send keys to it.
    pub secret: &'a str,
    /// The node on which the console is open.
    pub node: &'a str,
}

impl<'a> ConsoleId<'a> {
    /// Returns `None` if the text is not such an id.
    pub fn parse(id: &'a str) -> Option<Self> {
        let (secret, node) = id.split_once('.')?;
        secret.bytes().all(|byte| byte.is_ascii_hexdigit()).then_some(Self { secret, node })
    }
}

impl std::fmt::Display for ConsoleId<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.secret, self.node)
    }
}

/// The part of a message before its first colon, which drops the details. Alarms and the daemon's warnings exist only
/// as such free-text messages. The result is only for display.
pub fn without_details(message: &str) -> &str {
    message.split_once(": ").map_or(message, |(summary, _)| summary)
}

/// The value of [`ResourceView::phase`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InstancePhase {
    /// The phase that the log records for the instance, such as `Starting` or `Running`.
    Claimed(Phase),
    /// The instance should run, but was found not running.
    Failed,
}

impl InstancePhase {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Claimed(Phase::Starting) => "Starting",
            Self::Claimed(Phase::Running) => "Running",
            Self::Claimed(Phase::Promoting) => "Promoting",
            Self::Claimed(Phase::Demoting) => "Demoting",
            Self::Claimed(Phase::Stopping) => "Stopping",
            Self::Claimed(Phase::MigratingTo) => "MigratingTo",
            Self::Claimed(Phase::MigratingFrom) => "MigratingFrom",
            Self::Claimed(Phase::Reloading) => "Reloading",
            Self::Claimed(Phase::Migrated) => "Migrated",
            Self::Failed => "Failed",
        }
    }
}

impl ResourceView {
    /// The name of the resource, without the number of the instance.
    pub fn resource(&self) -> &str {
        resource_of(&self.instance)
    }

    /// Whether the instance runs, has not failed, and has no operation in progress.
    pub fn is_running(&self) -> bool {
        self.has_phase(Phase::Running)
    }

    pub fn has_phase(&self, phase: Phase) -> bool {
        self.phase.as_deref() == Some(InstancePhase::Claimed(phase).as_str())
    }

    /// Whether the instance has failed, and was not stopped since.
    pub fn has_failed(&self) -> bool {
        self.phase.as_deref() == Some(InstancePhase::Failed.as_str())
    }
}

/// The `reason` of the verdict for an instance that is as its manifest describes it.
const AS_DESIRED: &str = "as desired";

impl VerdictView {
    /// The verdict for an instance that is as the manifests describe it.
    pub fn as_desired() -> Self {
        Self::new(Verdict::Keep, AS_DESIRED)
    }

    /// Whether the instance is as its manifest describes it. `Verdict::Keep` alone does not show this: an instance that
    /// an operator stopped has it too, but with a reason that is worth showing.
    pub fn is_as_desired(&self) -> bool {
        self.verdict == Verdict::Keep && self.reason == AS_DESIRED
    }
}

/// The value of [`GuestView::state`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuestState {
    Running,
    Starting,
    Stopping,
    Moving,
    Failed,
    Stopped,
}

impl GuestState {
    const ALL: [Self; 6] = [Self::Running, Self::Starting, Self::Stopping, Self::Moving, Self::Failed, Self::Stopped];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Starting => "starting",
            Self::Stopping => "stopping",
            Self::Moving => "moving",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
        }
    }
}

impl GuestView {
    /// The `state` string as an enum. None if a newer daemon sent a state that this version does not know.
    pub fn parsed_state(&self) -> Option<GuestState> {
        GuestState::ALL.into_iter().find(|state| state.as_str() == self.state)
    }
}

const MOVE_PREFIX: &str = "move to ";
const BAN_PREFIX: &str = "ban from ";

/// The value of [`OverrideView::what`], such as `drain` or `move to n2`.
pub fn override_label(kind: &OverrideKind) -> String {
    match kind {
        OverrideKind::Drain => "drain".into(),
        OverrideKind::Move { to } => format!("{MOVE_PREFIX}{to}"),
        OverrideKind::Ban { node } => format!("{BAN_PREFIX}{node}"),
        OverrideKind::Maintenance => "maintenance".into(),
        OverrideKind::Disarm => "watchdog disarmed".into(),
        OverrideKind::Stop => "stop".into(),
        OverrideKind::Shutdown => "shutdown".into(),
        OverrideKind::Fence => "fence".into(),
        OverrideKind::TestFence { level } => format!("test of fencing level {}", level + 1),
        OverrideKind::Suspend => "suspend".into(),
    }
}

/// The value of [`OverrideView::scope`].
pub fn scope_label(scope: &OverrideScope) -> String {
    match scope {
        OverrideScope::Cluster => "the cluster".into(),
        OverrideScope::Node(node) => format!("node {node}"),
        OverrideScope::Resource(resource) => format!("resource {resource}"),
    }
}

impl OverrideView {
    pub fn has_kind(&self, kind: &OverrideKind) -> bool {
        self.what == override_label(kind)
    }

    pub fn has_scope(&self, scope: &OverrideScope) -> bool {
        self.scope == scope_label(scope)
    }

    /// Whether this is a move to any node, or a ban from any node.
    pub fn is_move_or_ban(&self) -> bool {
        self.what.starts_with(MOVE_PREFIX) || self.what.starts_with(BAN_PREFIX)
    }
}

/// The value of [`RolloutView::by`] during a trial.
pub fn confirmed_by_label(by: ConfirmedBy) -> &'static str {
    match by {
        ConfirmedBy::Health => "Health",
        ConfirmedBy::Operator => "Operator",
    }
}

impl RolloutView {
    /// Whether only an operator may confirm the target. Meaningful only during a trial.
    pub fn needs_operator(&self) -> bool {
        self.by.as_deref() == Some(confirmed_by_label(ConfirmedBy::Operator))
    }
}

/// The value of [`LossAnswer::part`], such as `node n1`.
pub fn component_label(component: &ClusterComponent) -> String {
    match component {
        ClusterComponent::Node(node) => format!("node {node}"),
        ClusterComponent::Rack(rack) => format!("rack {rack}"),
        ClusterComponent::Link(link) => format!("link {link}"),
        ClusterComponent::Device(device) => format!("device {device}"),
    }
}

/// The reverse of [`component_label`]. None if the text is not such a label.
pub fn parse_component(label: &str) -> Option<ClusterComponent> {
    let (kind, name) = label.split_once(' ')?;
    match kind {
        "node" => Some(ClusterComponent::Node(name.into())),
        "rack" => Some(ClusterComponent::Rack(name.into())),
        "link" => name.parse().ok().map(ClusterComponent::Link),
        "device" => Some(ClusterComponent::Device(name.into())),
        _ => None,
    }
}

impl LossAnswer {
    /// The node, rack, link or fencing device whose loss was simulated. None if `part` has an unknown form.
    pub fn component(&self) -> Option<ClusterComponent> {
        parse_component(&self.part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overrides_of_released_versions_are_read() {
        let view = |what: &str, scope: &str| OverrideView {
            id: 1,
            what: what.into(),
            scope: scope.into(),
            by: "ann".into(),
            reason: String::new(),
            since_ms: 0,
            expires_ms: None,
        };
        let drain = view("drain", "node n1");
        assert!(drain.has_kind(&OverrideKind::Drain) && !drain.is_move_or_ban());
        assert!(drain.has_scope(&OverrideScope::Node("n1".into())));
        assert!(!drain.has_scope(&OverrideScope::Resource("n1".into())));
        for (what, kind) in [
            ("move to n2", OverrideKind::Move { to: "n2".into() }),
            ("ban from n2", OverrideKind::Ban { node: "n2".into() }),
        ] {
            let view = view(what, "resource db");
            assert!(view.has_kind(&kind) && view.is_move_or_ban());
            assert!(view.has_scope(&OverrideScope::Resource("db".into())));
        }
        assert!(view("stop", "resource db").has_kind(&OverrideKind::Stop));
    }

    #[test]
    fn states_of_released_versions_are_read() {
        let guest_state = |state: &str| GuestView { state: state.into(), ..GuestView::default() }.parsed_state();
        let states = ["running", "starting", "stopping", "moving", "failed", "stopped"];
        assert_eq!(states.map(guest_state), GuestState::ALL.map(Some));
        assert_eq!(guest_state("paused"), None);
        assert!(VerdictView::new(Verdict::Keep, "as desired").is_as_desired());
        assert!(!VerdictView::new(Verdict::Keep, "stopped by ann").is_as_desired());
        assert!(RolloutView { by: Some("Operator".into()), ..RolloutView::default() }.needs_operator());
    }

    #[test]
    fn components_of_released_versions_are_read_and_written() {
        for (label, component) in [
            ("node n1", ClusterComponent::Node("n1".into())),
            ("rack row 2", ClusterComponent::Rack("row 2".into())),
            ("link 0", ClusterComponent::Link(0)),
            ("device pdu", ClusterComponent::Device("pdu".into())),
        ] {
            assert_eq!(component_label(&component), label);
            assert_eq!(parse_component(label), Some(component));
        }
    }
}
