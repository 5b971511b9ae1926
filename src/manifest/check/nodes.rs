//! Checks the nodes, the cluster's settings and the number of voters.
//!
//! The findings are about node addresses, voters, failure detection, and the durations in the Cluster document.

use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::resolve::duration_or_default;
use crate::schema::raw::{RawCluster, RawDuration};
use crate::yaml::tree::SourceSpan;
use hafen_model::{FailureDetection, Kind, NodeRole, duration};
use std::collections::BTreeMap;
use std::net::IpAddr;

pub fn check(tree: &DocumentTree, report: &mut FindingReport) {
    check_addresses(tree, report);
    check_remote_nodes(tree, report);
    check_voters(tree, report);
    for (doc, cluster) in tree.clusters() {
        check_failure_detection(doc, cluster, report);
        let fencing = cluster.fencing.as_ref();
        check_duration_not_zero(doc, &["fencing", "timeout"], fencing.and_then(|fencing| fencing.timeout), report);
        check_duration_not_zero(doc, &["fencing", "assumeOff"], fencing.and_then(|fencing| fencing.assume_off), report);
        if let Some(watchdog) = &cluster.watchdog {
            let durations = [
                ("leaseTtl", watchdog.lease_ttl),
                ("selfStopAfter", watchdog.self_stop_after),
                ("stopBudget", watchdog.stop_budget),
                ("timeout", watchdog.timeout),
            ];
            for (field, configured_duration) in durations {
                check_duration_not_zero(doc, &["watchdog", field], configured_duration, report);
            }
        }
        check_duration_not_zero(
            doc,
            &["source", "interval"],
            cluster.source.as_ref().and_then(|source| source.interval),
            report,
        );
    }
}

/// Reports a duration of zero at this path below `spec`. Use it for fields where zero would make the feature useless.
pub fn check_duration_not_zero(
    doc: &ManifestDoc,
    path: &[&str],
    configured_duration: Option<RawDuration>,
    report: &mut FindingReport,
) {
    if configured_duration.is_some_and(|configured_duration| configured_duration.0.is_zero()) {
        let field = path.last().copied().unwrap_or_default();
        let help = Some("remove the line to get the default".into());
        report.add(Code::ZeroDuration, doc.file, doc.span(path), format!("`{field}` must not be zero"), help);
    }
}

fn check_addresses(tree: &DocumentTree, report: &mut FindingReport) {
    let mut first_use_by_address: BTreeMap<IpAddr, (&ManifestDoc, SourceSpan)> = BTreeMap::new();
    for (doc, node) in tree.nodes() {
        if node.addresses.as_ref().is_none_or(Vec::is_empty) && node.role != Some(NodeRole::Remote) {
            let message = format!("the node `{}` has no address", doc.name);
            let help = "add one address per network: `addresses: [192.0.2.1]`".to_owned();
            report.add(Code::NoAddress, doc.file, doc.span(&["addresses"]), message, Some(help));
        }
        for (index, address) in node.addresses.iter().flatten().enumerate() {
            let span = doc.span(&["addresses", &index.to_string()]);
            if let Some((other, other_span)) = first_use_by_address.get(&address.0) {
                let location = report.format_location(other.file, *other_span);
                let message =
                    format!("the address {} already belongs to the node `{}` ({location})", address.0, other.name);
                report.add(Code::DuplicateAddress, doc.file, span, message, None);
            } else {
                first_use_by_address.insert(address.0, (doc, span));
            }
        }
    }
}

fn check_remote_nodes(tree: &DocumentTree, report: &mut FindingReport) {
    for (doc, node) in tree.nodes() {
        let is_remote = node.role == Some(NodeRole::Remote);
        if is_remote {
            let message = format!(
                "`{}` is a remote node; remote nodes are supported only in plans and run no services",
                doc.name
            );
            let help = "run hafen on that machine and write `role: Agent`".to_owned();
            report.add(Code::SupportedOnlyInPlans, doc.file, doc.span(&["role"]), message, Some(help));
        }
        if is_remote && node.connection.is_none() {
            let message = format!("the remote node `{}` has no `connection`", doc.name);
            let help = "set `connection` to the resource that connects to the node".to_owned();
            report.add(Code::RemoteWithoutConnection, doc.file, doc.span(&["role"]), message, Some(help));
        } else if !is_remote && node.connection.is_some() {
            let message = format!("`{}` is not a remote node, so it cannot have a `connection`", doc.name);
            let help = "write `role: Remote`, or remove the line".to_owned();
            report.add(Code::RemoteWithoutConnection, doc.file, doc.key_span(&["connection"]), message, Some(help));
        }
    }
}

