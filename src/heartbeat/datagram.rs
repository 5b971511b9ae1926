//! The format of a heartbeat.
//!
//! Input → output: a [`Beat`] and the cluster's key → a datagram → a [`Beat`] again, or the reason why it is refused.
//! Pure.
//!
//! Format: version (1 byte), payload (postcard: head, from version 3 on the sender's [`Pace`], then as many [`Heard`]
//! as fit), HMAC-SHA256 of both (32 bytes). A node reads versions 2 and 3. It writes version 3 only if it was given a
//! pace to send, which happens as soon as every member can read version 3.
//!
//! Invariants: a datagram is never longer than [`MAX_DATAGRAM`], so it is never fragmented; no part of a payload is
//! decoded before its HMAC is verified. [`super::contacts`] detects replays, because it knows the earlier beats.

use hafen_model::{BootId, Incarnation, NodeId};
use ring::hmac;
use serde::{Deserialize, Serialize};

/// Fits into an Ethernet frame together with the headers of IPv6 and a tunnel. A larger datagram would be fragmented,
/// and one lost fragment would lose the whole heartbeat.
pub const MAX_DATAGRAM: usize = 1400;

/// The previous release can read only this version.
const WITHOUT_PACE: u8 = 2;
const WITH_PACE: u8 = 3;
const MAC_BYTES: usize = 32;

/// One heartbeat: "this incarnation of this node is alive, and has heard these other nodes".
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Beat {
    pub from: NodeId,
    pub incarnation: Incarnation,
    /// Counts the beats of an incarnation from 1. A beat has the same number on all links.
    pub seq: u64,
    /// The number of the link that carries this copy of the beat.
    pub link: u8,
    /// None: the sender does not follow the log yet, or some member of the cluster cannot read this field.
    pub pace: Option<Pace>,
    pub heard: Vec<Heard>,
}

/// How well a node keeps up with the cluster, as the node itself reports it. Heartbeats alone do not show this: they
/// use UDP, but a node receives the log over TCP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Pace {
    /// The last log entry that the node has applied.
    pub applied: u64,
    /// How long the node has known no leader, or has been a leader without answers from a majority.
    pub unled_ms: u32,
    /// How long none of the node's proposals has reached a leader.
    pub unheard_ms: u32,
    /// Whether the node is the leader.
    pub leads: bool,
    /// The node's wall clock, in ms since 1970.
    pub wall_ms: u64,
}

/// What the sender of a heartbeat has heard from another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heard {
    pub node: NodeId,
    /// `None`: the sender has not heard this node since the sender started.
    pub incarnation: Option<Incarnation>,
    /// The highest [`Beat::seq`] heard of that incarnation. For the node itself this number is a nonce: a sender that
    /// echoes `seq` was alive after the node had sent it.
    pub seq: u64,
    /// How long ago the sender heard it, by the sender's clock. Without an incarnation: how long the sender has
    /// listened for it.
    pub age_ms: u32,
    /// Only from a leader: the highest [`Beat::seq`] of that incarnation that a majority has confirmed to have heard.
    pub acknowledged: Option<u64>,
}

/// Why a datagram is ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Refused {
    #[error("it is too short")]
    Short,
    #[error("its version is unknown")]
    Version,
    #[error("its signature is wrong")]
    Forged,
    #[error("it is garbled")]
    Garbled,
    #[error("it is of another cluster")]
    OtherCluster,
    #[error("it is a repetition, or older than the last one")]
    Replayed,
    #[error("its sender is not a known peer")]
    Stranger,
    #[error("it bears this node's own name")]
    OwnName,
}

/// Signs and verifies the heartbeats of one cluster.
pub struct Codec {
    cluster_id: String,
    key: hmac::Key,
}

#[derive(Serialize, Deserialize)]
struct Head {
    cluster_id: String,
    from: NodeId,
    incarnation: WireIncarnation,
    seq: u64,
    link: u8,
}

#[derive(Serialize, Deserialize)]
struct WireHeard {
    node: NodeId,
    incarnation: Option<WireIncarnation>,
    seq: u64,
    age_ms: u32,
    acknowledged: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
struct WireIncarnation {
    boot: WireBoot,
    counter: u64,
}

/// A kernel's boot id is a UUID, which takes a third of the space in binary form. Other boot ids can be any text.
#[derive(Clone, Serialize, Deserialize)]
enum WireBoot {
    Uuid(u128),
    Text(String),
    /// With the number of the machine. Only members of feature level 3 have numbers.
    Numbered(u128, u64),
}

impl Codec {
    pub fn new(cluster_id: &str, key: &[u8; 32]) -> Self {
        Self { cluster_id: cluster_id.to_owned(), key: hmac::Key::new(hmac::HMAC_SHA256, key) }
    }

