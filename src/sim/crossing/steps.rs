//! What is crossed: the shapes of clusters, the lasting faults, and what an operator does.

use crate::availability::{ClusterKind, lasting_faults_of};
use crate::faults::{FOREVER_MS, Fault};
use crate::operator::{ManifestEdit, Request};
use hafen_model::{CommitConfirmation, ConfirmedBy, Spec, Strength, UpdatePolicy};
use hafen_operator::types::{FenceKind, Operation};
use std::time::Duration;

/// A fault or an action of an operator. Its parts follow each other, each when the cluster has come to rest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub name: String,
    pub parts: Vec<Fault>,
}

fn step(name: impl Into<String>, parts: impl Into<Vec<Fault>>) -> Step {
    Step { name: name.into(), parts: parts.into() }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    Services(ClusterKind),
    /// Three nodes, and a guest on DRBD.
    Guest,
}

impl Shape {
    pub fn all() -> Vec<Self> {
        ClusterKind::ALL.into_iter().map(Self::Services).chain([Self::Guest]).collect()
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Services(ClusterKind::ThreeNodes) => "three nodes",
            Self::Services(ClusterKind::FiveNodes) => "five nodes",
            Self::Services(ClusterKind::Witness) => "witness",
            Self::Services(ClusterKind::Watchdogs) => "watchdogs",
            Self::Services(ClusterKind::BmcsAndWatchdogs) => "BMCs and watchdogs",
            Self::Services(ClusterKind::Pair) => "pair",
            Self::Guest => "guest",
        }
    }

    fn kind(self) -> ClusterKind {
        match self {
            Self::Services(kind) => kind,
            Self::Guest => ClusterKind::ThreeNodes,
        }
    }

    /// Besides the services of its kind, it has the clone `apis` with `update`, the stateless `shop`, and the stateless
    /// `front` with an address.
    pub fn spec(self) -> Spec {
        let mut spec = self.kind().spec();
        if self == Self::Guest {
            crate::guests::add_guest(&mut spec, true, false);
        } else {
            spec.add_resource("api");
            spec.add_clone("apis", "api");
            spec.updates.insert("apis".into(), UpdatePolicy::DEFAULT);
            spec = self.kind().with_database(spec);
        }
        if self != Self::Guest && self.kind() != ClusterKind::Pair {
            for name in ["shop", "front"] {
                spec.add_resource(name).stickiness = 100;
                spec.stateless.insert(name.into());
            }
            spec.add_location("shop", "n1", Strength::Preferred, 50);
            spec.add_location("front", "n2", Strength::Preferred, 50);
            crate::stateless::add_address(&mut spec, "front", "192.0.2.80");
        }
        // A rollback hides what a commit would lead to, so half of the shapes have none.
        if matches!(self.kind(), ClusterKind::FiveNodes | ClusterKind::Watchdogs | ClusterKind::Pair) {
            let (deadline, healthy_duration) = (Duration::from_secs(20), Duration::from_secs(1));
            spec.cluster.confirmation =
                Some(CommitConfirmation { deadline, healthy_duration, by: ConfirmedBy::Health });
        }
        spec
    }

    /// n2 has services and a replica. The last node has fewer, or is the witness.
    pub fn lasting_faults(self) -> Vec<Step> {
        let kind = self.kind();
        let duration_ms = FOREVER_MS;
        let dependency_outage = [
            Fault::BrokenAgent { resource: "web".into(), fails_all_actions: false, duration_ms: 20_000 },
            Fault::ServiceDies { resource: "web".into() },
        ];
        let mut steps = vec![
            step("no fault", []),
            step("web has failed everywhere for a while", dependency_outage),
            step("the replicas lag", [Fault::ReplicasLag { duration_ms, does_sync_check_hang: false }]),
            step("what the clone uses is away", [Fault::DependencyAway { resource: "api".into(), duration_ms }]),
            step("all disks are slow", [Fault::SlowDisks { write_ms: 300, duration_ms }]),
        ];
        let last_host = kind.nodes().len() - 1;
        for host in [if last_host == 1 { 0 } else { 1 }, last_host] {
            let node = kind.nodes()[host];
            for (name, fault) in lasting_faults_of(&kind.spec(), host, duration_ms) {
                steps.push(step(format!("{node} {name}"), [fault]));
            }
        }
        steps
    }

    pub fn actions(self) -> Vec<Step> {
        let mut steps = node_actions(self.kind().nodes().len() - 1);
        steps.extend(if self == Self::Guest { guest_actions() } else { [service_actions(), commits()].concat() });
        // The simulator has no timers, so it can only try the refusal.
        steps.push(step("run what is no job", [command(Operation::RunJob { resource: "web".into() })]));
        steps
    }
}

fn command(operation: Operation) -> Fault {
    Fault::Request(Request::Command(operation))
}

fn maintenance(node: Option<&str>, resource: Option<&str>) -> [Fault; 2] {
    let (node, resource) = (node.map(str::to_owned), resource.map(str::to_owned));
    [
        command(Operation::Maintenance { node: node.clone(), resource: resource.clone() }),
        command(Operation::EndMaintenance { node, resource }),
    ]
}

fn stop_and_start(resource: &str) -> [Fault; 2] {
    [command(Operation::Stop { resource: resource.into() }), command(Operation::Start { resource: resource.into() })]
}

