//! `hafen vm backup`: asks for a backup of a running guest, and waits for it.

use super::operate_and_watch;
use crate::CliContext;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use hafen_api::endpoints;
use hafen_api::types::{GuestBackupView, Operation, StatusView};
use std::time::Duration;

/// Back up a running virtual machine, and print the directory of the backup
///
/// The backup has one qcow2 file for each disk, and goes to the `backup.directory` of the guest's document. It continues
/// after Ctrl-C. To restore it, name such a file as `restore` of a new disk.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen vm backup shop
  hafen vm backup shop --no-wait")]
pub struct BackupArgs {
    /// The virtual machine
    resource: String,
    /// How long to wait for the backup before giving up with exit code 124
    #[arg(long, default_value = "12h", value_parser = term::parse_duration, value_name = "TIME")]
    timeout: Duration,
    /// Return as soon as the cluster has accepted the request
    #[arg(long)]
    no_wait: bool,
}

pub async fn run(args: &BackupArgs, context: &CliContext) -> Result<Exit, CliError> {
    let name = &args.resource;
    let previous_backup = backups_of(&context.client()?.call(endpoints::STATUS).await?, name).last;
    let operation = Operation::BackUpGuest { resource: name.clone() };
    let is_done = |status: &StatusView| args.no_wait || !backups_of(status, name).in_progress;
    let backups = backups_of(&operate_and_watch(context, operation, args.timeout, is_done).await?, name);
    if args.no_wait {
        return Ok(Exit::Ok);
    }
    if backups.in_progress {
        return Err(CliError::new(CliErrorKind::TimedOut, format!("the backup of {name} is still in progress"))
            .hint("`hafen vm list` shows when it has ended"));
    }
    match backups.last {
        Some(backup) if backups.failure.is_none() && Some(&backup) != previous_backup.as_ref() => {
            if !backup.frozen {
                term::print_warning("no guest agent has frozen the file systems, so they are as after a power cut");
            }
            term::print(&format!("{}\n", backup.path))?;
            Ok(Exit::Ok)
        }
        Some(_) | None => {
            let cause = backups.failure.unwrap_or_else(|| "the guest stopped before it began".to_owned());
            Err(CliError::new(CliErrorKind::Failed, format!("the backup of {name} did not succeed: {cause}")))
        }
    }
}

fn backups_of(status: &StatusView, name: &str) -> GuestBackupView {
    status.guests.iter().find(|guest| guest.name == name).and_then(|guest| guest.backup.clone()).unwrap_or_default()
}
