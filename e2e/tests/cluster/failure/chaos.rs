//! Runs the chaos test (see `chaos`) for a minute. `make chaos` runs it for longer.

use std::time::Duration;

use hafen_harness::chaos::{Settings, run};

/// One round of faults, without the calm after it.
const LENGTH: Duration = Duration::from_secs(60);

#[test]
fn a_minute_of_everything_at_once_exceeds_no_limit_and_loses_no_acknowledged_write() {
    let settings = Settings { seed: 4, nodes: 3, length: LENGTH };
    let report = run(settings);
    eprint!("{}", report.text());
    assert_eq!(report.violation, None);
    assert!(report.faults.values().sum::<usize>() > 10 && report.observations.starts > 10, "nothing happened");
    assert!(report.acknowledged_count > 0, "nothing was acknowledged");
}
