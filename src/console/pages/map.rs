//! Renders the placement table (the map of what runs where), which has a column for each node and a row for each
//! service.
//!
//! In a large table, adjacent rows or columns are collapsed into one. Which of them belong together depends only on
//! their order, so that the layout stays stable when the cluster's state changes.

use super::actions::{ConsoleAction, can_run_on, move_form_url};
use super::widgets::{PageContext, PageQuery, hidden_item_count_note, icon, link};
use hafen_api::types::compat::{ClusterComponent, component_label};
use hafen_api::types::{MapNode, MapRow, MapView, Mark, Operation};
use maud::{Markup, html};
use std::ops::Range;

/// The maximum number of rows and of columns that are all shown. In a larger placement table, adjacent ones are
/// collapsed.
pub const MAX_ROWS_BEFORE_COLLAPSING: usize = 60;
pub const MAX_COLUMNS_BEFORE_COLLAPSING: usize = 12;
/// The maximum number of collapsed row ranges and column ranges in a large placement table.
const MAX_COLLAPSED_ROW_RANGES: usize = 40;
const MAX_COLLAPSED_COLUMNS: usize = 8;
/// How many services with a problem stay visible although their rows are collapsed. Further ones are only counted.
const MAX_PROBLEM_ROWS_SHOWN: usize = 100;
/// The maximum number of node columns that fit on a phone's screen.
const MAX_COLUMNS_ON_PHONE: usize = 5;

pub struct PlacementTable<'a> {
    pub view: &'a MapView,
    pub query: &'a PageQuery,
    /// The context for rendering links to actions. None for a table of a past or simulated state, which offers no
    /// actions.
    pub action_context: Option<PageContext<'a>>,
    pub extra_column: Option<TrailingTableColumn<'a>>,
}

/// An optional last column of the placement table, with a heading and a function that computes each cell.
pub struct TrailingTableColumn<'a> {
    heading: &'static str,
    cell_text: CellTextFn<'a>,
}

type CellTextFn<'a> = Box<dyn Fn(&MapRow) -> Option<String> + 'a>;

impl<'a> TrailingTableColumn<'a> {
    pub fn new(heading: &'static str, cell_text: impl Fn(&MapRow) -> Option<String> + 'a) -> Self {
        Self { heading, cell_text: Box::new(cell_text) }
    }
}

/// The nodes in one column of the placement table: a single node, or several collapsed ones.
type NodesInColumn<'a> = Vec<&'a MapNode>;

pub fn status_icon_name(mark: Mark) -> &'static str {
    match mark {
        Mark::Runs => "run",
        Mark::Promoted => "lead",
        Mark::Changes => "start",
        Mark::Waits => "wait",
        Mark::Gone => "gone",
        Mark::Failed => "fail",
    }
}

