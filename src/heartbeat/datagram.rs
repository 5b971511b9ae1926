//! The format of a heartbeat.
//!
//! [`HeartbeatCodec`] turns a [`Heartbeat`] into a signed datagram, and a datagram back into a [`Heartbeat`] or the
//! reason why it is refused.
//!
//! Format: version (1 byte), payload (postcard: header, from version 3 on the sender's [`ReportedLogProgress`], then as
//! many [`LastHeardEntry`] as fit), HMAC-SHA256 of both (32 bytes). A node reads versions 2 to 4. It writes version 3
//! only if it was given a log progress to send, which happens as soon as every member can read version 3. Version 4 has
//! the same fields, and differs in its [`LeaseRenewal`].
//!
//! Invariants: a datagram is never longer than [`MAX_DATAGRAM_BYTES`], so it is never fragmented; no part of a payload
//! is decoded before its HMAC is verified. [`super::contacts`] detects replays, because it knows the earlier
//! heartbeats.

use crate::wire_ids::{IdCache, WireIncarnation};
use hafen_model::{Incarnation, NodeId};
use ring::hmac;
use serde::{Deserialize, Serialize};

/// The maximum size of a heartbeat datagram. It fits into an Ethernet frame together with the headers of IPv6 and a
/// tunnel. A larger datagram would be fragmented, and one lost fragment would lose the whole heartbeat.
pub const MAX_DATAGRAM_BYTES: usize = 1400;

/// The datagram version that has no log progress. The previous release can read only this version.
const VERSION_WITHOUT_LOG_PROGRESS: u8 = 2;
const VERSION_WITH_LOG_PROGRESS: u8 = 3;
const VERSION_WITH_GRANTS: u8 = 4;
const MAC_BYTES: usize = 32;
/// The datagram of a cluster of up to five nodes fits into this many bytes.
const USUAL_DATAGRAM_BYTES: usize = 384;

/// One heartbeat. It says that the sender's daemon is alive, and from which other nodes the sender receives heartbeats.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeat {
    pub from: NodeId,
    pub incarnation: Incarnation,
    /// The sequence number, counted from 1 at each start of the daemon. A heartbeat has the same number on all links.
    pub seq: u64,
    /// The number of the network link over which this datagram is sent.
    pub link: u8,
    /// How well the sender keeps up with the log. None if it does not follow the log yet, or if some node cannot read
    /// this field.
    pub log_progress: Option<ReportedLogProgress>,
    /// For each other node, the last heartbeat that the sender has received from it.
    pub heard: Vec<LastHeardEntry>,
    pub renewal: LeaseRenewal,
}

/// What [`LastHeardEntry::acknowledged`] means in a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseRenewal {
    /// Up to feature level 5: the leader acknowledges with the backing of a majority, which renews the lease.
    ByLeader,
    /// It is the grant of one voter, and a quorum of grants renews the lease. Such a heartbeat has a log progress.
    ByVoters,
}

/// How well a node keeps up with the cluster, as the node itself reports it. Heartbeats alone do not show this: they
/// use UDP, but a node receives the log over TCP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReportedLogProgress {
    /// The last log entry that the node has applied.
    #[serde(rename = "applied")]
    pub applied_index: u64,
    /// How long the node has known no leader, or has been a leader without answers from a majority.
    #[serde(rename = "unled_ms")]
    pub leaderless_ms: u32,
    /// How long none of the node's proposals has reached a leader.
    #[serde(rename = "unheard_ms")]
    pub proposals_stalled_ms: u32,
    /// Whether the node is the leader.
    #[serde(rename = "leads")]
    pub is_leader: bool,
    /// The node's wall clock, in ms since 1970.
    pub wall_ms: u64,
}

/// The part of a heartbeat in which the sender reports the last heartbeat that it received from another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastHeardEntry {
    pub node: NodeId,
    /// The boot and daemon start from which the sender received heartbeats. `None` if it has received none from `node`.
    pub incarnation: Option<Incarnation>,
    /// The highest [`Heartbeat::seq`] that the sender has received from `node`. Sending the number back proves to
    /// `node` that the sender was alive after that heartbeat was sent.
    pub seq: u64,
    /// How long ago the sender received the last heartbeat from `node`. If it has received none: how long it has been
    /// listening.
    pub age_ms: u32,
    /// The highest [`Heartbeat::seq`] of `node` from which its lease may count; see [`LeaseRenewal`].
    pub acknowledged: Option<u64>,
}

