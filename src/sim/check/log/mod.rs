//! Checks the log and the state machine behind it.

mod committed_entries;
mod refused;
mod snapshot_replay;
