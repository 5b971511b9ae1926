//! Tests that an import, written as manifests and loaded again, is the same cluster.

use expect_test::expect;
use hafen_manifest::{LoadedManifests, Purpose};
use hafen_model::Spec;
use hafen_pacemaker::{CibImport, convert, import, manifests};
use hafen_plan::transition;
use hafen_state::StateDocument;
use std::collections::BTreeMap;

/// A CIB that uses every feature that the import supports.
const CIB: &str = include_str!("tests.xml");

fn import_cib(text: &str) -> CibImport {
    import(text, Some(1_700_000_000)).unwrap()
}

fn load_manifests_for_planning(text: &str) -> LoadedManifests {
    let read_domain = |_: &str| Err(manifests::ReadDomainXmlError::NoOutputDirectory);
    convert(text, Some(1_700_000_000), Purpose::Plan, &read_domain).unwrap().loaded
}

/// The spec of a CIB, after it was written as manifests and loaded again.
fn round_trip_spec(text: &str) -> Spec {
    let loaded = load_manifests_for_planning(text);
    let spec = loaded.spec.unwrap_or_else(|| panic!("{:#?}", loaded.diagnostics));
    Spec { origins: BTreeMap::new(), ..spec }
}

#[test]
fn odd_names_and_values_survive_a_round_trip() {
    let text = r#"<cib><configuration><crm_config/><nodes><node id="1" uname="a"/></nodes><resources>
        <primitive id="bür:o" class="ocf" provider="pacemaker" type="Dummy"><instance_attributes id="i">
        <nvpair id="i1" name="fake" value="&#x7f;&#x85;&#xfeff;é"/></instance_attributes></primitive></resources>
        <constraints/></configuration></cib>"#;
    let spec = round_trip_spec(text);
    assert_eq!(spec.resources["b_r_o"].params["fake"], "\u{7F}\u{85}\u{FEFF}é");
}

#[test]
fn a_second_import_keeps_what_was_completed_by_hand() {
    let dir = tempfile::tempdir().unwrap();
    let files = [hafen_manifest::SourceFile { path: "a.yaml".into(), bytes: b"imported".into() }];
    std::fs::write(dir.path().join("a.yaml"), "completed").unwrap();
    for _ in 0..2 {
        super::write_files(dir.path(), &files).unwrap();
    }
    let texts = ["a.yaml", "a.yaml.~1~", "a.yaml.~2~"].map(|name| std::fs::read_to_string(dir.path().join(name)).ok());
    assert_eq!(texts, [Some("imported".into()), Some("completed".into()), None]);
}

/// The text of an error, with `DIR` in place of the temporary directory.
fn error_text(error: &crate::error::CliError, dir: &tempfile::TempDir) -> String {
    error.plain_text().replace(dir.path().to_str().unwrap(), "DIR")
}