    /// Encodes and signs a beat. Cuts the list `heard` when the datagram is full, and returns how many of its entries
    /// are included.
    pub fn encode(&self, beat: &Beat) -> (Vec<u8>, usize) {
        let head = Head {
            cluster_id: self.cluster_id.clone(),
            from: beat.from.clone(),
            incarnation: to_wire(&beat.incarnation),
            seq: beat.seq,
            link: beat.link,
        };
        let mut bytes = vec![if beat.pace.is_some() { WITH_PACE } else { WITHOUT_PACE }];
        append(&mut bytes, &head);
        if let Some(pace) = &beat.pace {
            append(&mut bytes, pace);
        }
        let mut written = 0;
        for heard in &beat.heard {
            let end = bytes.len();
            let incarnation = heard.incarnation.as_ref().map(to_wire);
            let (node, acknowledged) = (heard.node.clone(), heard.acknowledged);
            let wire = WireHeard { node, incarnation, seq: heard.seq, age_ms: heard.age_ms, acknowledged };
            append(&mut bytes, &wire);
            if bytes.len() + MAC_BYTES > MAX_DATAGRAM {
                bytes.truncate(end);
                break;
            }
            written += 1;
        }
        let mac = hmac::sign(&self.key, &bytes);
        bytes.extend_from_slice(mac.as_ref());
        (bytes, written)
    }

    /// Signs any payload and decodes it. For `fuzzing`, which cannot guess a signature. The length of the payload
    /// selects the version: even is 3, odd is 2.
    #[doc(hidden)]
    pub fn decode_signed(&self, payload: &[u8]) -> Result<Beat, Refused> {
        let version = if payload.len().is_multiple_of(2) { WITH_PACE } else { WITHOUT_PACE };
        let mut bytes = vec![version];
        bytes.extend_from_slice(payload);
        let mac = hmac::sign(&self.key, &bytes);
        bytes.extend_from_slice(mac.as_ref());
        self.decode(&bytes)
    }

    /// Verifies and decodes a datagram. Accepts any bytes as input.
    pub fn decode(&self, datagram: &[u8]) -> Result<Beat, Refused> {
        let Some((signed, mac)) = datagram.len().checked_sub(MAC_BYTES).and_then(|at| datagram.split_at_checked(at))
        else {
            return Err(Refused::Short);
        };
        let (version, payload) = signed.split_first().ok_or(Refused::Short)?;
        let has_pace = match *version {
            WITHOUT_PACE => false,
            WITH_PACE => true,
            _ => return Err(Refused::Version),
        };
        hmac::verify(&self.key, signed, mac).map_err(|_| Refused::Forged)?;
        let (head, mut rest) = postcard::take_from_bytes::<Head>(payload).map_err(|_| Refused::Garbled)?;
        if head.cluster_id != self.cluster_id {
            return Err(Refused::OtherCluster);
        }
        let mut pace = None;
        if has_pace {
            let (found, after) = postcard::take_from_bytes::<Pace>(rest).map_err(|_| Refused::Garbled)?;
            (pace, rest) = (Some(found), after);
        }
        let mut heard = Vec::new();
        while !rest.is_empty() {
            let (entry, after) = postcard::take_from_bytes::<WireHeard>(rest).map_err(|_| Refused::Garbled)?;
            let incarnation = entry.incarnation.clone().map(from_wire);
            let WireHeard { node, seq, age_ms, acknowledged, .. } = entry;
            heard.push(Heard { node, incarnation, seq, age_ms, acknowledged });
            rest = after;
        }
        let incarnation = from_wire(head.incarnation);
        Ok(Beat { from: head.from, incarnation, seq: head.seq, link: head.link, pace, heard })
    }
}

fn append(bytes: &mut Vec<u8>, value: &impl Serialize) {
    let end = bytes.len();
    match postcard::to_extend(value, std::mem::take(bytes)) {
        Ok(longer) => *bytes = longer,
        // Encoding strings and numbers into a growing vector cannot fail. If it did, the receiver would refuse the
        // datagram.
        Err(_) => bytes.truncate(end),
    }
}

fn to_wire(incarnation: &Incarnation) -> WireIncarnation {
    let (text, machine) = incarnation.boot.parts();
    let uuid = u128::from_str_radix(&text.replace('-', ""), 16).ok().filter(|uuid| uuid_text(*uuid) == text);
    let boot = match uuid {
        Some(uuid) if incarnation.boot.as_str() == text => WireBoot::Uuid(uuid),
        Some(uuid) if BootId::new(text).on_machine(machine) == incarnation.boot => WireBoot::Numbered(uuid, machine),
        Some(_) | None => WireBoot::Text(incarnation.boot.as_str().to_owned()),
    };
    WireIncarnation { boot, counter: incarnation.counter }
}

fn from_wire(incarnation: WireIncarnation) -> Incarnation {
    let boot = match incarnation.boot {
        WireBoot::Uuid(uuid) => BootId::new(uuid_text(uuid)),
        WireBoot::Text(text) => BootId::new(text),
        WireBoot::Numbered(uuid, machine) => BootId::new(uuid_text(uuid)).on_machine(machine),
    };
    Incarnation { boot, counter: incarnation.counter }
}

fn uuid_text(uuid: u128) -> String {
    let hex = format!("{uuid:032x}");
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn incarnation(boot: &str) -> Incarnation {
        Incarnation { boot: BootId::new(boot), counter: 3 }
    }

    fn beat() -> Beat {
        let uuid = incarnation("0f9d6f4e-7f3a-4a3e-9d7e-0123456789ab");
        let heard = vec![
            Heard { node: "n2".into(), incarnation: Some(uuid.clone()), seq: 7, age_ms: 12, acknowledged: Some(6) },
            Heard { node: "n3".into(), incarnation: None, seq: 0, age_ms: 5_000, acknowledged: None },
        ];
        Beat { from: "n1".into(), incarnation: incarnation("a boot"), seq: 9, link: 1, pace: None, heard }
    }

    fn with_pace() -> Beat {
        let pace = Pace { applied: 300, unled_ms: 0, unheard_ms: 8_000, leads: true, wall_ms: 1_790_000_000_000 };
        Beat { pace: Some(pace), ..beat() }
    }

    #[test]
    fn a_beat_reads_as_it_was_written() {
        let codec = Codec::new("c", &[1; 32]);
        for beat in [beat(), with_pace()] {
            let (bytes, written) = codec.encode(&beat);
            assert_eq!(written, 2);
            assert_eq!(codec.decode(&bytes), Ok(beat));
        }
    }

    #[test]
    fn forged_foreign_and_damaged_datagrams_are_refused() {
        let codec = Codec::new("c", &[1; 32]);
        let (bytes, _) = codec.encode(&beat());
        assert_eq!(Codec::new("c", &[2; 32]).decode(&bytes), Err(Refused::Forged));
        assert_eq!(Codec::new("d", &[1; 32]).decode(&bytes), Err(Refused::OtherCluster));
        for at in 1..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(codec.decode(&damaged), Err(Refused::Forged), "byte {at}");
        }
        for length in 0..bytes.len() {
            assert!(codec.decode(&bytes[..length]).is_err(), "{length} bytes");
        }
        let mut newer = bytes;
        newer[0] = 4;
        assert_eq!(codec.decode(&newer), Err(Refused::Version));
    }