/// Why a datagram is ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum HeartbeatRefusal {
    #[error("it is too short")]
    TooShort,
    #[error("its version is unknown")]
    UnknownVersion,
    #[error("its signature is wrong")]
    BadSignature,
    #[error("it is malformed")]
    Malformed,
    #[error("it is from another cluster")]
    OtherCluster,
    #[error("it is a duplicate, or older than the last heartbeat")]
    Replayed,
    #[error("its sender is not a known peer")]
    UnknownSender,
    #[error("its sender uses the name of this node")]
    SenderHasOwnName,
}

/// Signs and verifies the heartbeats of one cluster.
pub struct HeartbeatCodec {
    cluster_id: String,
    signing_key: hmac::Key,
    /// The keys that are accepted too, during a renewal.
    other_keys: Vec<hmac::Key>,
    ids: IdCache,
}

#[derive(Serialize, Deserialize)]
struct WireHeader<'a> {
    cluster_id: &'a str,
    from: &'a str,
    incarnation: WireIncarnation,
    seq: u64,
    link: u8,
}

#[derive(Serialize, Deserialize)]
struct WireLastHeardEntry<'a> {
    node: &'a str,
    incarnation: Option<WireIncarnation>,
    seq: u64,
    age_ms: u32,
    acknowledged: Option<u64>,
}

impl HeartbeatCodec {
    pub fn new(cluster_id: &str, key: &[u8; 32]) -> Self {
        let signing_key = hmac::Key::new(hmac::HMAC_SHA256, key);
        Self { cluster_id: cluster_id.to_owned(), signing_key, other_keys: Vec::new(), ids: IdCache::default() }
    }

    pub fn accept_key(&mut self, key: &[u8; 32]) {
        self.other_keys.push(hmac::Key::new(hmac::HMAC_SHA256, key));
    }

    /// Encodes and signs a heartbeat. Truncates the list `heard` when the datagram is full. Returns the datagram and
    /// the number of list entries in it.
    pub fn encode(&mut self, heartbeat: &Heartbeat) -> (Vec<u8>, usize) {
        let header = WireHeader {
            cluster_id: &self.cluster_id,
            from: heartbeat.from.as_str(),
            incarnation: self.ids.encode_incarnation(&heartbeat.incarnation),
            seq: heartbeat.seq,
            link: heartbeat.link,
        };
        let version = match (heartbeat.renewal, heartbeat.log_progress) {
            (LeaseRenewal::ByLeader, None) => VERSION_WITHOUT_LOG_PROGRESS,
            (LeaseRenewal::ByLeader, Some(_)) => VERSION_WITH_LOG_PROGRESS,
            (LeaseRenewal::ByVoters, _) => VERSION_WITH_GRANTS,
        };
        let mut bytes = Vec::with_capacity(USUAL_DATAGRAM_BYTES);
        bytes.push(version);
        append_encoded(&mut bytes, &header);
        if let Some(log_progress) = &heartbeat.log_progress {
            append_encoded(&mut bytes, log_progress);
        }
        let mut entries_written = 0;
        for last_heard_entry in &heartbeat.heard {
            let previous_len = bytes.len();
            let wire_entry = WireLastHeardEntry {
                node: last_heard_entry.node.as_str(),
                incarnation: last_heard_entry.incarnation.as_ref().map(|heard| self.ids.encode_incarnation(heard)),
                seq: last_heard_entry.seq,
                age_ms: last_heard_entry.age_ms,
                acknowledged: last_heard_entry.acknowledged,
            };
            append_encoded(&mut bytes, &wire_entry);
            if bytes.len() + MAC_BYTES > MAX_DATAGRAM_BYTES {
                bytes.truncate(previous_len);
                break;
            }
            entries_written += 1;
        }
        let signature = hmac::sign(&self.signing_key, &bytes);
        bytes.extend_from_slice(signature.as_ref());
        (bytes, entries_written)
    }

    /// Signs any payload and decodes it. This lets fuzz tests reach the decoder, because they cannot guess a valid
    /// signature. A payload of even length is decoded as datagram version 3, and one of odd length as version 2.
    #[doc(hidden)]
    pub fn sign_and_decode(&mut self, payload: &[u8]) -> Result<Heartbeat, HeartbeatRefusal> {
        let version =
            if payload.len().is_multiple_of(2) { VERSION_WITH_LOG_PROGRESS } else { VERSION_WITHOUT_LOG_PROGRESS };
        let mut bytes = vec![version];
        bytes.extend_from_slice(payload);
        let signature = hmac::sign(&self.signing_key, &bytes);
        bytes.extend_from_slice(signature.as_ref());
        self.decode(&bytes)
    }

