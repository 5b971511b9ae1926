//! Tests hafen's advice by following it: an admin makes ordinary mistakes, and runs each advised command as printed.
//!
//! [`table`] lists the mistakes, and [`admin`] makes and repairs them. The mistakes of one round are made together, so
//! each of them also shows that an unrelated failure is not blamed. Nothing here depends on hafen's wording: a cause is
//! recognised by JSON fields, and by words that come from the test's own agents and names.

mod admin;
mod commands;
mod diagnosis;
mod mistake;
mod refusals;
mod table;

use admin::Admin;

#[test]
fn advice_repairs_mistakes_with_units_agents_and_manifests() {
    let mut admin = Admin::with_new_cluster(&["n1", "n2", "n3"]);
    admin.make_and_repair(table::units_and_agents());
    admin.make_and_repair(table::manifests());
}

#[test]
fn advice_repairs_mistakes_with_pushes_overrides_and_nodes() {
    let mut admin = Admin::with_new_cluster(&["n1", "n2"]);
    admin.make_and_repair(table::untested_fencing());
    refusals::make_and_repair(&mut admin);
    admin.make_and_repair(table::running_services());
    admin.make_and_repair(table::unavailable_nodes());
    admin.make_and_repair(table::lost_node());
}
