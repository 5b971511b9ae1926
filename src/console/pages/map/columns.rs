//! The columns of the placement table: which nodes share one, and the heading with a node's menu.

use super::{MAX_COLUMNS_BEFORE_COLLAPSING, PlacementTable};
use crate::pages::node::{self, what_if_link};
use crate::pages::widgets::{PageQuery, icon, link, node_url};
use hafen_api::types::MapNode;
use maud::{Markup, html};

/// The maximum number of collapsed columns in a large placement table.
const MAX_COLLAPSED_COLUMNS: usize = 8;

/// The nodes in one column of the placement table: a single node, or several collapsed ones.
pub(super) type NodesInColumn<'a> = Vec<&'a MapNode>;

impl PlacementTable<'_> {
    /// Divides the nodes into columns. In a large cluster a column covers a rack, or several adjacent nodes. A node
    /// that is lost, drained or in maintenance gets a column of its own.
    pub(super) fn columns(&self) -> Vec<NodesInColumn<'_>> {
        let mut nodes: NodesInColumn<'_> = self.view.nodes.iter().collect();
        if nodes.len() <= MAX_COLUMNS_BEFORE_COLLAPSING {
            return nodes.into_iter().map(|node| vec![node]).collect();
        }
        nodes.sort_by_key(|node| &node.rack);
        let mut collapsible_ranges: Vec<_> = nodes.chunk_by(|a, b| a.rack == b.rack).collect();
        if !(2..=MAX_COLUMNS_BEFORE_COLLAPSING).contains(&collapsible_ranges.len()) {
            collapsible_ranges = nodes.chunks(nodes.len().div_ceil(MAX_COLLAPSED_COLUMNS)).collect();
        }
        let has_few_unusual_nodes =
            nodes.iter().filter(|node| state_label(node).is_some()).count() <= MAX_COLLAPSED_COLUMNS;
        let mut columns = Vec::new();
        for collapsible_range in collapsible_ranges {
            let is_expanded =
                collapsible_range.iter().any(|node| self.query.expanded_node.as_ref() == Some(&node.name));
            let (expanded_nodes, collapsed_nodes): (NodesInColumn<'_>, NodesInColumn<'_>) = collapsible_range
                .iter()
                .partition(|node| is_expanded || (state_label(node).is_some() && has_few_unusual_nodes));
            if !collapsed_nodes.is_empty() {
                columns.push(collapsed_nodes);
            }
            columns.extend(expanded_nodes.into_iter().map(|node| vec![node]));
        }
        columns
    }

    pub(super) fn column_header(&self, column: &NodesInColumn<'_>) -> Markup {
        let MapNode { name, rack, capacity, .. } = column[0];
        let lost_count = column.iter().filter(|node| node.lost).count();
        if column.len() > 1 {
            let is_one_rack = column.iter().all(|node| node.rack == *rack);
            let rack = if is_one_rack { rack.as_ref() } else { None };
            return html! {
                th.n scope="col" {
                    a href=(link("", &PageQuery { expanded_node: Some(name.clone()), ..self.query.clone() })) {
                        @if let Some(rack) = rack { (rack) } @else { (name) "…" }
                    }
                    small {
                        @if lost_count > 0 { (icon("fail")) " " (lost_count) " lost" } @else { (column.len()) " nodes" }
                    }
                }
            };
        }
        html! {
            th.n.off[lost_count > 0] scope="col" data-node=(name) {
                details.menu name="menu" {
                    summary { @if lost_count > 0 { (icon("fail")) " " } (name) }
                    ul {
                        li { a href=(node_url(name)) { "Details of " (name) } }
                        li { (what_if_link(name)) }
                        @if let Some(ctx) = self.action_context.filter(|ctx| ctx.may_act) {
                            @for action_link in node::action_links(ctx, name, "") { li { (action_link) } }
                        }
                    }
                }
                @if let Some(label) = state_label(column[0]) { small.state.care[lost_count == 0] { (label) } }
                @if let Some(capacity) = capacity {
                    @let percent = (100.0 * capacity.used as f64 / capacity.of as f64).round();
                    small.use title={ (capacity.used) " of " (capacity.of) } { (percent) "% " (capacity.name) }
                    svg.room aria-hidden="true" {
                        rect.all width="100%" height="3" {} rect.used width={ (percent) "%" } height="3" {}
                    }
                }
            }
        }
    }
}

/// Why no service can start on a node. None if it is available.
fn state_label(node: &MapNode) -> Option<&'static str> {
    match (node.lost, node.drained, node.maintenance) {
        (true, _, _) => Some("lost"),
        (false, true, true) => Some("drained, maintenance"),
        (false, true, false) => Some("drained"),
        (false, false, true) => Some("maintenance"),
        (false, false, false) => None,
    }
}
