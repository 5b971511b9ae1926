//! Checks that a service with `stateless` has no data that hafen knows of, that a database with `waitForFencing: false`
//! keeps its commits, and that a majority can end their leases.

use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::resolve::InheritedSettingsChain;
use crate::resolve::topology::ResourceTopology;
use crate::schema::raw::{RawDatabase, RawResource};
use hafen_model::spec::address::is_built_in_param;
use hafen_model::spec::exclusive::GUEST_AGENTS;
use hafen_model::{AgentRef, Kind, QuorumLoss};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The agents of Debian and LINBIT that use a disk or keep a database.
const AGENTS_WITH_DATA: [&str; 25] = [
    "Filesystem",
    "LVM",
    "LVM-activate",
    "Raid1",
    "SAPDatabase",
    "ZFS",
    "crypt",
    "db2",
    "drbd",
    "exportfs",
    "galera",
    "iSCSILogicalUnit",
    "lxc",
    "mariadb",
    "mdraid",
    "mpathpersist",
    "mysql",
    "nfsserver",
    "nvmet-namespace",
    "oracle",
    "pgsql",
    "pgsqlms",
    "redis",
    "sg_persist",
    "slapd",
];
/// The agents whose addresses cannot get a lifetime.
const OTHER_ADDRESS_AGENTS: [&str; 2] = ["IPaddr", "IPv6addr"];

/// What two machines without fencing hardware can do.
pub const OPTIONS_FOR_TWO_NODES: &str = "without a BMC or a power switch, use watchdogs and a shared disk in \
    `pair.disk`, or the fence agent of the hypervisor; or add a witness, and write `stateless: true` in services without data";

pub fn check(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    let leased = Vec::from_iter(tree.resources().filter(|(_, raw)| !raw.waits_for_fencing()));
    let mut addresses_of_services = BTreeSet::new();
    for (doc, _) in &leased {
        let count = crate::address::written_addresses(&doc.root).len();
        addresses_of_services.extend((0..count).map(|index| crate::address::address_resource_name(&doc.name, index)));
        if crate::address::written_read_address(&doc.root).is_some() {
            addresses_of_services.insert(crate::address::read_address_name(&doc.name));
        }
    }
    if let Some((doc, raw)) = leased.iter().find(|(doc, _)| !addresses_of_services.contains(&doc.name)) {
        check_majority(tree, doc, &LeaseField::of(raw), report);
    }
    for (doc, raw) in leased {
        if !addresses_of_services.contains(&doc.name) {
            if raw.is_stateless() {
                check_data(tree, topology, doc, raw, report);
            } else {
                check_database(tree, doc, raw, report);
            }
            check_quorum_loss(tree, topology, doc, raw, report);
        }
        check_address(doc, raw, report);
        warn_about_unused_address_params(doc, raw, report);
    }
}

/// The field with which a resource fails over by the lease.
struct LeaseField {
    path: &'static [&'static str],
    name: &'static str,
    /// The rest of a sentence about the resource.
    meaning: &'static str,
}

impl LeaseField {
    fn of(raw: &RawResource) -> Self {
        if raw.is_stateless() {
            return Self { path: &["stateless"], name: "stateless", meaning: "is stateless" };
        }
        Self { path: &["database", "waitForFencing"], name: "waitForFencing", meaning: "does not wait for fencing" }
    }
}

fn check_majority(tree: &DocumentTree, doc: &ManifestDoc, field: &LeaseField, report: &mut FindingReport) {
    let voter_count = tree.nodes().filter(|(_, node)| node.role().votes()).count();
    if voter_count == 2 && !tree.has_unreadable_documents && !tree.kinds_with_invalid_docs.contains(&Kind::Node) {
        let message = format!("`{}` {}, but one of two voters is no majority", doc.name, field.meaning);
        let help = format!(
            "add a Node with `role: Witness`; or remove `{}`, and fence the two nodes as a `pair` with watchdogs and \
             `pair.disk`, or with the agent of their hypervisor",
            field.name
        );
        report.add(Code::StatelessWithoutMajority, doc.file, doc.span(field.path), message, Some(help));
    }
}

fn check_database(tree: &DocumentTree, doc: &ManifestDoc, raw: &RawResource, report: &mut FindingReport) {
    let reason = if !raw.database.as_ref().is_some_and(RawDatabase::can_fail_over_by_lease) {
        "it is no synchronous PostgreSQL, so a lost primary could acknowledge commits".to_owned()
    } else if raw.volumes.as_ref().is_some_and(|volumes| !volumes.is_empty()) {
        "it has `volumes`".to_owned()
    } else if let Some(member) = earlier_member_with_data(tree, &doc.name) {
        format!("it runs on the data of `{member}` in its Group")
    } else if let Some(name) = crate::databases::expand::replaced_part_of_replication(&doc.root) {
        format!("your own `{name}` replaces the generated one")
    } else {
        return;
    };
    let message = format!("`{}` must wait for fencing, because {reason}", doc.name);
    let help = "remove `waitForFencing`, and give its nodes fencing devices".to_owned();
    report.add(Code::StatelessWithData, doc.file, doc.span(LeaseField::of(raw).path), message, Some(help));
}

