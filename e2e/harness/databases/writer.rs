//! Runs `client.py` on the client's machine, and judges a database by what that was told.

use super::STEP_TIMEOUT;
use crate::lab::Lab;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub struct Writer<'a> {
    lab: &'a Lab,
    engine_and_hosts: [&'a str; 2],
    process: Child,
    acknowledged: Arc<Mutex<Vec<(u64, Instant)>>>,
}

fn client(lab: &Lab, action: &str, engine_and_hosts: [&str; 2]) -> Command {
    let program = crate::paths::repository_path("e2e/harness/databases/client.py");
    lab.client_process(&format!("/usr/bin/python3 '{}' {action} {}", program.display(), engine_and_hosts.join(" ")))
}

impl<'a> Writer<'a> {
    /// Returns when rows are acknowledged.
    pub fn start(lab: &'a Lab, engine: &'a str, hosts: &'a str) -> Self {
        Self::with_connections(lab, engine, hosts, 2)
    }

    pub fn with_connections(lab: &'a Lab, engine: &'a str, hosts: &'a str, connection_count: usize) -> Self {
        let engine_and_hosts = [engine, hosts];
        let mut process = client(lab, &format!("write={connection_count}"), engine_and_hosts)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("python runs");
        let lines = BufReader::new(process.stdout.take().expect("it is piped")).lines();
        let writer = Self { lab, engine_and_hosts, process, acknowledged: Arc::default() };
        let acknowledged = Arc::clone(&writer.acknowledged);
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                acknowledged.lock().expect("no holder panics").push((line.parse().expect("a number"), Instant::now()));
            }
        });
        writer.wait_for_writes();
        writer
    }

    pub fn count(&self) -> usize {
        self.acknowledged.lock().expect("no holder panics").len()
    }

    /// A few acknowledgements may still be on their way from a server that has just failed, so this waits for more.
    pub fn writes_within(&self, timeout: Duration) -> bool {
        let (deadline, awaited_count) = (Instant::now() + timeout, self.count() + 10);
        while self.count() < awaited_count && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(50));
        }
        self.count() >= awaited_count
    }

    #[track_caller]
    pub fn wait_for_writes(&self) {
        assert!(self.writes_within(STEP_TIMEOUT), "no row is acknowledged");
    }

    pub fn longest_outage_since(&self, moment: Instant) -> Duration {
        let rows = self.acknowledged.lock().expect("no holder panics");
        rows.windows(2).filter(|pair| pair[1].1 >= moment).map(|pair| pair[1].1 - pair[0].1).max().unwrap_or_default()
    }

    pub fn time_since_last_row(&self) -> Duration {
        self.acknowledged.lock().expect("no holder panics").last().map_or(Duration::MAX, |(_, time)| time.elapsed())
    }

    /// The number of all acknowledged rows that the primary lacks.
    pub fn lost_rows(&self) -> usize {
        self.rows_missing_at(self.engine_and_hosts[1])
    }

    pub fn rows_missing_at(&self, hosts: &str) -> usize {
        let acknowledged = self.acknowledged.lock().expect("no holder panics").clone();
        let mut stored: BTreeSet<u64> = BTreeSet::new();
        self.lab.wait_until(STEP_TIMEOUT, "the rows can be read", || {
            let output = client(self.lab, "read", [self.engine_and_hosts[0], hosts]).output().expect("python runs");
            stored = String::from_utf8_lossy(&output.stdout).lines().filter_map(|line| line.parse().ok()).collect();
            output.status.success()
        });
        acknowledged.iter().filter(|(number, _)| !stored.contains(number)).count()
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        // Waiting closes its input, which ends it.
        let _ = self.process.wait();
    }
}
