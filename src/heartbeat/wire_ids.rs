//! Node names and boot ids as they are in a datagram.
//!
//! Every heartbeat repeats the same few identifiers. Parsing, formatting and allocating them each time would take a
//! sixth of the heartbeat thread's time, so [`IdCache`] keeps the results.

use hafen_model::{BootId, Incarnation, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

/// A table of the cache is emptied when it has this many entries. That is far more than a cluster has nodes, so only
/// years of reboots reach it.
const MAX_CACHED_IDS: usize = 1024;

#[derive(Serialize, Deserialize)]
pub(crate) struct WireIncarnation {
    boot: WireBootId,
    counter: u64,
}

/// A boot id as it is sent in a heartbeat. A kernel's boot id is a UUID, which is sent in binary form to save space.
/// Any other boot id is sent as a string.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum WireBootId {
    Uuid(u128),
    Text(String),
    /// A UUID, plus the number that distinguishes machines which joined under the same node name. Used from feature
    /// level 3 on.
    Numbered(u128, u64),
}

/// Converts identifiers to and from their form in a datagram.
#[derive(Default)]
pub(crate) struct IdCache {
    nodes: BTreeSet<NodeId>,
    encoded_boots: BTreeMap<BootId, WireBootId>,
    decoded_boots: BTreeMap<WireBootId, BootId>,
}

impl IdCache {
    pub fn decode_node(&mut self, name: &str) -> NodeId {
        if let Some(node) = self.nodes.get(name) {
            return node.clone();
        }
        if self.nodes.len() >= MAX_CACHED_IDS {
            self.nodes.clear();
        }
        let node = NodeId::new(name);
        self.nodes.insert(node.clone());
        node
    }

    pub fn encode_incarnation(&mut self, incarnation: &Incarnation) -> WireIncarnation {
        let boot = convert_once(&mut self.encoded_boots, &incarnation.boot, encode_boot);
        WireIncarnation { boot, counter: incarnation.counter }
    }

    pub fn decode_incarnation(&mut self, incarnation: &WireIncarnation) -> Incarnation {
        let boot = convert_once(&mut self.decoded_boots, &incarnation.boot, decode_boot);
        Incarnation { boot, counter: incarnation.counter }
    }
}

fn convert_once<K: Ord + Clone, V: Clone>(results: &mut BTreeMap<K, V>, key: &K, convert: fn(&K) -> V) -> V {
    if let Some(value) = results.get(key) {
        return value.clone();
    }
    if results.len() >= MAX_CACHED_IDS {
        results.clear();
    }
    let value = convert(key);
    results.insert(key.clone(), value.clone());
    value
}

fn encode_boot(boot: &BootId) -> WireBootId {
    let (text, machine_number) = boot.split_machine_number();
    match parse_uuid(text) {
        Some(uuid) if boot.as_str() == text => WireBootId::Uuid(uuid),
        Some(uuid) if BootId::new(text).with_machine_number(machine_number) == *boot => {
            WireBootId::Numbered(uuid, machine_number)
        }
        Some(_) | None => WireBootId::Text(boot.as_str().to_owned()),
    }
}

fn decode_boot(boot: &WireBootId) -> BootId {
    match boot {
        WireBootId::Uuid(uuid) => BootId::new(uuid_text(*uuid)),
        WireBootId::Text(text) => BootId::new(text.as_str()),
        WireBootId::Numbered(uuid, machine_number) => {
            BootId::new(uuid_text(*uuid)).with_machine_number(*machine_number)
        }
    }
}

/// Reads only the spelling that [`uuid_text`] writes, so that the receiver gets the same boot id.
fn parse_uuid(text: &str) -> Option<u128> {
    let uuid = Uuid::try_parse(text).ok()?.as_u128();
    (uuid_text(uuid) == text).then_some(uuid)
}

fn uuid_text(uuid: u128) -> String {
    Uuid::from_u128(uuid).hyphenated().encode_lower(&mut Uuid::encode_buffer()).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_stays_small_and_never_confuses_identifiers() {
        let mut cache = IdCache::default();
        for number in 0..3 * MAX_CACHED_IDS as u64 {
            let boot = BootId::new(uuid_text(u128::from(number / 3))).with_machine_number(number % 3);
            let name = format!("node-{number}");
            for counter in [1, 2] {
                let incarnation = Incarnation { boot: boot.clone(), counter };
                let encoded = cache.encode_incarnation(&incarnation);
                assert_eq!(cache.decode_incarnation(&encoded), incarnation);
                assert_eq!(cache.decode_node(&name).as_str(), name);
            }
            let sizes = [cache.nodes.len(), cache.encoded_boots.len(), cache.decoded_boots.len()];
            assert!(sizes.iter().all(|size| *size <= MAX_CACHED_IDS), "{sizes:?}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_boot_id_arrives_as_it_was_sent(text: String) {
            let boot = BootId::new(text);
            proptest::prop_assert_eq!(decode_boot(&encode_boot(&boot)), boot);
        }
    }
}