    /// Verifies and decodes a datagram. Accepts any bytes as input.
    pub fn decode(&mut self, datagram: &[u8]) -> Result<Heartbeat, HeartbeatRefusal> {
        let (signed_bytes, signature) = datagram.split_last_chunk::<MAC_BYTES>().ok_or(HeartbeatRefusal::TooShort)?;
        let (version, payload) = signed_bytes.split_first().ok_or(HeartbeatRefusal::TooShort)?;
        let (has_progress, renewal) = match *version {
            VERSION_WITHOUT_LOG_PROGRESS => (false, LeaseRenewal::ByLeader),
            VERSION_WITH_LOG_PROGRESS => (true, LeaseRenewal::ByLeader),
            VERSION_WITH_GRANTS => (true, LeaseRenewal::ByVoters),
            _ => return Err(HeartbeatRefusal::UnknownVersion),
        };
        let mut keys = std::iter::once(&self.signing_key).chain(&self.other_keys);
        if !keys.any(|key| hmac::verify(key, signed_bytes, signature).is_ok()) {
            return Err(HeartbeatRefusal::BadSignature);
        }
        let mut remaining_bytes = payload;
        let header: WireHeader<'_> = decode_next(&mut remaining_bytes)?;
        if header.cluster_id != self.cluster_id {
            return Err(HeartbeatRefusal::OtherCluster);
        }
        let log_progress = if has_progress { Some(decode_next(&mut remaining_bytes)?) } else { None };
        let mut heard = Vec::new();
        while !remaining_bytes.is_empty() {
            let WireLastHeardEntry { node, incarnation, seq, age_ms, acknowledged } =
                decode_next(&mut remaining_bytes)?;
            let node = self.ids.decode_node(node);
            let incarnation = incarnation.map(|incarnation| self.ids.decode_incarnation(&incarnation));
            heard.push(LastHeardEntry { node, incarnation, seq, age_ms, acknowledged });
        }
        let from = self.ids.decode_node(header.from);
        let incarnation = self.ids.decode_incarnation(&header.incarnation);
        Ok(Heartbeat { from, incarnation, seq: header.seq, link: header.link, log_progress, heard, renewal })
    }
}

/// Decodes one value from the beginning of `bytes`, and advances them past it.
fn decode_next<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Result<T, HeartbeatRefusal> {
    let (value, remaining_bytes) = postcard::take_from_bytes(bytes).map_err(|_| HeartbeatRefusal::Malformed)?;
    *bytes = remaining_bytes;
    Ok(value)
}

