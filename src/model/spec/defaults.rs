//! The defaults of manifest fields that no constructor of their type provides.
//!
//! The other defaults come from `Cluster::new`, `Resource::new`, `CloneSpec::new`, `FencingDevice::new` and
//! `OperationSettings::new`.

use crate::{NodeRole, OrderAction, OrderStrength, Promotable, Requires, Strength};
use std::time::Duration;

pub const SOURCE_BRANCH: &str = "main";
pub const SOURCE_INTERVAL: Duration = Duration::from_secs(60);
pub const NODE_ROLE: NodeRole = NodeRole::Voter;
pub const PROMOTABLE: Promotable = Promotable { max: 1, per_node: 1 };
pub const BUNDLE_REPLICAS_PER_HOST: u32 = 1;
pub const ORDER_ACTION: OrderAction = OrderAction::Start;
pub const ORDER_STRENGTH: OrderStrength = OrderStrength::Required;
/// The default strength of Locations and Colocations.
pub const STRENGTH: Strength = Strength::Required;
/// The default weight of a constraint with the strength `Preferred` or `Avoid`.
pub const WEIGHT: u32 = 100;
pub const CONSTRAINT_SET_IS_SEQUENTIAL: bool = true;
pub const CONSTRAINT_SET_REQUIRES_ALL: bool = true;

/// The default name under which a forge (such as GitHub) shows the status of a commit.
pub fn commit_status_context(cluster_name: &str) -> String {
    format!("hafen/{cluster_name}")
}

/// The default of a resource's `requires`, which says what must be true before it starts.
pub fn requires(fencing_enabled: bool) -> Requires {
    if fencing_enabled { Requires::Fencing } else { Requires::Quorum }
}

/// The default number of replicas of a bundle: as many as are promoted, or one.
pub fn bundle_replicas(promoted: Option<u32>) -> u32 {
    promoted.unwrap_or(1)
}

/// Whether an Order also applies in reverse by default. `Serialize` only forbids overlap, so it has no order to
/// reverse.
pub fn order_is_symmetric(strength: OrderStrength) -> bool {
    strength != OrderStrength::Serialize
}
