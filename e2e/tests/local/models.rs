//! Checks the models in `e2e/models` with spin.

use std::process::Command;

#[test]
fn the_lease_of_the_voters_is_safe_and_needs_each_of_its_rules() {
    let status = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/e2e/models/lease.sh")).status().unwrap();
    assert!(status.success());
}
