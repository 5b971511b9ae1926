//! Tests of the program and the repository that need no root.

mod alert_rules;
mod bmc;
mod ci;
mod entry_points;
mod manual;
mod models;
mod new_cluster;
mod playground;
mod portable;
mod rootless;
mod test_all;
mod tree;
mod validate;
