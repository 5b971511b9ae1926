//! Reads what the services have recorded about their starts.
//!
//! The process of a service holds a lock on a file that all nodes share (`e2e/harness/lab/Holder`). All nodes run on
//! the kernel of the host, so a lock becomes free the moment its holder ends. If a process finds no free lock, too many
//! run. If a service starts with a lower epoch (the sequence number of its claim) than before, an old claim was used.

use super::event::Service;
use std::collections::BTreeMap;
use std::path::PathBuf;

pub struct Records {
    path: PathBuf,
    checked_line_count: usize,
    epochs: BTreeMap<Service, u64>,
}

impl Records {
    pub fn new(path: PathBuf) -> Self {
        Self { path, checked_line_count: 0, epochs: BTreeMap::new() }
    }

    /// The new lines that show a forbidden start.
    pub fn forbidden_starts(&mut self) -> Vec<String> {
        let text = std::fs::read_to_string(&self.path).unwrap_or_default();
        let complete_lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        let mut forbidden = Vec::new();
        for line in complete_lines.skip(self.checked_line_count) {
            self.checked_line_count += 1;
            if self.is_forbidden(line) {
                forbidden.push(line.to_owned());
            }
        }
        forbidden
    }

    /// A line has the form `UPTIME NODE NAME EPOCH held|dropped|CONFLICT|fault …`.
    fn is_forbidden(&mut self, line: &str) -> bool {
        match Vec::from_iter(line.split(' '))[..] {
            [_, _, _, _, "CONFLICT", ..] => true,
            [_, _, name, epoch, "held", ..] => {
                let (Some(service), Ok(epoch)) = (Service::of_resource(name), epoch.parse()) else { return false };
                let newest_epoch = self.epochs.entry(service).or_insert(epoch);
                *newest_epoch = epoch.max(*newest_epoch);
                // The instances of a clone have claims of any age.
                epoch < *newest_epoch && !service.is_clone()
            }
            _ => false,
        }
    }
}
