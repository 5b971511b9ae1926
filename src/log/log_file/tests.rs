//! Tests that the records of every stored format are still read.

use super::*;

/// Records of format 1: a blank, a membership and a normal entry. Never change them; add records for a new format.
const FORMAT_1_ENTRIES: [(u64, &str); 3] = [
    (1, "017a6868309ae8cf09ac020100"),
    (2, "01e96b0125cd4f5542ac0202020101070107026e310200c00002010120010db8000000000000000000000001933a"),
    (3, "01df2784d8caf48b8fac02030101050601656e747279"),
];

#[test]
fn records_of_every_format_so_far_are_read() {
    use crate::types::{LogProposal, RaftNode};
    use openraft::EntryPayload;
    use openraft::testing::log_id;
    let node = RaftNode {
        name: "n1".into(),
        addresses: vec!["192.0.2.1".parse().expect("v4"), "2001:db8::1".parse().expect("v6")],
        port: 7443,
    };
    let members = openraft::Membership::new(vec![[7].into()], std::collections::BTreeMap::from([(7, node)]));
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Membership(members),
        EntryPayload::Normal(LogProposal::new(Some(5), b"\x01entry".to_vec()).0),
    ];
    for ((index, hex), payload) in FORMAT_1_ENTRIES.into_iter().zip(payloads) {
        let expected = RaftEntry { log_id: log_id(300, 0, index), payload };
        let written_hex: String =
            EncodedEntry::encode(&expected).expect("encodes").bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(written_hex, hex, "what is written now");
        let bytes: Vec<u8> = (0..hex.len() / 2)
            .map(|offset| u8::from_str_radix(&hex[offset * 2..offset * 2 + 2], 16).expect("hex"))
            .collect();
        let decoded_value: RaftEntry = decode_record(&index.to_be_bytes(), &bytes).expect("reads");
        assert_eq!(decoded_value.log_id, expected.log_id);
        assert_eq!(postcard::to_vec(&decoded_value.payload), postcard::to_vec(&expected.payload));
    }
}

/// The records of the `meta` table in format 1, as hex strings by their key.
const FORMAT_1_META: [(&str, &str); 6] = [
    (EXCLUDED_BY_RECOVERY_KEY, "011883e69d6cf6e6bc03"),
    (VOTE_KEY, "01a55f91ec764bde1a03010701"),
    (IDENTITY_KEY, "014c60f7098623d1ba02633101026e31"),
    (PURGED_KEY, "01ebc36a323bb88892ac0202"),
    (ACKED_POSITIONS_KEY, "01dd9a7d05d40a66ce01070501050900"),
    (DATA_LOSS_REASON_KEY, "011951d2b56e4877b103776879"),
];

#[test]
fn votes_identities_and_floors_of_every_format_so_far_are_read() {
    use crate::floors::AckedLogPosition;
    use openraft::testing::log_id;
    fn check<T: Serialize + for<'de> Deserialize<'de> + PartialEq + std::fmt::Debug>(key: &str, value: T) {
        let (_, hex) = FORMAT_1_META.into_iter().find(|(listed_key, _)| *listed_key == key).expect("is listed");
        let bytes: Vec<u8> = (0..hex.len() / 2)
            .map(|offset| u8::from_str_radix(&hex[offset * 2..offset * 2 + 2], 16).expect("hex"))
            .collect();
        assert_eq!(decode_record::<T>(key.as_bytes(), &bytes).as_ref(), Ok(&value), "{key}");
        assert_eq!(encode_record(key.as_bytes(), &value), Ok(bytes), "{key}, as it is written now");
    }
    check(VOTE_KEY, Vote::new_committed(3, 7));
    check(IDENTITY_KEY, LogIdentity { cluster: "c1".into(), generation: 1, node: "n1".into() });
    check(PURGED_KEY, log_id(300, 0, 2));
    let floor = AckedLogPosition::of_follower(&Vote::new(5, 1), Some(log_id(5, 0, 9)), None);
    check(ACKED_POSITIONS_KEY, AckedLogPositions::from([(7, floor)]));
    check(DATA_LOSS_REASON_KEY, "why".to_owned());
    check(EXCLUDED_BY_RECOVERY_KEY, 3_u64);
}
