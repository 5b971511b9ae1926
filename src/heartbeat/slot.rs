//! The status records on the shared disk of a pair. Each node writes only its own *slot*.
//!
//! The disk begins with two blocks of [`BLOCK_BYTES`], each blank or with one slot. A slot is [`MAGIC`], a payload
//! (postcard) padded with zeros, and the HMAC-SHA256 of both. It fills exactly the first sector of its block, because a
//! disk writes a sector completely or not at all. The rest of the first MiB stays blank.

use hafen_model::NodeId;
use ring::hmac;
use serde::{Deserialize, Serialize};

/// The unit of direct IO that every disk accepts.
pub const BLOCK_BYTES: usize = 4096;
/// This much of a disk must be blank before a node formats its slot. File systems and volume managers put their
/// signatures there.
pub const RESERVED_BYTES: usize = 1 << 20;

const SECTOR_BYTES: usize = 512;
const MAC_BYTES: usize = 32;
const SIGNED_BYTES: usize = SECTOR_BYTES - MAC_BYTES;
/// The last character is the version of the format.
const MAGIC: &[u8] = b"hafen pair slot 1";

/// What one node has written on the shared disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    pub node: NodeId,
    pub writer: SlotWriter,
    /// This number changes with every write, which shows the peer that both nodes use the same disk.
    pub beat: u64,
    /// Whether the node has seen the beat of its peer change on this disk.
    pub has_seen_peer: bool,
    /// Whether the node is bidding for the right to continue alone.
    pub wants: bool,
    /// The number of the node's latest win. It never decreases.
    pub won: u64,
}

/// Orders the machines that have used one node name. `hafen recover` raises the generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SlotWriter {
    pub generation: u64,
    pub machine_number: u64,
}

/// Both blocks, as one read has found them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskReading {
    /// This changes when the path leads to another device.
    pub device: DeviceIdentity,
    /// None stands for a blank block.
    pub blocks: [Option<Slot>; 2],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DeviceIdentity {
    pub file_system: u64,
    pub inode: u64,
    pub device_number: u64,
}

/// A write that happens only if the device and the block are still as the node has last read them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotWrite {
    pub device: DeviceIdentity,
    pub block_index: usize,
    pub previous: Option<Slot>,
    pub slot: Slot,
}

/// Why a node cannot use the shared disk.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiskError {
    #[error("{0}")]
    Io(String),
    #[error("it is smaller than 1 MiB")]
    TooSmall,
    #[error("its first MiB has data that this cluster did not write")]
    NotBlank,
}

impl DiskReading {
    pub fn slot_of(&self, node: &NodeId) -> Option<&Slot> {
        self.blocks[self.block_index_of(node)?].as_ref()
    }

    fn block_index_of(&self, node: &NodeId) -> Option<usize> {
        self.blocks.iter().position(|block| block.as_ref().is_some_and(|slot| slot.node == *node))
    }

    /// The write of this slot. A node keeps its block, so a node with a new name takes the block of the one that it
    /// has replaced.
    pub fn write_of(&self, slot: Slot, peer: &NodeId) -> SlotWrite {
        let block_index = match (self.block_index_of(&slot.node), self.block_index_of(peer)) {
            (Some(own_index), _) => own_index,
            (None, Some(peer_index)) => 1 - peer_index,
            (None, None) => usize::from(slot.node > *peer),
        };
        SlotWrite { device: self.device, block_index, previous: self.blocks[block_index].clone(), slot }
    }
}

impl SlotWrite {
    pub fn applies_to(&self, reading: &DiskReading) -> bool {
        reading.device == self.device && reading.blocks[self.block_index] == self.previous
    }
}

/// Signs and verifies the slots of one cluster.
pub struct SlotCodec {
    cluster_id: String,
    key: hmac::Key,
}

impl SlotCodec {
    pub fn new(cluster_id: &str, key: &[u8; 32]) -> Self {
        Self { cluster_id: cluster_id.to_owned(), key: hmac::Key::new(hmac::HMAC_SHA256, key) }
    }

