//! Renders the placement table (the map of what runs where), which has a column for each node and a row for each
//! service.
//!
//! In a large table, the rows of one manifest file and the columns of one rack are collapsed into one. That depends
//! only on the manifests, so that the layout stays stable when the cluster's state changes.

mod balancer;
mod columns;
mod rows;

pub use rows::matches_filter;

use super::actions::{can_run_on, move_form_url};
use super::widgets::{PageContext, PageQuery, count_of, format_time, hidden_item_count_note, icon, link, service_url};
use columns::NodesInColumn;
use hafen_api::report::text::join_names_with_verb;
use hafen_api::types::{MapRow, MapView, Mark, UnmanagedReason};
use maud::{Markup, html};
use rows::RowSection;
use std::ops::Range;

/// The maximum number of rows and of columns that are all shown. In a larger placement table, adjacent ones are
/// collapsed.
pub const MAX_ROWS_BEFORE_COLLAPSING: usize = 60;
pub const MAX_COLUMNS_BEFORE_COLLAPSING: usize = 12;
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

pub fn status_icon_name(mark: Mark) -> &'static str {
    match mark {
        Mark::Runs => "run",
        Mark::Promoted => "lead",
        Mark::Changes => "start",
        Mark::Waits | Mark::Other => "wait",
        Mark::Gone => "gone",
        Mark::Failed => "fail",
    }
}

pub fn unmanaged_label(reason: UnmanagedReason) -> &'static str {
    match reason {
        UnmanagedReason::Maintenance => "in maintenance",
        UnmanagedReason::Manifest | UnmanagedReason::Other => "unmanaged",
    }
}

