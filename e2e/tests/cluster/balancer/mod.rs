//! Tests Balancers with Debian's HAProxy, under the load of a client that never repeats a request.
//!
//! `make test` runs one short pass through the planned events, and `make balancer-test` runs the others.

mod acme;
mod commits;
mod failures;
mod planned;
mod site;
mod variants;

use hafen_harness::balancer::Shop;
use hafen_harness::checks::wait_for_command;

/// Waits until no node has a packet filter rule, a routing rule or a route of hafen.
fn wait_until_no_rule_is_left(shop: &Shop) {
    let list = "nft list tables; for family in -4 -6; do ip $family rule; ip $family route show table all; done";
    for node in ["n1", "n2", "n3"] {
        wait_for_command(&shop.cluster, node, &format!("! {{ {list}; }} | grep -E 'hafen|(lookup|table) 7443'"));
    }
}