fn check_voters(tree: &DocumentTree, report: &mut FindingReport) {
    if tree.has_unreadable_documents || tree.kinds_with_invalid_docs.contains(&Kind::Node) {
        return;
    }

    let voters: Vec<(&ManifestDoc, NodeRole)> =
        tree.nodes().map(|(doc, node)| (doc, node.role())).filter(|(_, role)| role.votes()).collect();
    let has_witness = voters.iter().any(|(_, role)| *role == NodeRole::Witness);
    let Some((last_voter, _)) = voters.last() else {
        if let Some((cluster, _)) = tree.clusters().next() {
            let help = "add a Node with `role: Voter`".to_owned();
            report.add(Code::NoVoters, cluster.file, cluster.name_span(), "the cluster has no voters", Some(help));
        }
        return;
    };
    let voter_names = voters.iter().map(|(doc, _)| format!("`{}`", doc.name)).collect::<Vec<_>>().join(", ");
    let span = last_voter.name_span();
    match voters.len() {
        2 if tree.cluster().is_some_and(|cluster| cluster.pair.is_some()) => {}
        2 if !has_witness => {
            let message = format!("two voters ({voter_names}) and no witness: if either fails, the other loses quorum");
            let fencing = tree.cluster().and_then(|cluster| cluster.fencing.as_ref());
            let help = if fencing.is_some_and(|fencing| fencing.enabled == Some(false)) {
                "add a small machine with `role: Witness`; a `pair` would need fencing".to_owned()
            } else {
                "write `pair: {}` in the Cluster, or add a small machine with `role: Witness`".to_owned()
            };
            report.add(Code::TwoVoters, last_voter.file, span, message, Some(help));
        }
        count if count % 2 == 0 => {
            let message = format!("{count} voters tolerate no more node failures than {} voters", count - 1);
            let help = "give one of them `role: Agent`, or add a voter or a witness".to_owned();
            report.add(Code::EvenVoters, last_voter.file, span, message, Some(help));
        }
        count if count > 7 => {
            let help = "keep seven voters at most, and give the other nodes `role: Agent`".to_owned();
            report.add(Code::TooManyVoters, last_voter.file, span, format!("too many voters: {count}"), Some(help));
        }
        _ => {}
    }
}

fn check_failure_detection(doc: &ManifestDoc, cluster: &RawCluster, report: &mut FindingReport) {
    let Some(detection) = &cluster.detection else { return };
    check_duration_not_zero(doc, &["detection", "heartbeat"], detection.heartbeat, report);
    check_duration_not_zero(doc, &["detection", "suspectAfter"], detection.suspect_after, report);
    if detection.profile.is_some() && (detection.heartbeat.is_some() || detection.suspect_after.is_some()) {
        let message = "`profile` already sets `heartbeat` and `suspectAfter`";
        let help = "keep either `profile`, or `heartbeat` and `suspectAfter`".to_owned();
        let span = doc.key_span(&["detection", "profile"]);
        report.add(Code::ContradictingFields, doc.file, span, message, Some(help));
        return;
    }

    let heartbeat = duration_or_default(detection.heartbeat, FailureDetection::DEFAULT.heartbeat);
    let suspect_after = duration_or_default(detection.suspect_after, FailureDetection::DEFAULT.suspect_after);
    let field = if detection.suspect_after.is_some() { "suspectAfter" } else { "heartbeat" };
    let span = doc.span(&["detection", field]);
    let timing_text =
        format!("{} with a heartbeat every {}", duration::format(suspect_after), duration::format(heartbeat));
    if suspect_after <= heartbeat {
        report.add(
            Code::SuspectAfterWithinHeartbeat,
            doc.file,
            span,
            format!("nodes would always be suspect: `suspectAfter` is {timing_text}"),
            None,
        );
    } else if suspect_after < heartbeat * 3 {
        let help = format!("write `suspectAfter: {}` or more", duration::format(heartbeat * 3));
        report.add(
            Code::SuspectAfterTooShort,
            doc.file,
            span,
            format!("`suspectAfter` is very short: {timing_text}"),
            Some(help),
        );
    }
}
