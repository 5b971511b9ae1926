//! Tests the import with small CIBs. This file has the functions that build their XML.

mod configuration;
mod status;

use super::*;
use crate::omissions::format_omissions;
use expect_test::expect;
use hafen_manifest::{Purpose, SourceFile, load_for_purpose};
use hafen_model::{
    AgentCatalogue, DeepMonitor, Discovery, Location, MonitorDepths, NodeSelector, OnLoss, OrderStrength, ResourceId,
    Role, Strength, TargetRole,
};
use hafen_state::{Membership, Phase};
use std::time::Duration;

const NODES: &str = r#"<nodes><node id="1" uname="a"/><node id="2" uname="b"/></nodes>"#;

/// Imports a CIB of the two online nodes `a` and `b` with these XML sections. `history` is the operation history of
/// node `a`.
fn import_cib(options: &str, resources: &str, constraints: &str, history: &str) -> CibImport {
    let online_attrs = r#"in_ccm="true" crmd="online" join="member" expected="member""#;
    let text = format!(
        r#"<cib have-quorum="1"><configuration>
        <crm_config><cluster_property_set id="o">{options}</cluster_property_set></crm_config>{NODES}
        <resources>{resources}</resources><constraints>{constraints}</constraints></configuration>
        <status><node_state id="1" uname="a" {online_attrs}>{history}</node_state><node_state id="2" uname="b" {online_attrs}/></status></cib>"#
    );
    import(&text, Some(1_000_000)).unwrap()
}

pub(crate) fn nvpair(name: &str, value: &str) -> String {
    format!(r#"<nvpair id="{name}" name="{name}" value="{value}"/>"#)
}

fn meta_attributes(pairs: &str) -> String {
    format!(r#"<meta_attributes id="m">{pairs}</meta_attributes>"#)
}

fn dummy_primitive(id: &str, children: &str) -> String {
    format!(r#"<primitive id="{id}" class="ocf" provider="pacemaker" type="Dummy">{children}</primitive>"#)
}

/// The XML of a resource's operation history. Each of `operations` has the form
/// `OPERATION/INTERVAL_MS/EXIT_CODE/EXPECTED_EXIT_CODE`, and the oldest comes first.
pub(crate) fn history_xml(resource: &str, operations: &[&str]) -> String {
    let operation_xml = |(call, op): (usize, &&str)| {
        let parts: Vec<&str> = op.split('/').collect();
        format!(
            r#"<lrm_rsc_op id="{resource}_{call}" operation="{}" interval="{}" rc-code="{}" op-status="0" call-id="{call}"
            transition-key="1:1:{}:x" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8"/>"#,
            parts[0], parts[1], parts[2], parts[3]
        )
    };
    let operations: String = operations.iter().enumerate().map(operation_xml).collect();
    format!(
        r#"<lrm id="1"><lrm_resources><lrm_resource id="{resource}" class="ocf" provider="pacemaker" type="Dummy">{operations}</lrm_resource></lrm_resources></lrm>"#
    )
}

/// A libvirt domain whose UUID depends on the first letter of its path.
pub(crate) fn read_test_domain(path: &str) -> Result<String, manifests::ReadDomainXmlError> {
    let uuid = format!("11111111-2222-4333-8444-{:012x}", path.as_bytes()[0]);
    Ok(format!("<domain type='kvm'><name>guest</name><uuid>{uuid}</uuid><memory unit='GiB'>1</memory></domain>"))
}