    /// Returns one block.
    pub fn encode(&self, slot: &Slot) -> Result<Vec<u8>, DiskError> {
        let mut block = vec![0; BLOCK_BYTES];
        block[..MAGIC.len()].copy_from_slice(MAGIC);
        postcard::to_slice(&(&self.cluster_id, slot), &mut block[MAGIC.len()..SIGNED_BYTES])
            .map_err(|error| DiskError::Io(format!("the slot does not fit into a sector: {error}")))?;
        let mac = hmac::sign(&self.key, &block[..SIGNED_BYTES]);
        block[SIGNED_BYTES..SECTOR_BYTES].copy_from_slice(mac.as_ref());
        Ok(block)
    }

    /// Returns None for a blank block.
    pub fn decode(&self, block: &[u8; BLOCK_BYTES]) -> Result<Option<Slot>, DiskError> {
        if is_blank(block) {
            return Ok(None);
        }
        let signed = &block[..SIGNED_BYTES];
        let is_signed = hmac::verify(&self.key, signed, &block[SIGNED_BYTES..SECTOR_BYTES]).is_ok();
        if !is_signed || !signed.starts_with(MAGIC) || !is_blank(&block[SECTOR_BYTES..]) {
            return Err(DiskError::NotBlank);
        }
        match postcard::from_bytes::<(String, Slot)>(&signed[MAGIC.len()..]) {
            Ok((cluster_id, slot)) if cluster_id == self.cluster_id => Ok(Some(slot)),
            Ok(_) | Err(_) => Err(DiskError::NotBlank),
        }
    }
}

pub fn is_blank(bytes: &[u8]) -> bool {
    static BLANK_BLOCK: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    bytes.chunks(BLOCK_BYTES).all(|chunk| *chunk == BLANK_BLOCK[..chunk.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(node: &str) -> Slot {
        let writer = SlotWriter { generation: 1, machine_number: 2 };
        Slot { node: node.into(), writer, beat: 3, has_seen_peer: true, wants: false, won: 4 }
    }

    fn codec() -> SlotCodec {
        SlotCodec::new("c1", &[7; 32])
    }

    fn block_of(slot: &Slot) -> [u8; BLOCK_BYTES] {
        codec().encode(slot).unwrap().try_into().unwrap()
    }

    #[test]
    fn the_format_of_a_slot_does_not_change() {
        let block = block_of(&slot("n1"));
        assert_eq!(&block[..29], b"hafen pair slot 1\x02c1\x02n1\x01\x02\x03\x01\x00\x04");
        assert!(is_blank(&block[29..SIGNED_BYTES]));
        assert_eq!(codec().decode(&block), Ok(Some(slot("n1"))));
    }

    #[test]
    fn a_block_with_any_changed_byte_or_of_another_cluster_is_not_blank() {
        for original in [block_of(&slot("n1")), [0; BLOCK_BYTES]] {
            for index in 0..BLOCK_BYTES {
                let mut block = original;
                block[index] ^= 1;
                assert_eq!(codec().decode(&block), Err(DiskError::NotBlank), "byte {index}");
            }
        }
        for other_codec in [SlotCodec::new("c2", &[7; 32]), SlotCodec::new("c1", &[8; 32])] {
            assert_eq!(other_codec.decode(&block_of(&slot("n1"))), Err(DiskError::NotBlank));
        }
    }

    #[test]
    fn the_two_nodes_never_choose_the_same_block() {
        let contents = [None, Some("a"), Some("b"), Some("former")];
        for first in contents {
            for second in contents.into_iter().filter(|second| *second != first || first.is_none()) {
                let reading =
                    DiskReading { device: DeviceIdentity::default(), blocks: [first.map(slot), second.map(slot)] };
                let write_of_a = reading.write_of(slot("a"), &"b".into());
                let write_of_b = reading.write_of(slot("b"), &"a".into());
                assert_ne!(write_of_a.block_index, write_of_b.block_index, "{reading:?}");
            }
        }
    }
}