fn append_encoded(bytes: &mut Vec<u8>, value: &impl Serialize) {
    let previous_len = bytes.len();
    // Encoding strings and numbers into a growing vector cannot fail. If it did, the receiver would refuse the datagram.
    if postcard::to_extend(value, bytes).is_err() {
        bytes.truncate(previous_len);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::BootId;

    fn incarnation(boot: &str) -> Incarnation {
        Incarnation { boot: BootId::new(boot), counter: 3 }
    }

    fn sample_heartbeat() -> Heartbeat {
        let incarnation_with_uuid = incarnation("0f9d6f4e-7f3a-4a3e-9d7e-0123456789ab");
        let heard = vec![
            LastHeardEntry {
                node: "n2".into(),
                incarnation: Some(incarnation_with_uuid),
                seq: 7,
                age_ms: 12,
                acknowledged: Some(6),
            },
            LastHeardEntry { node: "n3".into(), incarnation: None, seq: 0, age_ms: 5_000, acknowledged: None },
        ];
        Heartbeat {
            from: "n1".into(),
            incarnation: incarnation("a boot"),
            seq: 9,
            link: 1,
            log_progress: None,
            heard,
            renewal: LeaseRenewal::ByLeader,
        }
    }

    fn heartbeat_with_progress() -> Heartbeat {
        let log_progress = ReportedLogProgress {
            applied_index: 300,
            leaderless_ms: 0,
            proposals_stalled_ms: 8_000,
            is_leader: true,
            wall_ms: 1_790_000_000_000,
        };
        Heartbeat { log_progress: Some(log_progress), ..sample_heartbeat() }
    }

    #[test]
    fn a_heartbeat_round_trips_through_a_datagram() {
        let mut codec = HeartbeatCodec::new("c", &[1; 32]);
        let with_grants = Heartbeat { renewal: LeaseRenewal::ByVoters, ..heartbeat_with_progress() };
        for heartbeat in [sample_heartbeat(), heartbeat_with_progress(), with_grants] {
            let (bytes, entries_written) = codec.encode(&heartbeat);
            assert_eq!(entries_written, 2);
            assert_eq!(codec.decode(&bytes), Ok(heartbeat));
        }
    }

    #[test]
    fn forged_foreign_and_damaged_datagrams_are_refused() {
        let mut codec = HeartbeatCodec::new("c", &[1; 32]);
        let (bytes, _) = codec.encode(&sample_heartbeat());
        assert_eq!(HeartbeatCodec::new("c", &[2; 32]).decode(&bytes), Err(HeartbeatRefusal::BadSignature));
        assert_eq!(HeartbeatCodec::new("d", &[1; 32]).decode(&bytes), Err(HeartbeatRefusal::OtherCluster));
        for index in 1..bytes.len() {
            let mut damaged_datagram = bytes.clone();
            damaged_datagram[index] ^= 1;
            assert_eq!(codec.decode(&damaged_datagram), Err(HeartbeatRefusal::BadSignature), "byte {index}");
        }
        for length in 0..bytes.len() {
            assert!(codec.decode(&bytes[..length]).is_err(), "{length} bytes");
        }
        let mut datagram_of_future_version = bytes;
        datagram_of_future_version[0] = VERSION_WITH_GRANTS + 1;
        assert_eq!(codec.decode(&datagram_of_future_version), Err(HeartbeatRefusal::UnknownVersion));
    }

    #[test]
    fn recorded_bytes_are_still_read() {
        let recorded_hex = concat!(
            "020163026e3101066120626f6f74030901026e320100ab939eabb4a480bf9dfda8d2f3cfd3b79d1",
            "f03070c0106026e33000088270014bc5bbe441a1d42af61042a586f0f0b6c13ca98820447c33ab1",
            "76d99c8e41a2"
        );
        let recorded_v3_hex = concat!(
            "030163026e3101066120626f6f74030901ac0200c03e0180d8c1a28c34026e320100ab939eabb4a",
            "480bf9dfda8d2f3cfd3b79d1f03070c0106026e330000882700fa2a2225731a7ef03190ccb4b386",
            "968fc5ff4597107dec45e8b004a04a1ac309"
        );
        for (recorded_hex, heartbeat) in
            [(recorded_hex, sample_heartbeat()), (recorded_v3_hex, heartbeat_with_progress())]
        {
            let byte_at = |offset| u8::from_str_radix(&recorded_hex[offset..offset + 2], 16).unwrap();
            let bytes: Vec<u8> = (0..recorded_hex.len()).step_by(2).map(byte_at).collect();
            let encoded = HeartbeatCodec::new("c", &[1; 32]).encode(&heartbeat).0;
            assert_eq!(encoded, bytes, "a new format needs a new version");
            assert_eq!(HeartbeatCodec::new("c", &[1; 32]).decode(&bytes), Ok(heartbeat));
        }
    }

    #[test]
    fn a_long_list_is_cut_to_one_datagram() {
        let mut heartbeat = sample_heartbeat();
        let sample_entry = heartbeat.heard[0].clone();
        heartbeat.heard = (0..64)
            .map(|number| LastHeardEntry { node: format!("node-{number}").into(), ..sample_entry.clone() })
            .collect();
        let mut codec = HeartbeatCodec::new(&"0".repeat(32), &[1; 32]);
        let (bytes, entries_written) = codec.encode(&heartbeat);
        assert!(
            bytes.len() <= MAX_DATAGRAM_BYTES && (30..64).contains(&entries_written),
            "{} bytes, {entries_written}",
            bytes.len()
        );
        assert_eq!(codec.decode(&bytes).unwrap().heard.len(), entries_written);
    }

    proptest::proptest! {
        #[test]
        fn no_payload_causes_a_panic_even_with_a_valid_signature(payload: Vec<u8>) {
            let mut codec = HeartbeatCodec::new("c", &[1; 32]);
            let mut bytes = vec![VERSION_WITH_LOG_PROGRESS];
            // Half of the payloads begin with a valid heartbeat.
            if payload.len() % 2 == 0 {
                let heartbeat = if payload.len() % 4 == 0 { sample_heartbeat() } else { heartbeat_with_progress() };
                bytes = codec.encode(&heartbeat).0;
                bytes.truncate(bytes.len() - MAC_BYTES);
            }
            bytes.extend(payload);
            let signature = hmac::sign(&codec.signing_key, &bytes);
            bytes.extend_from_slice(signature.as_ref());
            match codec.decode(&bytes) {
                Ok(_) | Err(HeartbeatRefusal::Malformed | HeartbeatRefusal::OtherCluster) => {}
                Err(other) => proptest::prop_assert!(false, "{other}"),
            }
        }
    }
}
