//! The one row of a Balancer, which unfolds into its addresses, proxies and backends.

use super::columns::NodesInColumn;
use super::rows::RowSection;
use super::{PlacementTable, is_out_of_service, most_urgent_status, status_icon_name};
use crate::pages::widgets::{icon, service_url};
use hafen_api::types::{BackendHealth, BalancerView, MapRow, Mark};
use maud::{Markup, html};

impl PlacementTable<'_> {
    pub(super) fn balancer_row(
        &self,
        section: &RowSection<'_>,
        is_expanded: bool,
        columns: &[NodesInColumn<'_>],
    ) -> Markup {
        let name = section.title.as_deref().unwrap_or_default();
        let status = self.action_context.map(|ctx| &ctx.cached_status.status);
        let balancer = status.and_then(|status| status.balancers.iter().find(|balancer| balancer.name == name));
        html! {
            tr.bad[section.rows.iter().any(|row| row.wrong && row.is_down())] id=(section.anchor()) {
                th scope="row" {
                    (self.toggle_link(section, is_expanded))
                    @if let Some(balancer) = balancer { " " a.note href=(service_url(name)) { (balancer.summary()) } }
                }
                @for column in columns {
                    td.c.off-col[is_out_of_service(column)] {
                        @if let Some(mark) = worst_status(&section.rows, balancer, column) {
                            (icon(status_icon_name(mark))) span.vh { (mark.word()) }
                        }
                    }
                }
                td.is { "Balancer" }
                @if let Some(column) = &self.extra_column {
                    td.num { (section.rows.iter().find_map(|row| (column.cell_text)(row)).unwrap_or_default()) }
                }
            }
        }
    }
}

fn worst_status(rows: &[&MapRow], balancer: Option<&BalancerView>, column: &NodesInColumn<'_>) -> Option<Mark> {
    for backend in balancer.iter().flat_map(|balancer| &balancer.backends) {
        if backend.health == BackendHealth::Down && column.iter().any(|node| node.name == backend.node) {
            return Some(Mark::Failed);
        }
    }
    let mut marks = Vec::new();
    for row in rows {
        match most_urgent_status(row, column) {
            Some(Mark::Failed) if super::has_only_old_failures(row) => {}
            Some(_) if row.unusable => return Some(Mark::Failed),
            mark => marks.extend(mark),
        }
    }
    marks.into_iter().max_by_key(|mark| *mark as u8)
}
