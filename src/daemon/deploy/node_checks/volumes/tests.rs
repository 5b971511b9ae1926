//! Tests what a push makes of the nodes' answers.

use super::*;
use expect_test::expect;
use hafen_agent::guest::storage::VolumeGroupFacts;
use hafen_guest::Signature;
use hafen_manifest::SourceFile;

const DRBD: &str = "volume: vg0, size: 1GiB";
const COPY: &str = "volume: vg0, size: 1GiB, initial: { copyFrom: n1 }";
const DEVICE: &str = "device: /dev/mapper/lun";
const SHARED_GROUP: &str = "device: /dev/san/db, sharedGroup: san";

fn judge(fields: &str, first: StorageFacts, second: StorageFacts) -> String {
    let text = format!(
        "{}---\napiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: {{ name: db }}\n\
         spec: {{ agent: 'systemd:db', nodes: [n1, n2], volumes: {{ data: {{ path: /srv/db, {fields} }} }} }}",
        include_str!("../../../../../manifests/unit/cluster.yaml")
    );
    let files = [SourceFile { path: "all.yaml".into(), bytes: text.into_bytes() }];
    let spec = hafen_manifest::load(&files, &Default::default()).spec.unwrap();
    let (name, resource) = spec.resources.get_key_value("db-data").unwrap();
    let change = StorageChange { spec: &spec, state: &State::default(), name, resource };
    let answers = Vec::from_iter(change.eligible_nodes().into_iter().zip([first, second]));
    match change.judge(&answers, &[], &[]) {
        Ok(warnings) => format!("accepted: {warnings:?}\n"),
        Err(refusal) => format!("{refusal}\n"),
    }
}

fn group(uuid: &str, free_mib: u64) -> StorageFacts {
    let logical_volumes = ["db".to_owned()].into();
    let group = VolumeGroupFacts { uuid: uuid.into(), free: SizeMib(free_mib), logical_volumes, has_system_ids: false };
    StorageFacts { volume_group: Some(group), ..StorageFacts::default() }
}

fn device(kinds: &[&str]) -> StorageFacts {
    let signatures = kinds.iter().map(|kind| Signature { kind: (*kind).into(), uuid: Some("1".into()) });
    StorageFacts { signatures: Some(signatures.collect()), ..StorageFacts::default() }
}

#[test]
fn a_volume_that_its_nodes_cannot_provide_is_refused() {
    let none = StorageFacts::default;
    let owner = |id: &str| StorageFacts { account_ids: [("the user db".into(), id.into())].into(), ..none() };
    let verdicts = [
        judge(DRBD, group("a", 2000), group("b", 2000)),
        judge(DRBD, group("a", 2000), group("a", 2000)),
        judge(DRBD, group("a", 2000), group("b", 1024)),
        judge(DRBD, none(), StorageFacts { is_in_fstab: true, ..none() }),
        judge(DRBD, none(), StorageFacts { is_mount_point: true, ..none() }),
        judge(DRBD, owner("101"), owner("102")),
        judge(COPY, none(), StorageFacts { has_files: true, ..none() }),
        judge(COPY, StorageFacts { has_files: true, files_size: Some(SizeMib(1000)), ..none() }, none()),
        judge(DEVICE, device(&[]), device(&[])),
        judge(DEVICE, device(&["ext4"]), device(&[])),
        judge(DEVICE, device(&["drbd", "ext4"]), device(&["drbd", "ext4"])),
        judge(SHARED_GROUP, group("a", 0), group("a", 0)),
    ];
    expect![[r#"
        accepted: []
        n1 and n2 have a volume group with the same UUID; for shared disks write `device` and `sharedGroup`, and on a cloned machine run `vgchange --uuid`
        its volume group has only 1GiB free on n2; lower `size`, or extend the group
        /etc/fstab on n2 has its path, so that node would mount it outside the cluster's control; remove that line
        another file system is mounted at its path on n2; unmount it, or choose another path
        the user db is 101 on n1 and 102 on n2, so the service could not use its files after a move; give them the same number on all nodes
        /srv/db on n1 has no files to copy; correct `initial` in the volume
        the files to copy take 1000MiB, and the file system needs room too; make the volume larger
        accepted: ["db is down until you act: /dev/mapper/lun is blank; `hafen disk format db-data` makes a file system on it"]
        its device is another disk on n1 than on n2; name a disk that all eligible nodes share
        /dev/mapper/lun has drbd and ext4, not ext4; correct `device` or `type` in the volume
        n1 or the volume group has no system ID; set `system_id_source = "uname"` in lvm.conf, and run `vgchange --systemid $(uname -n) GROUP` on one node
    "#]].assert_eq(&verdicts.concat());
}
