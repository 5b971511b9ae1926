//! Installs and removes the packet filter rules of gates. `runner::gates` decides when.
//!
//! Each instance has at most one nftables table, which is replaced in one transaction. No other table is touched, and no
//! rule lets a packet past a firewall.
//!
//! Invariants: rules are recorded on disk before they are installed, so that the next daemon can remove them. A rule
//! that diverts or refuses packets expires by itself.

pub mod connections;
mod routes;
mod ruleset;

pub use routes::LocalDelivery;
pub use ruleset::Ruleset;

use crate::command::{self, CommandFailure};
use crate::process::Program;
use hafen_model::{Digest, ExecStatus, InstanceId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum GateError {
    #[error("the program `{0}` is not installed")]
    NotInstalled(&'static str),
    #[error("`{program}` failed: {failure}")]
    Command { program: &'static str, failure: CommandFailure },
    #[error("`{0}` printed something unexpected")]
    UnexpectedOutput(&'static str),
    #[error("failed to record its rules: {0}")]
    Record(#[from] io::Error),
    #[error(transparent)]
    Reload(crate::haproxy::ReloadError),
}

/// What has to be removed besides the table.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct RulesRecord {
    local_delivery: Option<LocalDelivery>,
}

/// The rules of all gates on this node.
pub struct GateRules {
    /// Has one record for each table, with the name of that table. It is emptied at boot, as the rules are.
    record_dir: PathBuf,
}

impl GateRules {
    pub fn new(record_dir: PathBuf) -> Self {
        Self { record_dir }
    }

    /// Replaces the table of an instance.
    pub async fn install(
        &self,
        instance: &InstanceId,
        ruleset: Ruleset<'_>,
        ports: &BTreeSet<u16>,
        lifetime: Duration,
    ) -> Result<(), GateError> {
        let table = self.table_name(instance);
        if self.read_record(&table).is_none() {
            self.write_record(&table, &RulesRecord::default())?;
        }
        run_nft(ruleset.script(&table, ports, lifetime)).await
    }

    pub async fn add_local_delivery(&self, instance: &InstanceId, delivery: LocalDelivery) -> Result<(), GateError> {
        self.write_record(&self.table_name(instance), &RulesRecord { local_delivery: Some(delivery.clone()) })?;
        delivery.add().await
    }

    /// The ports whose connections go on although the address of this instance has left.
    pub fn locally_delivered_ports(&self, instance: &InstanceId) -> BTreeSet<u16> {
        let delivery = self.read_record(&self.table_name(instance)).and_then(|record| record.local_delivery);
        delivery.map(|delivery| delivery.ports).unwrap_or_default()
    }

    /// The lowest count of a [`Ruleset::Count`].
    pub async fn lowest_count(&self, instance: &InstanceId) -> Result<u64, GateError> {
        let json =
            run("nft", &["--json", "list", "counters", "table", "inet", &self.table_name(instance)], None).await?;
        ruleset::lowest_count(&json).ok_or(GateError::UnexpectedOutput("nft"))
    }

    /// Removes all rules of an instance. It runs no program if there are none.
    pub async fn remove(&self, instance: &InstanceId) -> Result<(), GateError> {
        self.remove_table(&self.table_name(instance)).await
    }

    /// Removes the rules that a previous daemon has left, except those of these instances.
    pub async fn remove_all_except(&self, instances: &[InstanceId]) {
        for entry in fs::read_dir(&self.record_dir).into_iter().flatten().flatten() {
            let table = entry.file_name().to_string_lossy().into_owned();
            if instances.iter().any(|instance| self.table_name(instance) == table) {
                continue;
            }
            if let Err(error) = self.remove_table(&table).await {
                tracing::error!(table, %error, "cannot remove the rules of a gate");
            }
        }
    }

    async fn remove_table(&self, table: &str) -> Result<(), GateError> {
        let Some(record) = self.read_record(table) else { return Ok(()) };
        let delivery_result = match record.local_delivery {
            Some(delivery) => delivery.remove().await,
            None => Ok(()),
        };
        match run_nft(ruleset::delete_script(table)).await {
            // Without the program, no table can have been installed.
            Ok(()) | Err(GateError::NotInstalled(_)) => {}
            Err(error) => return Err(error),
        }
        delivery_result?;
        Ok(fs::remove_file(self.record_dir.join(table))?)
    }

    /// The digest tells apart names that differ only in punctuation, and daemons that share a network namespace.
    fn table_name(&self, instance: &InstanceId) -> String {
        let name = instance.to_string().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        let digest = Digest::of(format!("{}/{instance}", self.record_dir.display()).as_bytes());
        format!("hafen_{name}_{:.8}", digest.to_string())
    }

    fn read_record(&self, table: &str) -> Option<RulesRecord> {
        let bytes = fs::read(self.record_dir.join(table)).ok()?;
        // A daemon that died while it wrote the record had not yet installed what the record describes.
        Some(serde_json::from_slice(&bytes).unwrap_or_default())
    }

    fn write_record(&self, table: &str, record: &RulesRecord) -> io::Result<()> {
        fs::create_dir_all(&self.record_dir)?;
        fs::write(self.record_dir.join(table), serde_json::to_vec(record)?)
    }
}

async fn run_nft(script: String) -> Result<(), GateError> {
    run("nft", &["--file", "-"], Some(script)).await?;
    Ok(())
}

/// Runs a program, and returns its output.
async fn run(program: &'static str, arguments: &[&str], input: Option<String>) -> Result<String, GateError> {
    let command_line = [&[program], arguments].concat();
    let stdin = input.map(Into::into);
    let result = command::run(Program { stdin, ..command::program(&command_line, COMMAND_TIMEOUT) }).await;
    match result.status {
        ExecStatus::Exited(0) => Ok(result.output.into_exposed()),
        ExecStatus::NotInstalled => Err(GateError::NotInstalled(program)),
        status => Err(GateError::Command { program, failure: CommandFailure::new(status, result.output.expose()) }),
    }
}
