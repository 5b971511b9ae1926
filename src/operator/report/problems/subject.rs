//! What a problem is about. Its text contains times and counts, and changes while it lasts; its subject does not.

use crate::types::ProblemKind;
use crate::types::compat::FENCING_SETUP_SUBJECT;
use hafen_model::Digest;

pub(crate) fn subject(problem: &ProblemKind) -> String {
    use ProblemKind as Kind;
    match problem {
        Kind::NodeLost { node, .. } if problem.needs_fence_confirmation() => format!("fencing {node}"),
        Kind::FencingFailed { node, .. } => format!("fencing {node}"),
        Kind::NodeLost { node, .. } | Kind::NoLeader { node, .. } | Kind::NodeRebooted { node } => {
            format!("node {node}")
        }
        Kind::NodeLagging(lag) => format!("lag {}", lag.node),
        Kind::PairAlone { peer, .. } => format!("vote {peer}"),
        Kind::ClientLinkDown { node, link, .. } => format!("link {node} {}", String::from(link.clone())),
        Kind::CheckFailsEverywhere { resource, .. } => format!("check {resource}"),
        Kind::AddressConflict { address, .. } => format!("address {address}"),
        Kind::ExternalCheckFails { resource, node, .. } => format!("check {resource} {node}"),
        Kind::SeveralExternalPrimaries { resource, .. } => format!("primaries {resource}"),
        Kind::LinksDown { node, .. } => format!("links {node}"),
        Kind::InstanceFailed { instance, .. }
        | Kind::InstanceBlocked { instance, .. }
        | Kind::InstanceWaiting { instance, .. } => format!("instance {instance}"),
        Kind::NotPromoted { resource, .. }
        | Kind::NoFirstPrimary { resource }
        | Kind::NoCurrentReplica { resource, .. } => format!("primary {resource}"),
        Kind::AgentMissing { resource, node, .. } => format!("agent {resource} {node}"),
        Kind::UpdateHalted { clone, .. } | Kind::UpdateStalled { clone, .. } => format!("update {clone}"),
        Kind::BackendDown { balancer, node, .. } => format!("backend {balancer} {node}"),
        Kind::AllBackendsDown { balancer, .. } => format!("backends {balancer}"),
        Kind::ExternalServerDown { balancer, server, .. } => format!("backend {balancer} {server}"),
        Kind::RouteDown { balancer, route, .. } => format!("route {balancer} {}", route.as_deref().unwrap_or_default()),
        Kind::CertificateExpired { balancer, .. } => format!("certificate {balancer}"),
        Kind::ReplicaDiverged { resource, node } => format!("diverged {resource} {node}"),
        Kind::ReplicaBehind { resource, node, .. } => format!("replica {resource} {node}"),
        Kind::WritesBlocked { resource } => format!("writes {resource}"),
        Kind::SyncFailing { resource, .. } => format!("sync {resource}"),
        Kind::PrimaryCannotWrite { resource, node, .. } => format!("writes {resource} {node}"),
        Kind::ReplicaNotRepaired { resource, node, .. } => format!("repair {resource} {node}"),
        Kind::DatabaseDiskFull { resource, node, .. } => format!("space {resource} {node}"),
        Kind::NoReplica { resource, .. } => format!("replicas {resource}"),
        Kind::DeviceUnusable { device, .. } => format!("device {device}"),
        Kind::RolledBack { revision, .. } => format!("rollback {revision}"),
        Kind::ReceiverFailing { receiver, .. } => format!("receiver {receiver}"),
        Kind::DiskFaulty { disk, .. } => format!("disk {disk}"),
        Kind::Alarm { message, .. } => format!("alarm {}", Digest::of(message.as_bytes())),
        Kind::BackupFailed { guest, .. } => format!("backup {guest}"),
        Kind::MediaChangeFailed { guest, .. } => format!("media {guest}"),
        Kind::CannotDecrypt { nodes } => format!("secrets {}", nodes.join(" ")),
        Kind::FencingDisabled | Kind::FencingUntested { .. } => FENCING_SETUP_SUBJECT.to_owned(),
        Kind::TargetUnconfirmed { .. } | Kind::NoGoodTarget { .. } => "target".to_owned(),
        Kind::ForgeUnreachable { .. } => "forge".to_owned(),
        Kind::Warning(warning) => warning.subject.clone(),
        // These exist only as messages, whose numbers change while the problem lasts.
        Kind::ConfigFiles { message, .. } | Kind::Condition { message } => {
            format!("message {}", Digest::of(message.replace(|c: char| !c.is_alphabetic(), "").as_bytes()))
        }
    }
}
