//! `hafen status NAME`: the part of the status that is about one node or service.

use crate::inspect::selection::Selection;
use hafen_api::types::{MembershipView, StatusView};

/// Removes what is about other nodes and services. The health and the summary stay those of the cluster.
pub(super) fn narrow(mut status: StatusView, selection: &Selection) -> StatusView {
    status.resources.retain(|row| {
        selection.has_resource(row.resource()) || row.node.as_deref().is_some_and(|node| selection.is_node(node))
    });
    let resources = Vec::from_iter(status.resources.iter().map(|row| row.resource().to_owned()));
    let is_shown = |name: &str| resources.iter().any(|resource| resource == name);
    let rows = &status.resources;
    status
        .nodes
        .retain(|node| selection.is_node(&node.name) || rows.iter().any(|row| row.node.as_ref() == Some(&node.name)));
    status.groups.retain(|group| group.members.iter().any(|member| is_shown(member)));
    let groups = &status.groups;
    status.updates.retain(|update| groups.iter().any(|group| group.name == update.clone));
    status.replication.retain(|view| is_shown(&view.resource));
    status.balancers.retain(|balancer| is_shown(&balancer.name) || is_shown(&balancer.backend_resource));
    status.jobs.retain(|job| is_shown(&job.resource));
    status.guests.retain(|guest| is_shown(&guest.name));
    status.disks.retain(|disk| is_shown(&disk.guest));
    status.hosts.retain(|host| selection.is_node(&host.node));
    status.fencing.retain(|attempt| selection.is_node(&attempt.node));
    status.devices.clear();
    status.webhook = None;
    for node in status.nodes.iter_mut().filter(|node| !selection.is_node(&node.name)) {
        node.fencing.clear();
    }
    status
        .overrides
        .retain(|entry| selection.is_named_in(&entry.scope) || entry.has_scope(&hafen_state::OverrideScope::Cluster));
    status.alarms.retain(|alarm| selection.is_named_in(&alarm.text));
    status.pending_files.retain(|message| selection.is_named_in(message));
    status.blocked_files.retain(|message| selection.is_named_in(message));
    status.needs_operator.retain(|task| selection.is_named_in(&task.problem));

    for (lines, details) in
        [(&mut status.problems, &mut status.problem_details), (&mut status.warnings, &mut status.warning_details)]
    {
        // Older daemons send only the lines.
        if details.len() != lines.len() {
            lines.retain(|line| selection.is_named_in(line));
            continue;
        }
        let entries = std::mem::take(lines).into_iter().zip(std::mem::take(details));
        (*lines, *details) = entries.filter(|(_, problem)| selection.has_problem(problem)).unzip();
    }
    status
}

/// Whether the node is online, or all instances of the service run. `status` is the narrowed one.
pub(super) fn is_up(status: &StatusView, selection: &Selection) -> bool {
    match status.nodes.iter().find(|node| selection.is_node(&node.name)) {
        Some(node) => node.membership == MembershipView::Online && node.last_known_ms.is_none(),
        None => status.resources.iter().all(|row| row.is_running() && row.last_known_ms.is_none()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::status::tests::{degraded_status, healthy_status};

    #[test]
    fn a_name_selects_its_rows_and_problems() {
        let mut status = healthy_status();
        for name in ["db-address", "db2"] {
            status
                .resources
                .push(hafen_api::types::ResourceView { instance: name.into(), ..status.resources[0].clone() });
        }
        status.warnings = vec!["db2 is full".into(), "renew db.".into()];
        let selection = Selection::new("db", &status);
        let narrowed = narrow(status.clone(), &selection);
        assert!(narrowed.resources.iter().map(|row| &row.instance).eq(["db", "db-address"]));
        assert_eq!(narrowed.warnings, ["renew db."]);
        assert!(is_up(&narrowed, &selection));
        assert!(Selection::new("d", &status).ensure_exists().is_err());
        assert!(narrow(status.clone(), &Selection::new("n2", &status)).resources.is_empty());

        let status = degraded_status();
        let selection = Selection::new(status.resources[0].resource(), &status);
        assert!(!is_up(&narrow(status, &selection), &selection));
    }
}
