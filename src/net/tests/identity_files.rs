//! Tests of storing and loading a node's identity.

use super::*;
use std::fs;
use std::os::unix::fs::PermissionsExt;

#[test]
fn an_identity_round_trips_and_is_created_only_once() {
    let dir = tempfile::tempdir().unwrap();
    assert!(matches!(NodeIdentity::load(dir.path()), Err(NetError::NoIdentity { .. })));
    let created_identity = NodeIdentity::init(dir.path(), "prod", &"n1".into(), clock::wall_ms()).unwrap();
    let loaded_identity = NodeIdentity::load(dir.path()).unwrap();
    assert_eq!(
        (&loaded_identity.cluster_id, &loaded_identity.node, loaded_identity.heartbeat_key),
        (&created_identity.cluster_id, &created_identity.node, created_identity.heartbeat_key)
    );
    assert!(loaded_identity.can_sign_certificates() && loaded_identity.cluster_id.len() == 32);
    let second_init_result = NodeIdentity::init(dir.path(), "prod", &"n1".into(), clock::wall_ms());
    assert!(matches!(second_init_result, Err(NetError::IdentityExists { .. })), "{second_init_result:?}");
    let key = JoiningNodeKey::generate().unwrap();
    let other_cluster = init_cluster("n9", clock::wall_ms());
    let join_result = NodeIdentity::store_after_join(
        dir.path(),
        &"n1".into(),
        &key,
        &join_grant(&other_cluster, &key, &"n1".into(), clock::wall_ms()),
    );
    assert!(matches!(join_result, Err(NetError::OtherCluster { .. })), "{join_result:?}");
    assert!(matches!(loaded_identity.ensure_belongs_to_cluster(dir.path(), "x"), Err(NetError::OtherCluster { .. })));
}

#[test]
fn keys_that_others_can_read_are_refused_with_the_command_that_helps() {
    let dir = tempfile::tempdir().unwrap();
    NodeIdentity::init(dir.path(), "prod", &"n1".into(), clock::wall_ms()).unwrap();
    let mut messages = String::new();
    for (path, private_mode, open_mode) in
        [("identity/node.key", 0o600, 0o640), ("identity/ca.key", 0o600, 0o604), ("identity", 0o700, 0o755)]
    {
        let path = dir.path().join(path);
        fs::set_permissions(&path, fs::Permissions::from_mode(open_mode)).unwrap();
        let error = NodeIdentity::load(dir.path()).unwrap_err();
        messages += &format!("{error}\n").replace(dir.path().to_str().unwrap(), "DIR");
        fs::set_permissions(&path, fs::Permissions::from_mode(private_mode)).unwrap();
        assert!(NodeIdentity::load(dir.path()).is_ok());
    }
    expect![[r#"
        `DIR/identity/node.key` can be read by others (mode 0640; run `chmod 600 DIR/identity/node.key`)
        `DIR/identity/ca.key` can be read by others (mode 0604; run `chmod 600 DIR/identity/ca.key`)
        `DIR/identity` can be read by others (mode 0755; run `chmod 700 DIR/identity`)
    "#]]
    .assert_eq(&messages);
}

#[test]
fn an_identity_with_mismatched_files_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let other_dir = tempfile::tempdir().unwrap();
    NodeIdentity::init(dir.path(), "prod", &"n1".into(), clock::wall_ms()).unwrap();
    NodeIdentity::init(other_dir.path(), "prod", &"n2".into(), clock::wall_ms()).unwrap();
    for file in ["node.pem", "node.key", "ca.pem"] {
        let own_file = dir.path().join("identity").join(file);
        let foreign_file = other_dir.path().join("identity").join(file);
        let original_content = fs::read(&own_file).unwrap();
        fs::copy(&foreign_file, &own_file).unwrap();
        assert!(matches!(NodeIdentity::load(dir.path()), Err(NetError::Damaged { .. })), "{file}");
        fs::write(&own_file, original_content).unwrap();
    }
    assert!(NodeIdentity::load(dir.path()).is_ok());
}

#[test]
fn a_next_key_outlasts_a_restart_and_counts_only_after_its_adoption() {
    let dir = tempfile::tempdir().unwrap();
    let mut identity = NodeIdentity::init(dir.path(), "c", &"n1".into(), 0).unwrap();
    let stored_key = || NodeIdentity::load(dir.path()).unwrap().key_digest().unwrap();
    for _ in 0..2 {
        let previous_key = stored_key();
        let offered_key = identity.prepare_next_key(dir.path(), 0).unwrap().digest;
        assert!(offered_key != previous_key && stored_key() == previous_key);
        let next_key = identity.prepare_next_key(dir.path(), 0).unwrap();
        identity.adopt_next_key(dir.path(), next_key).unwrap();
        assert_eq!((stored_key(), identity.key_digest().unwrap()), (offered_key, offered_key));
    }
}