    #[test]
    fn recorded_bytes_are_still_read() {
        let recorded = concat!(
            "020163026e3101066120626f6f74030901026e320100ab939eabb4a480bf9dfda8d2f3cfd3b79d1",
            "f03070c0106026e33000088270014bc5bbe441a1d42af61042a586f0f0b6c13ca98820447c33ab1",
            "76d99c8e41a2"
        );
        let newer = concat!(
            "030163026e3101066120626f6f74030901ac0200c03e0180d8c1a28c34026e320100ab939eabb4a",
            "480bf9dfda8d2f3cfd3b79d1f03070c0106026e330000882700fa2a2225731a7ef03190ccb4b386",
            "968fc5ff4597107dec45e8b004a04a1ac309"
        );
        for (recorded, beat) in [(recorded, beat()), (newer, with_pace())] {
            let byte = |at| u8::from_str_radix(&recorded[at..at + 2], 16).unwrap();
            let bytes: Vec<u8> = (0..recorded.len()).step_by(2).map(byte).collect();
            let fresh = Codec::new("c", &[1; 32]).encode(&beat).0;
            assert_eq!(fresh, bytes, "a new format needs a new version");
            assert_eq!(Codec::new("c", &[1; 32]).decode(&bytes), Ok(beat));
        }
    }

    #[test]
    fn a_long_list_is_cut_to_one_datagram() {
        let mut beat = beat();
        let one = beat.heard[0].clone();
        beat.heard = (0..64).map(|number| Heard { node: format!("node-{number}").into(), ..one.clone() }).collect();
        let codec = Codec::new(&"0".repeat(32), &[1; 32]);
        let (bytes, written) = codec.encode(&beat);
        assert!(bytes.len() <= MAX_DATAGRAM && (30..64).contains(&written), "{} bytes, {written}", bytes.len());
        assert_eq!(codec.decode(&bytes).unwrap().heard.len(), written);
    }

    proptest::proptest! {
        #[test]
        fn no_payload_panics_even_with_a_right_signature(payload: Vec<u8>) {
            let codec = Codec::new("c", &[1; 32]);
            let mut bytes = vec![WITH_PACE];
            // Half of the payloads begin with a valid beat.
            if payload.len() % 2 == 0 {
                bytes = codec.encode(&if payload.len() % 4 == 0 { beat() } else { with_pace() }).0;
                bytes.truncate(bytes.len() - MAC_BYTES);
            }
            bytes.extend(payload);
            let mac = hmac::sign(&codec.key, &bytes);
            bytes.extend_from_slice(mac.as_ref());
            match codec.decode(&bytes) {
                Ok(_) | Err(Refused::Garbled | Refused::OtherCluster) => {}
                Err(other) => proptest::prop_assert!(false, "{other}"),
            }
        }

        #[test]
        fn any_boot_id_arrives_as_it_was_sent(boot: String) {
            let incarnation = Incarnation { boot: BootId::new(boot), counter: 1 };
            proptest::prop_assert_eq!(from_wire(to_wire(&incarnation)), incarnation);
        }
    }
}