fn check_data(
    tree: &DocumentTree,
    topology: &ResourceTopology,
    doc: &ManifestDoc,
    raw: &RawResource,
    report: &mut FindingReport,
) {
    let Some(reason) = why_it_has_data(tree, topology, &doc.name, raw) else { return };
    let message = format!("`{}` cannot be stateless, because {reason}", doc.name);
    let help = "remove `stateless`, and give its nodes fencing devices".to_owned();
    report.add(Code::StatelessWithData, doc.file, doc.span(&["stateless"]), message, Some(help));
}

/// Why a resource cannot be stateless, as the end of a sentence.
pub(super) fn why_it_has_data(
    tree: &DocumentTree,
    topology: &ResourceTopology,
    name: &str,
    raw: &RawResource,
) -> Option<String> {
    if let Some(reason) = own_data(raw) {
        return Some(reason);
    }
    if topology.enclosing_clone(name).is_some_and(|(_, clone)| clone.promotable.is_some()) {
        return Some("its Clone is promotable".to_owned());
    }
    let member = earlier_member_with_data(tree, name)?;
    Some(format!("it runs on the data of `{member}` in its Group"))
}

fn own_data(raw: &RawResource) -> Option<String> {
    let agent: AgentRef = raw.agent.parse().ok()?;
    if raw.volumes.as_ref().is_some_and(|volumes| !volumes.is_empty()) {
        Some("it has `volumes`".to_owned())
    } else if raw.database.is_some() {
        Some("it is a `database`".to_owned())
    } else if agent.is_built_in() || is_one_of(&agent, &AGENTS_WITH_DATA) || is_one_of(&agent, &GUEST_AGENTS) {
        Some(format!("`{agent}` keeps data"))
    } else {
        None
    }
}

fn earlier_member_with_data<'a>(tree: &'a DocumentTree, name: &str) -> Option<&'a str> {
    let (_, group) = tree.groups().find(|(_, group)| group.members.iter().any(|member| member.0 == name))?;
    for member in group.members.iter().take_while(|member| member.0 != name) {
        if tree.resources().any(|(doc, raw)| doc.name == member.0 && own_data(raw).is_some()) {
            return Some(&member.0);
        }
    }
    None
}

fn check_quorum_loss(
    tree: &DocumentTree,
    topology: &ResourceTopology,
    doc: &ManifestDoc,
    raw: &RawResource,
    report: &mut FindingReport,
) {
    let settings = InheritedSettingsChain::for_resource(tree, topology, &doc.name, raw);
    if let Some(policy @ (QuorumLoss::Freeze | QuorumLoss::Demote)) = settings.quorum_loss() {
        let field = LeaseField::of(raw);
        let message = format!("`quorumLoss: {policy:?}` has no effect on `{}`, which {}", doc.name, field.meaning);
        let help = "write `quorumLoss: Stop` in this document".to_owned();
        report.add(Code::NoEffect, doc.file, doc.span(field.path), message, Some(help));
    }
}

fn check_address(doc: &ManifestDoc, raw: &RawResource, report: &mut FindingReport) {
    let Ok(agent) = raw.agent.parse::<AgentRef>() else { return };
    let has_namespace = raw.params.as_ref().is_some_and(|params| params.contains_key("network_namespace"));
    let ip = raw.params.as_ref().and_then(|params| params.get("ip"));
    let (path, help): (&[&str], &str) = if is_one_of(&agent, &OTHER_ADDRESS_AGENTS) {
        (&["agent"], "use `ocf:heartbeat:IPaddr2`, or the field `address` of the service")
    } else if agent.is_floating_address() && has_namespace {
        (&["params", "network_namespace"], "remove `network_namespace`, or `stateless`")
    } else if agent.is_floating_address() && ip.is_some_and(|ip| ip.0.parse::<IpAddr>().is_err()) {
        (&["params", "ip"], "write only the IP address in `ip`, and the length of its prefix in `cidr_netmask`")
    } else {
        return;
    };
    let message = format!("the address of `{}` cannot get a lifetime, so two nodes could have it", doc.name);
    report.add(Code::ContradictingFields, doc.file, doc.span(path), message, Some(help.to_owned()));
}

/// hafen adds a stateless address itself, because the agent cannot give it a lifetime.
fn warn_about_unused_address_params(doc: &ManifestDoc, raw: &RawResource, report: &mut FindingReport) {
    if !raw.agent.parse::<AgentRef>().is_ok_and(|agent| agent.is_floating_address()) {
        return;
    }
    for (name, _) in raw.params.iter().flatten() {
        if !is_built_in_param(name) && name != "network_namespace" {
            let message = format!("`{name}` has no effect on a stateless address, which hafen adds without the agent");
            let help = format!("remove `{name}`, or `stateless`");
            report.add(Code::NoEffect, doc.file, doc.key_span(&["params", name]), message, Some(help));
        }
    }
}

fn is_one_of(agent: &AgentRef, names: &[&str]) -> bool {
    matches!(agent, AgentRef::Ocf { name, .. } if names.contains(&name.as_str()))
}