#[test]
fn gzip_is_read_and_bzip2_gets_an_unpack_hint() {
    use std::io::Write;
    let dir = tempfile::tempdir().unwrap();
    let write_and_read_cib = |name: &str, bytes: &[u8]| {
        let path = dir.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        super::cib::read(&path, Some(jiff::Timestamp::from_second(1_700_000_000).unwrap()))
    };
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(CIB.as_bytes()).unwrap();
    assert_eq!(write_and_read_cib("cib.xml.gz", &encoder.finish().unwrap()).unwrap().spec, import_cib(CIB).spec);
    let error = write_and_read_cib("pe-input-4.bz2", b"BZh91AY&SY").unwrap_err();
    expect![[r#"
        error: `DIR/pe-input-4.bz2`: it is compressed with bzip2

        hint: unpack it with `bunzip2 -c DIR/pe-input-4.bz2 > cib.xml`
    "#]]
    .assert_eq(&error_text(&error, &dir));
}

#[test]
fn input_that_is_no_cib_hints_at_cibadmin() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cluster.crm");
    std::fs::write(&path, "primitive vip IPaddr2 params ip=192.0.2.10").unwrap();
    let error = super::cib::read(&path, None).unwrap_err();
    expect![[r#"
        error: `DIR/cluster.crm`: this is a configuration in crmsh syntax, not a CIB

        hint: to export the CIB, run `cibadmin --query > cib.xml` on a Pacemaker node
    "#]]
    .assert_eq(&error_text(&error, &dir));
    let error = super::cib::read(dir.path(), None).unwrap_err();
    expect![[r#"
        error: `DIR`: this is a directory, not a CIB

        hint: to export the CIB, run `cibadmin --query > cib.xml` on a Pacemaker node
    "#]]
    .assert_eq(&error_text(&error, &dir));
}

#[test]
fn written_manifests_load_as_the_imported_spec() {
    let import = import_cib(CIB);
    let spec = round_trip_spec(CIB);
    assert_eq!(format!("{spec:#?}"), format!("{:#?}", import.spec));
    assert_eq!(spec, import.spec);
}

#[test]
fn line_numbers_are_those_of_the_written_manifests() {
    let import = import_cib(CIB);
    let loaded = load_manifests_for_planning(CIB);
    assert_eq!(super::cib::spec_with_manifest_positions(&import), loaded.spec.unwrap());
}

#[test]
fn moves_by_hand_are_in_the_state_and_not_in_the_manifests() {
    let manual_constraints = r##"<rsc_location id="cli-prefer-net" rsc="net" role="Started" node="bravo" score="INFINITY"/>
        <rsc_location id="cli-ban-disk-on-charlie" rsc="disk"><rule id="cli-ban-rule" score="-INFINITY">
        <expression id="cli-ban-expr" attribute="#uname" operation="eq" value="charlie"/>
        <date_expression id="cli-ban-end" operation="lt" end="2030-01-01 00:00:00Z"/></rule></rsc_location>
        <rsc_location id="drbd-fence-by-handler-r0" rsc="store"><rule id="drbd-rule" role="Promoted" score="-INFINITY">
        <expression id="drbd-expr" attribute="#uname" operation="ne" value="alfa"/></rule></rsc_location>"##;
    let text = CIB.replace("</constraints>", &format!("{manual_constraints}</constraints>"));
    let import = import_cib(&text);
    assert_eq!(round_trip_spec(&text).locations, import_cib(CIB).spec.locations);
    assert_eq!(super::cib::spec_with_manifest_positions(&import).locations, import.spec.locations);
    let earlier_override_count = import.state.overrides.len();
    let overrides = import.state_with_overrides().overrides;
    let expiry_times: Vec<Option<u64>> =
        overrides.values().skip(earlier_override_count).map(|override_| override_.expires_ms).collect();
    assert_eq!(expiry_times, [None, Some(1_893_456_000_000)]);
    let loss_messages: Vec<String> =
        import.omissions.iter().map(|loss| format!("{}: {}", loss.element, loss.message)).collect();
    expect![[r#"
        rsc_location cli-prefer-net: manual move, not imported: use `hafen move net --to bravo`
        rsc_location cli-ban-disk-on-charlie: manual move, not imported: use `hafen move disk --away-from charlie`
        rsc_location drbd-fence-by-handler-r0: not imported: DRBD added this constraint while a copy of the disk was outdated"#]].assert_eq(&loss_messages.join("\n"));
}

#[test]
fn a_state_document_beside_the_manifests_gives_the_same_plan() {
    let import = import_cib(CIB);
    let spec = round_trip_spec(CIB);
    let text = StateDocument::from_state(&import.state).to_json();
    let state = StateDocument::parse(&text).unwrap().to_state(&spec);
    assert_eq!(state, import.state);
    assert!(!state.claims.is_empty() && state.nodes.len() == 3);
    assert_eq!(transition(&spec, &state), transition(&import.spec, &import.state));
}

#[test]
fn sets_are_written_as_one_document_and_defaults_are_left_out() {
    let import = import_cib(CIB);
    let files = manifests::to_manifests(&import.spec, &import.sets);
    let file_text = |name: &str| files.iter().find(|(file, _)| *file == name).map(|(_, text)| text.as_str()).unwrap();
    let boot_order_document =
        file_text("constraints.yaml").split("---\n").find(|text| text.contains("name: boot\n")).unwrap();
    assert_eq!(
        boot_order_document,
        "apiVersion: hafen/v1alpha1\nkind: Order\nmetadata:\n  name: boot\nspec:\n  sets:\n    - members: [disk, net]\n    - members: [web, mail]\n      sequential: false\n"
    );
    assert!(!file_text("constraints.yaml").contains("boot.2"));
    assert!(!file_text("resources.yaml").contains("stickiness: 0"));
}

#[test]
fn a_document_of_another_kind_is_no_state() {
    let text = r#"{"apiVersion":"hafen/v1alpha1","kind":"Plan"}"#;
    assert!(StateDocument::parse(text).unwrap_err().to_string().contains("Plan"));
    assert!(StateDocument::parse("{").is_err());
}