impl PlacementTable<'_> {
    /// Renders the table with the form that filters it.
    pub fn html(&self) -> Markup {
        let filter = self.query.filter.as_deref().unwrap_or_default();
        let rows: Vec<&MapRow> = self.view.rows.iter().filter(|row| matches_filter(row, filter)).collect();
        html! { (self.filter_form(filter, rows.len())) (self.html_of_rows(&rows)) }
    }

    /// Renders a table of only these rows.
    pub fn html_of_rows(&self, rows: &[&MapRow]) -> Markup {
        let columns = self.columns();
        let mut problem_rows: Vec<&MapRow> = rows.iter().copied().filter(|row| needs_attention(row)).collect();
        problem_rows.sort_by_key(|row| !row.wrong);
        let always_visible_rows = &problem_rows[..problem_rows.len().min(MAX_PROBLEM_ROWS_SHOWN)];
        // Someone who has selected rows wants to see them.
        let has_all_rows = rows.len() == self.view.rows.len();
        let sections = if has_all_rows { rows::sections_with_balancers(rows) } else { rows::sections(rows) };
        html! {
            section.wide-map[columns.len() > MAX_COLUMNS_ON_PHONE] aria-label="Services and nodes" {
                table #map .map {
                    thead { tr {
                        th scope="col" { span.vh { "Service" } }
                        @for column in &columns { (self.column_header(column)) }
                        th.is scope="col" { "Type" }
                        @if let Some(column) = &self.extra_column { th.num scope="col" { (column.heading) } }
                    } }
                    @for section in &sections { (self.section(section, always_visible_rows, &columns)) }
                }
                @if !self.expands_all_rows() { (hidden_item_count_note(problem_rows.len(), MAX_PROBLEM_ROWS_SHOWN)) }
                (self.legend(rows))
            }
        }
    }

    fn may_act(&self) -> bool {
        self.action_context.is_some_and(|ctx| ctx.may_act)
    }

    fn expands_all_rows(&self) -> bool {
        self.query.expands_all_rows == Some(true)
    }

    fn filter_form(&self, filter: &str, match_count: usize) -> Markup {
        let unfiltered_url = link("", &PageQuery { filter: None, ..self.query.clone() });
        let other_fields: Vec<(String, String)> = serde_urlencoded::from_str(&unfiltered_url[1..]).unwrap_or_default();
        let expands_all_rows = (!self.expands_all_rows()).then_some(true);
        html! {
            form #map-filter .filter role="search" aria-label="Services" {
                input type="search" name="filter" value=(filter) autocomplete="off"
                    placeholder="Name, address, file or node" aria-label="Filter by name, address, file or node";
                button.b { "Filter" }
                @if !filter.is_empty() {
                    small { (match_count) " of " (count_of(self.view.rows.len(), "service")) }
                    a.clear href=(unfiltered_url) { "Show all" }
                }
                @if match_count > MAX_ROWS_BEFORE_COLLAPSING {
                    a.expand href=(link("", &PageQuery { expands_all_rows, expanded_row: None, ..self.query.clone() })) {
                        @if self.expands_all_rows() { "Collapse all" } @else { "Expand all" }
                    }
                }
                @for (name, value) in other_fields { input type="hidden" name=(name) value=(value); }
            }
        }
    }

    fn legend(&self, rows: &[&MapRow]) -> Markup {
        let all_statuses = [Mark::Runs, Mark::Promoted, Mark::Changes, Mark::Waits, Mark::Gone, Mark::Failed];
        let current_marks = rows.iter().filter(|row| !has_only_old_failures(row)).flat_map(|row| row.marks.values());
        let serving_marks = rows.iter().flat_map(|row| row.marks.values()).filter(|mark| mark.serves());
        let unusable_mark = rows.iter().any(|row| row.unusable).then_some(Mark::Failed);
        let shown_marks: Vec<Mark> = current_marks.chain(serving_marks).copied().chain(unusable_mark).collect();
        html! {
            p.key {
                @for mark in all_statuses.into_iter().filter(|mark| shown_marks.contains(mark)) {
                    span { (icon(status_icon_name(mark))) " " (mark.word()) }
                }
                @if rows.iter().any(|row| has_only_old_failures(row)) { span.old { (icon("fail")) " failed earlier" } }
                span { (icon("may")) " eligible node" }
                @if self.may_act() {
                    span.hint.with-script { "To move a service, drag its dot, or focus its name and press M" }
                }
            }
        }
    }

    /// Renders a section. When collapsed, it shows one summary row, plus those of its rows that are in
    /// `always_visible_rows`.
    fn section(
        &self,
        section: &RowSection<'_>,
        always_visible_rows: &[&MapRow],
        columns: &[NodesInColumn<'_>],
    ) -> Markup {
        let is_expanded = section.title.is_none()
            || self.expands_all_rows()
            || section.rows.iter().any(|row| self.query.expanded_row.as_ref() == Some(&row.name));
        let mut rows = section.rows.clone();
        rows.retain(|row| is_expanded || always_visible_rows.iter().any(|visible| std::ptr::eq(*visible, *row)));
        html! {
            @if section.is_balancer {
                tbody.fold.balancer { (self.balancer_row(section, is_expanded, columns)) }
            } @else if section.title.is_some() {
                tbody.fold { (self.summary_row(section, is_expanded, columns)) }
            }
            @for members in rows.chunk_by(|a, b| a.moves_with == b.moves_with) {
                tbody.members[members.len() > 1].in-fold[section.title.is_some()] {
                    @if members.len() > 1 { (self.group_row(&members[0].moves_with, columns)) }
                    @for (index, row) in members.iter().enumerate() {
                        @let neighbours = [members.get(index.wrapping_sub(1)).copied(), members.get(index + 1).copied()];
                        (self.service_row(row, neighbours, columns))
                    }
                }
            }
        }
    }

    fn toggle_link(&self, section: &RowSection<'_>, is_expanded: bool) -> Markup {
        let expanded_row = (!is_expanded).then(|| section.rows[0].name.clone());
        let url = link("", &PageQuery { expanded_row, expands_all_rows: None, ..self.query.clone() });
        html! {
            a href={ (url) "#" (section.anchor()) } aria-expanded=(is_expanded) {
                span aria-hidden="true" { @if is_expanded { "▾ " } @else { "▸ " } }
                (section.title.as_deref().unwrap_or_default())
            }
        }
    }

    /// Renders the row that opens or closes a section. It says how many of the section's services run in each column.
    fn summary_row(&self, section: &RowSection<'_>, is_expanded: bool, columns: &[NodesInColumn<'_>]) -> Markup {
        let rows = &section.rows;
        let serving_nodes: Vec<&String> =
            rows.iter().flat_map(|row| &row.marks).filter(|(_, mark)| mark.serves()).map(|(node, _)| node).collect();
        let stopped_count = rows.iter().filter(|row| row.stopped).count();
        html! {
            tr id=(section.anchor()) {
                th scope="row" {
                    (self.toggle_link(section, is_expanded))
                    " " span.note { (count_of(rows.len(), "service")) @if stopped_count > 0 { ", " (stopped_count) " stopped" } }
                }
                @for column in columns {
                    @let running_count =
                        serving_nodes.iter().filter(|name| column.iter().any(|node| node.name == ***name)).count();
                    td.c.off-col[is_out_of_service(column)] { @if running_count > 0 { (running_count) } }
                }
                td.is { (join_names_with_verb(rows.iter().map(|row| &row.moves_with), "", "").unwrap_or_default()) }
                @if self.extra_column.is_some() { td.num {} }
            }
        }
    }

    /// Renders the row that names a group above its members.
    fn group_row(&self, name: &str, columns: &[NodesInColumn<'_>]) -> Markup {
        html! {
            tr.group {
                th scope="row" { a href=(service_url(name)) { (name) } }
                @for column in columns { td.off-col[is_out_of_service(column)] {} }
                td.is { "group" }
                @if self.extra_column.is_some() { td.num {} }
            }
        }
    }

    /// Renders the row of one service. `neighbours` are the members of its group above and below it. A vertical line
    /// connects their icons.
    fn service_row(&self, row: &MapRow, neighbours: [Option<&MapRow>; 2], columns: &[NodesInColumn<'_>]) -> Markup {
        let column_statuses: Vec<Option<Mark>> = columns.iter().map(|column| most_urgent_status(row, column)).collect();
        let failover_line_columns = columns_spanned_by_failover(row, &column_statuses);
        let move_href = if self.may_act() && row.unmanaged.is_none() { move_form_url(self.view, row) } else { None };
        let has_group_row = neighbours.iter().any(Option::is_some);
        html! {
            tr.bad[row.wrong].goes[!row.wrong && !row.stopped && row.note.is_some()].old[has_only_old_failures(row)]
                data-moves=[move_href.as_ref().and(Some(&row.moves_with))] {
                th scope="row" {
                    a href=(service_url(&row.name)) { (row.name) }
                    @if !has_group_row && row.moves_with != row.name {
                        " " small { "in " a href=(service_url(&row.moves_with)) { (row.moves_with) } }
                    }
                    (self.row_notes(row))
                }
                @for (index, (column, mark)) in columns.iter().zip(&column_statuses).enumerate() {
                    @let is_eligible = column.iter().any(|node| can_run_on(row, node));
                    td.c.may[is_eligible]
                        .off-col[is_out_of_service(column)]
                        .u[runs_beside_group_member(row, neighbours[0], column)]
                        .d[runs_beside_group_member(row, neighbours[1], column)]
                        .r[failover_line_columns.contains(&index)]
                        .l[failover_line_columns.contains(&index.wrapping_sub(1))] {
                        @if let Some(mark) = mark {
                            @let shown = if row.unusable && mark.serves() { Mark::Failed } else { *mark };
                            @let status_icon = html! { (icon(status_icon_name(shown))) span.vh { (shown.word()) } };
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

    /// What is unusual about a service, in a few words after its name.
    fn row_notes(&self, row: &MapRow) -> Markup {
        html! {
            @if let Some(note) = &row.note { " " span.note { (note) } }
            @if let Some(reason) = row.unmanaged { " " span.note.care { (icon("held")) (unmanaged_label(reason)) } }
            @if has_only_old_failures(row)
                && let Some(ctx) = self.action_context
                && let Some((node, ms)) = row.failed_ms.iter().max_by_key(|(_, ms)| **ms) {
                " " small.earlier { "failed on " (node) " at " (format_time(*ms, ctx.cached_status.status.now_ms)) }
            }
        }
    }
}

/// Whether a row stays visible in a collapsed section.
fn needs_attention(row: &MapRow) -> bool {
    row.wrong || (row.note.is_some() && !row.stopped) || row.unmanaged == Some(UnmanagedReason::Maintenance)
}

/// Whether a service has recorded failures, but has recovered from them.
fn has_only_old_failures(row: &MapRow) -> bool {
    !row.failed_ms.is_empty() && !row.wrong && row.note.is_none()
}

fn is_out_of_service(column: &NodesInColumn<'_>) -> bool {
    column.iter().all(|node| node.lost || node.drained)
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

/// Whether a service and its neighbour in a group are both present in this column.
fn runs_beside_group_member(row: &MapRow, neighbour: Option<&MapRow>, column: &NodesInColumn<'_>) -> bool {
    let Some(neighbour) = neighbour else { return false };
    is_running_or_starting(most_urgent_status(row, column))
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
    use hafen_api::types::MapNode;

    #[test]
    fn a_large_table_is_collapsed_but_shows_problem_rows_and_lost_nodes() {
        let node = |number| MapNode { name: format!("n{number:02}"), lost: number == 17, ..MapNode::default() };
        let row = |number| MapRow {
            name: format!("service-{number}"),
            moves_with: format!("group-{}", number / 4),
            file: Some(format!("team-{}.yaml", number / 100)),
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
