//! The names that earlier releases gave to the entry points of this crate, and to their types.

pub use crate::{
    ContactSnapshot as Contacts, DeviceCheckResult as Checked, LogLag as Lag, NodeEvent as Event,
    PeerContact as Contact, PowerQueryResult as DeviceAnswer, PowerQueryResults as DeviceAnswers,
    ProgressSnapshot as Paces, ReconcilerConfig as Config, RetirementReason as Retirement,
    UncommittedInstancePhase as Uncommitted,
};

use crate::{DeviceCheckResult, LogLag, Node};
use hafen_heartbeat::contacts::LocalLogProgress;
use hafen_model::{DeviceId, renamed_methods};
use std::collections::BTreeMap;
use std::time::Duration;

impl Node {
    renamed_methods! {
        checked => device_check_results(self: &Self) -> BTreeMap<DeviceId, DeviceCheckResult>;
        checks_ended => finished_device_check_count(self: &Self) -> u64;
        own_pace => own_log_progress(self: &Self) -> Option<LocalLogProgress>;
        is_unled => is_leaderless(self: &Self) -> bool;
        untold_since => state_stale_since(self: &Self) -> Option<Duration>;
        laggards => nodes_lagging_behind_log(self: &Self) -> Vec<LogLag>;
        clocks_off => clock_skew_messages(self: &Self) -> Vec<String>;
        is_burnt => is_boot_fenced(self: &Self) -> bool;
        troubles => problem_messages(self: &Self) -> Vec<String>;
        is_leased => is_watchdog_armed(self: &Self) -> bool;
    }
}