impl PlacementTable<'_> {
    pub fn html(&self) -> Markup {
        let columns = self.columns();
        let rows = &self.view.rows;
        let mut problem_rows: Vec<&MapRow> = rows.iter().filter(|row| row.note.is_some()).collect();
        problem_rows.sort_by_key(|row| !row.wrong);
        let always_visible_rows = &problem_rows[..problem_rows.len().min(MAX_PROBLEM_ROWS_SHOWN)];
        let all_statuses = [Mark::Runs, Mark::Promoted, Mark::Changes, Mark::Waits, Mark::Gone, Mark::Failed];
        let statuses_in_legend = all_statuses
            .into_iter()
            .filter(|mark| rows.iter().any(|row| row.marks.values().any(|row_mark| row_mark == mark)));
        html! {
            section.wide-map[columns.len() > MAX_COLUMNS_ON_PHONE] aria-label="Services and nodes" {
                table #map .map {
                    thead { tr {
                        th scope="col" { span.vh { "Service" } }
                        @for column in &columns { (self.column_header(column)) }
                        th.is scope="col" { "What it is" }
                        @if let Some(column) = &self.extra_column { th.num scope="col" { (column.heading) } }
                    } }
                    @for collapsible_range in self.collapsible_row_ranges() {
                        tbody {
                            (self.render_row_range(collapsible_range, always_visible_rows, &columns))
                        }
                    }
                }
                (hidden_item_count_note(problem_rows.len(), MAX_PROBLEM_ROWS_SHOWN))
                p.key {
                    @for mark in statuses_in_legend { span { (icon(status_icon_name(mark))) " " (mark.word()) } }
                    span { (icon("may")) " could run" }
                    @if self.may_act() {
                        span.hint.with-script { "To move a service, drag its dot, or press M on its name" }
                    }
                }
            }
        }
    }

    fn may_act(&self) -> bool {
        self.action_context.is_some_and(|ctx| ctx.may_act)
    }

    /// Renders a range of rows that can be collapsed. When collapsed, it shows one summary row, plus those of its rows
    /// that are in `always_visible_rows`.
    fn render_row_range(
        &self,
        collapsible_range: &[MapRow],
        always_visible_rows: &[&MapRow],
        columns: &[NodesInColumn<'_>],
    ) -> Markup {
        let is_expanded = self.view.rows.len() <= MAX_ROWS_BEFORE_COLLAPSING
            || collapsible_range.len() == 1
            || collapsible_range.iter().any(|row| self.query.expanded_row.as_ref() == Some(&row.name));
        html! {
            @if is_expanded {
                @for (index, row) in collapsible_range.iter().enumerate() {
                    @let row_above = collapsible_range.get(index.wrapping_sub(1));
                    @let row_below = collapsible_range.get(index + 1);
                    (self.service_row(row, [row_above, row_below], columns))
                }
            } @else {
                (self.collapsed_summary_row(collapsible_range, columns))
                @for row in collapsible_range {
                    @if always_visible_rows.iter().any(|visible_row| std::ptr::eq(*visible_row, row)) {
                        (self.service_row(row, [None, None], columns))
                    }
                }
            }
        }
    }

    /// Divides the rows into ranges that can be collapsed. Each resource group is one range; if there are too many,
    /// adjacent groups share a range.
    fn collapsible_row_ranges(&self) -> Vec<&[MapRow]> {
        let group_sizes: Vec<usize> =
            self.view.rows.chunk_by(|a, b| a.moves_with == b.moves_with).map(<[_]>::len).collect();
        let groups_per_range = if group_sizes.len() > MAX_ROWS_BEFORE_COLLAPSING {
            group_sizes.len().div_ceil(MAX_COLLAPSED_ROW_RANGES)
        } else {
            1
        };
        let mut collapsible_ranges = Vec::new();
        let mut start = 0;
        for sizes in group_sizes.chunks(groups_per_range) {
            let end = start + sizes.iter().sum::<usize>();
            collapsible_ranges.push(&self.view.rows[start..end]);
            start = end;
        }
        collapsible_ranges
    }

    /// Divides the nodes into columns. In a large cluster a column covers a rack, or several adjacent nodes. A lost
    /// node gets a column of its own.
    fn columns(&self) -> Vec<NodesInColumn<'_>> {
        let mut nodes: NodesInColumn<'_> = self.view.nodes.iter().collect();
        if nodes.len() <= MAX_COLUMNS_BEFORE_COLLAPSING {
            return nodes.into_iter().map(|node| vec![node]).collect();
        }
        nodes.sort_by_key(|node| &node.rack);
        let mut collapsible_ranges: Vec<_> = nodes.chunk_by(|a, b| a.rack == b.rack).collect();
        if !(2..=MAX_COLUMNS_BEFORE_COLLAPSING).contains(&collapsible_ranges.len()) {
            collapsible_ranges = nodes.chunks(nodes.len().div_ceil(MAX_COLLAPSED_COLUMNS)).collect();
        }
        let has_few_lost_nodes = nodes.iter().filter(|node| node.lost).count() <= MAX_COLLAPSED_COLUMNS;
        let mut columns = Vec::new();
        for collapsible_range in collapsible_ranges {
            let is_expanded =
                collapsible_range.iter().any(|node| self.query.expanded_node.as_ref() == Some(&node.name));
            let (expanded_nodes, collapsed_nodes): (NodesInColumn<'_>, NodesInColumn<'_>) =
                collapsible_range.iter().partition(|node| is_expanded || (node.lost && has_few_lost_nodes));
            if !collapsed_nodes.is_empty() {
                columns.push(collapsed_nodes);
            }
            columns.extend(expanded_nodes.into_iter().map(|node| vec![node]));
        }
        columns
    }

    fn column_header(&self, column: &NodesInColumn<'_>) -> Markup {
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
                    summary { @if lost_count > 0 { (icon("fail")) span.vh { "lost:" } " " } (name) }
                    ul {
                        li {
                            @let node_label = component_label(&ClusterComponent::Node(name.as_str().into()));
                            a href=(link("/what-if", &[("lost", node_label)])) {
                                "What if " (name) " is lost?"
                            }
                        }
                        @if let Some(ctx) = self.action_context.filter(|ctx| ctx.may_act) {
                            li { (ctx.operation_link("", Operation::Drain { node: name.clone() })) }
                            li {
                                (ctx.operation_link("", Operation::Maintenance { node: Some(name.clone()), resource: None }))
                            }
                            li {
                                a href=(ConsoleAction::Fence { node: name.clone() }.link()) {
                                    "Switch " (name) " off…"
                                }
                            }
                        }
                    }
                }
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

    /// Renders the summary row for collapsed `rows`: how many of these services run in each column.
    fn collapsed_summary_row(&self, rows: &[MapRow], columns: &[NodesInColumn<'_>]) -> Markup {
        let first_row = &rows[0];
        let last_row = &rows[rows.len() - 1];
        let serving_nodes: Vec<&String> =
            rows.iter().flat_map(|row| &row.marks).filter(|(_, mark)| mark.serves()).map(|(node, _)| node).collect();
        html! {
            tr {
                th scope="row" {
                    a href=(link("", &PageQuery { expanded_row: Some(first_row.name.clone()), ..self.query.clone() })) {
                        "▸ " (first_row.moves_with) @if last_row.moves_with != first_row.moves_with {
                            " … " (last_row.moves_with)
                        }
                    }
                }
                @for column in columns {
                    @let running_count =
                        serving_nodes.iter().filter(|name| column.iter().any(|node| node.name == ***name)).count();
                    td.c { @if running_count > 0 { (running_count) } }
                }
                td.is { (rows.len()) " services" }
                @if self.extra_column.is_some() { td.num {} }
            }
        }
    }

    /// Renders the row of one service. `neighbours` are the rows above and below. If they are in the same group, a
    /// vertical line connects their icons.
    fn service_row(&self, row: &MapRow, neighbours: [Option<&MapRow>; 2], columns: &[NodesInColumn<'_>]) -> Markup {
        let column_statuses: Vec<Option<Mark>> = columns.iter().map(|column| most_urgent_status(row, column)).collect();
        let failover_line_columns = columns_spanned_by_failover(row, &column_statuses);
        let move_href = if self.may_act() { move_form_url(self.view, row) } else { None };
        html! {
            tr.bad[row.wrong].goes[!row.wrong && row.note.is_some()]
                data-moves=[move_href.as_ref().and(Some(&row.moves_with))] {
                th scope="row" {
                    a href={ "/s/" (row.name) } { (row.name) }
                    @if let Some(note) = &row.note { " " span.note { (note) } }
                }
                @for (index, (column, mark)) in columns.iter().zip(&column_statuses).enumerate() {
                    @let is_eligible = column.iter().any(|node| can_run_on(row, node));
                    td.c.may[is_eligible]
                        .off-col[column.iter().all(|node| node.lost)]
                        .u[runs_beside_group_member(row, neighbours[0], column)]
                        .d[runs_beside_group_member(row, neighbours[1], column)]
                        .r[failover_line_columns.contains(&index)]
                        .l[failover_line_columns.contains(&index.wrapping_sub(1))] {
                        @if let Some(mark) = mark {
                            @let status_icon = html! { (icon(status_icon_name(*mark))) span.vh { (mark.word()) } };
                            @match &move_href {
                                Some(href) if mark.serves() => a href=(href) tabindex="-1" { (status_icon) },
                                Some(_) | None => (status_icon),
                            }
                        }
                    }
                }
                td.is { (row.what) }
                @if let Some(column) = &self.extra_column { td.num { ((column.cell_text)(row).unwrap_or_default()) } }
            }
        }
    }
}

/// The status of a service in a column. If the column covers several nodes, the most urgent status wins.
fn most_urgent_status(row: &MapRow, column: &NodesInColumn<'_>) -> Option<Mark> {
    column.iter().filter_map(|node| row.marks.get(&node.name).copied()).max_by_key(|mark| *mark as u8)
}

/// Whether the status means that an instance is on the node or is about to start there, and has neither failed nor been
/// lost.
fn is_running_or_starting(mark: Option<Mark>) -> bool {
    mark.is_some_and(|mark| !matches!(mark, Mark::Gone | Mark::Failed))
}

/// Whether a neighbouring row belongs to the same group, and both are present in this column.
fn runs_beside_group_member(row: &MapRow, neighbour: Option<&MapRow>, column: &NodesInColumn<'_>) -> bool {
    let Some(neighbour) = neighbour else { return false };
    neighbour.moves_with == row.moves_with
        && is_running_or_starting(most_urgent_status(row, column))
        && is_running_or_starting(most_urgent_status(neighbour, column))
}

/// For a service that is failing over: the columns between its old and its new node. Each of these columns draws a line
/// to the column on its right, which connects the two nodes.
fn columns_spanned_by_failover(row: &MapRow, column_statuses: &[Option<Mark>]) -> Range<usize> {
    if row.marks.len() == 2
        && let Some(old_column) = column_statuses.iter().position(|mark| *mark == Some(Mark::Gone))
        && let Some(new_column) = column_statuses.iter().position(|mark| is_running_or_starting(*mark))
    {
        return old_column.min(new_column)..old_column.max(new_column);
    }
    0..0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_table_is_collapsed_but_shows_problem_rows_and_lost_nodes() {
        let node = |number| MapNode { name: format!("n{number:02}"), lost: number == 17, ..MapNode::default() };
        let row = |number| MapRow {
            name: format!("service-{number}"),
            moves_with: format!("group-{}", number / 4),
            marks: [(node(number % 64).name, Mark::Runs)].into(),
            note: (number % 3 == 0).then(|| "<waits>".into()),
            wrong: number == 1_998,
            ..MapRow::default()
        };
        let view = MapView { nodes: (0..64).map(node).collect(), rows: (0..2_000).map(row).collect() };
        let render_table =
            |query| PlacementTable { view: &view, query: &query, action_context: None, extra_column: None }.html().0;
        let collapsed_html = render_table(PageQuery::default());
        assert!(
            collapsed_html.len() < 100_000 && collapsed_html.contains("&lt;waits&gt;"),
            "{} bytes",
            collapsed_html.len()
        );
        let expanded_html = render_table(PageQuery {
            expanded_row: Some("service-1000".into()),
            expanded_node: Some("n40".into()),
            ..PageQuery::default()
        });
        for (fragment, is_always_visible) in [
            ("/s/service-1998", true),
            ("data-node=\"n17", true),
            ("/s/service-1001", false),
            ("data-node=\"n41", false),
        ] {
            assert!(
                expanded_html.contains(fragment) && collapsed_html.contains(fragment) == is_always_visible,
                "{fragment}"
            );
        }
    }
}
