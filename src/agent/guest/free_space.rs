//! The free space of a directory.

use super::run_for_output;
use crate::command::{self, block_on};
use hafen_model::spec::guest::SizeMib;
use std::time::Duration;

/// A backup asks while it holds the guest's lock, so it does not wait long for a server that hangs.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// None if the storage does not answer.
pub(super) fn of_directory(directory: &str) -> Option<SizeMib> {
    let program = command::program(&["df", "--block-size=1M", "--output=avail", directory], QUERY_TIMEOUT);
    let output = block_on(run_for_output(program)).ok()?;
    output.split_whitespace().last()?.parse().ok().map(SizeMib)
}