pub fn node_actions(last_host: usize) -> Vec<Step> {
    let drain = command(Operation::Drain { node: "n1".into() });
    let confirm_off = |host: usize| command(Operation::ConfirmOff { node: format!("n{}", host + 1), boot: None });
    vec![
        step("drain n1", [drain.clone()]),
        step("drain and undrain n1", [drain, command(Operation::Undrain { node: "n1".into() })]),
        step("maintenance on and off", maintenance(None, None)),
        step("maintenance of n1 on and off", maintenance(Some("n1"), None)),
        step("cleanup", [command(Operation::Cleanup { resource: None, node: None })]),
        step("confirm the lost node off", Vec::from_iter((0..=last_host).map(confirm_off))),
        step("fence n2", [Fault::Request(Request::Fencing { host: 1, kind: FenceKind::Fence })]),
        step("reboot n2", [Fault::PowerCut { host: 1, duration_ms: 5_000 }]),
        step("restart the daemon of n2", [Fault::DaemonRestart { host: 1 }]),
        step("suspend and resume", [command(Operation::Suspend), command(Operation::Resume)]),
        step("acknowledge", [command(Operation::Acknowledge { about: None })]),
    ]
}

pub fn service_actions() -> Vec<Step> {
    let move_to = |resource: &str, to: &str| command(Operation::Move { resource: resource.into(), to: to.into() });
    let restart = |resource: &str| command(Operation::Restart { resource: resource.into() });
    let ban = command(Operation::Ban { resource: "web".into(), node: "n1".into() });
    let promote = Operation::Promote { resource: "dir".into(), node: "n2".into(), accept_loss: false };
    let [begin_maintenance, end_maintenance] = maintenance(None, Some("front"));
    vec![
        step("move web", [move_to("web", "n2")]),
        step("move the primary", [move_to("dirs", "n1")]),
        step("promote", [command(promote)]),
        step("rejoin", [command(Operation::Rejoin { resource: "dir".into(), node: "n1".into() })]),
        step("ban web and clear that", [ban, command(Operation::Unmove { resource: "web".into() })]),
        step("stop and start web", stop_and_start("web")),
        step("stop and start the database", stop_and_start("dirs")),
        step("restart web", [restart("web")]),
        step("restart the database", [restart("dirs")]),
        step("restart the clone", [command(Operation::RollingRestart { resource: "apis".into() })]),
        step("maintenance of web on and off", maintenance(None, Some("web"))),
        step("maintenance of front on", [begin_maintenance]),
        step("maintenance of front off", [end_maintenance]),
        step("confirm", [command(Operation::Confirm { revision: None })]),
        step("rollback", [command(Operation::Rollback)]),
    ]
}

pub fn commits() -> Vec<Step> {
    let edits = [
        ("change web", ManifestEdit::ChangeParameter("web")),
        ("mistype web", ManifestEdit::MistypeParameter("web", "db")),
        ("mistype db", ManifestEdit::MistypeParameter("db", "web")),
        ("change the database", ManifestEdit::ChangeParameter("dir")),
        ("change the clone", ManifestEdit::ChangeParameter("api")),
        ("change a template", ManifestEdit::ChangeTemplate),
        ("add a service", ManifestEdit::AddService),
        ("remove mail", ManifestEdit::RemoveService("mail")),
        ("replace web", ManifestEdit::ReplaceService("web")),
        ("rename web", ManifestEdit::Rename("web")),
        ("give shop an address", ManifestEdit::AddAddress("shop")),
        ("let web prefer n2", ManifestEdit::PreferNode("web", "n2")),
        ("revert", ManifestEdit::Revert),
    ];
    let push = |edit: ManifestEdit| Fault::Request(Request::Push(edit));
    let mut steps = Vec::from_iter(edits.into_iter().map(|(name, edit)| step(name, [push(edit)])));
    let urgent_mistake = Fault::Request(Request::ForcedPush(ManifestEdit::MistypeParameter("web", "db")));
    let [begin_maintenance, end_maintenance] = maintenance(None, None);
    let late_change = [begin_maintenance, push(ManifestEdit::ChangeTemplate), end_maintenance];
    steps.push(step("change a template in a maintenance", late_change));
    steps.push(step("mistype web outside a change window", [push(ManifestEdit::AddChangeWindow), urgent_mistake]));
    steps
}

pub fn guest_actions() -> Vec<Step> {
    let (resource, disk) = (|| "vm".to_owned(), || "vm-root".to_owned());
    let switch = Operation::SwitchDisk {
        resource: resource(),
        path: "/srv".into(),
        from: "local".into(),
        to: format!("disk:{}", disk()),
    };
    let power_off = command(Operation::PowerOffGuest { resource: resource() });
    vec![
        step("move the guest", [command(Operation::Move { resource: resource(), to: "n2".into() })]),
        step("reboot the guest", [command(Operation::RebootGuest { resource: resource() })]),
        step("power the guest off and start it", [power_off, command(Operation::Start { resource: resource() })]),
        step("back the guest up", [command(Operation::BackUpGuest { resource: resource() })]),
        step("check the hosts", [command(Operation::CheckHosts)]),
        step("grow the disk", [Fault::Guest(crate::guests::GuestFault::DiskGrows)]),
        step("accept the disk", [command(Operation::AcceptDisk { disk: disk(), node: "n1".into() })]),
        step("adopt the disk", [command(Operation::AdoptDisk { disk: disk() })]),
        step("format the disk", [command(Operation::FormatDisk { disk: disk() })]),
        step("destroy the disk", [command(Operation::DestroyDisk { disk: disk() })]),
        step("switch the disk", [command(switch)]),
    ]
}
