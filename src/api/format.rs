//! Formats values that both operations and reports mention.

use hafen_state::OverrideKind;

/// What an override does, such as "move to n2".
pub(crate) fn override_label(kind: &OverrideKind) -> String {
    match kind {
        OverrideKind::Drain => "drain".into(),
        OverrideKind::Move { to } => format!("move to {to}"),
        OverrideKind::Ban { node } => format!("ban from {node}"),
        OverrideKind::Maintenance => "maintenance".into(),
        OverrideKind::Disarm => "watchdog disarmed".into(),
        OverrideKind::Stop => "stop".into(),
        OverrideKind::Shutdown => "shutdown".into(),
        OverrideKind::Fence => "fence".into(),
        OverrideKind::TestFence { level } => format!("test of fencing level {}", level + 1),
        OverrideKind::Suspend => "suspend".into(),
    }
}

/// A time in ms since 1970, as RFC 3339 in UTC.
pub(crate) fn format_timestamp(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(jiff::Timestamp::MAX).strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}
