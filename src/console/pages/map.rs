//! The map: columns are nodes, rows are services. A large one is folded by position, so that nothing ever changes its place.

use super::actions::{ConsoleAction, move_link};
use super::widgets::{PageContext, PageQuery, icon, link, overflow_note};
use hafen_api::types::{MapNode, MapRow, MapView, Mark, Operation};
use maud::{Markup, html};

/// More services or nodes than these are folded.
pub const MAX_UNFOLDED_ROWS: usize = 60;
pub const MAX_UNFOLDED_COLUMNS: usize = 12;
/// How many folds of rows and of columns there are then, at most.
const MAX_ROW_FOLDS: usize = 40;
const MAX_COLUMN_FOLDS: usize = 8;
/// How many rows that are not as desired stand outside their folds. The others are counted.
const MAX_PROBLEM_ROWS: usize = 100;
/// More columns do not fit on a phone.
const MAX_NARROW_COLUMNS: usize = 5;

pub struct ServiceMap<'a> {
    pub view: &'a MapView,
    pub query: &'a PageQuery,
    /// None: it is not the present, so nothing can be done in it.
    pub ctx: Option<PageContext<'a>>,
    /// The question of the last column, and its answer for a row.
    pub extra_heading: &'a str,
    pub extra_cell: ExtraCellFn<'a>,
}

pub type ExtraCellFn<'a> = &'a dyn Fn(&MapRow) -> Option<String>;
type MapColumn<'a> = Vec<&'a MapNode>;

pub fn icon_of(mark: Mark) -> &'static str {
    match mark {
        Mark::Runs => "run",
        Mark::Promoted => "lead",
        Mark::Changes => "start",
        Mark::Waits => "wait",
        Mark::Gone => "gone",
        Mark::Failed => "fail",
    }
}

impl ServiceMap<'_> {
    pub fn html(&self) -> Markup {
        let (columns, rows) = (self.columns(), &self.view.rows);
        let mut problem_rows: Vec<&MapRow> = rows.iter().filter(|row| row.note.is_some()).collect();
        problem_rows.sort_by_key(|row| !row.wrong);
        let is_shown_unfolded =
            |row: &&MapRow| problem_rows.iter().take(MAX_PROBLEM_ROWS).any(|other| std::ptr::eq(*other, *row));
        let all_marks = [Mark::Runs, Mark::Promoted, Mark::Changes, Mark::Waits, Mark::Gone, Mark::Failed];
        let used_marks = all_marks
            .into_iter()
            .filter(|mark| rows.iter().any(|row| row.marks.values().any(|row_mark| row_mark == mark)));
        html! {
            section.wide-map[columns.len() > MAX_NARROW_COLUMNS] aria-label="Services and nodes" {
                table #map .map {
                    thead { tr {
                        th scope="col" { span.vh { "Service" } }
                        @for column in &columns { (self.column_header(column)) }
                        th.is scope="col" { "What it is" }
                        @if !self.extra_heading.is_empty() { th.num scope="col" { (self.extra_heading) } }
                    } }
                    @for fold in self.row_folds() {
                        tbody {
                            @if rows.len() <= MAX_UNFOLDED_ROWS || fold.len() == 1 || fold.iter().any(|row| self.query.row.as_ref() == Some(&row.name)) {
                                @for (index, row) in fold.iter().enumerate() { (self.service_row(row, [fold.get(index.wrapping_sub(1)), fold.get(index + 1)], &columns)) }
                            } @else {
                                (self.folded_row(fold, &columns))
                                @for row in fold.iter().filter(is_shown_unfolded) { (self.service_row(row, [None, None], &columns)) }
                            }
                        }
                    }
                }
                (overflow_note(problem_rows.len(), MAX_PROBLEM_ROWS))
                p.key {
                    @for mark in used_marks { span { (icon(icon_of(mark))) " " (mark.word()) } }
                    span { (icon("may")) " could run" }
                    @if self.may_act() { span.hint.with-script { "To move a service, drag its dot, or press M on its name" } }
                }
            }
        }
    }

    fn may_act(&self) -> bool {
        self.ctx.is_some_and(|ctx| ctx.may_act)
    }

    /// Groups, or runs of groups if there are too many.
    fn row_folds(&self) -> Vec<&[MapRow]> {
        let group_sizes: Vec<usize> =
            self.view.rows.chunk_by(|a, b| a.moves_with == b.moves_with).map(<[_]>::len).collect();
        let (groups_per_fold, mut rest) = (
            if group_sizes.len() > MAX_UNFOLDED_ROWS { group_sizes.len().div_ceil(MAX_ROW_FOLDS) } else { 1 },
            self.view.rows.as_slice(),
        );
        group_sizes.chunks(groups_per_fold).filter_map(|sizes| rest.split_off(..sizes.iter().sum::<usize>())).collect()
    }

    /// Racks, or runs of nodes. A lost node stands beside its fold.
    fn columns(&self) -> Vec<MapColumn<'_>> {
        let mut nodes: MapColumn<'_> = self.view.nodes.iter().collect();
        if nodes.len() <= MAX_UNFOLDED_COLUMNS {
            return nodes.into_iter().map(|node| vec![node]).collect();
        }
        nodes.sort_by_key(|node| &node.rack);
        let mut folds: Vec<_> = nodes.chunk_by(|a, b| a.rack == b.rack).collect();
        if !(2..=MAX_UNFOLDED_COLUMNS).contains(&folds.len()) {
            folds = nodes.chunks(nodes.len().div_ceil(MAX_COLUMN_FOLDS)).collect();
        }
        let few_are_lost = nodes.iter().filter(|node| node.lost).count() <= MAX_COLUMN_FOLDS;
        let columns = folds.into_iter().flat_map(|fold| {
            let is_open = fold.iter().any(|node| self.query.node.as_ref() == Some(&node.name));
            let (unfolded, folded): (MapColumn<'_>, MapColumn<'_>) =
                fold.iter().partition(|node| is_open || node.lost && few_are_lost);
            [folded].into_iter().chain(unfolded.into_iter().map(|node| vec![node]))
        });
        columns.filter(|column| !column.is_empty()).collect()
    }

    fn column_header(&self, column: &MapColumn<'_>) -> Markup {
        let (MapNode { name, rack, capacity, .. }, lost_count) =
            (column[0], column.iter().filter(|node| node.lost).count());
        if column.len() > 1 {
            let rack = rack.as_ref().filter(|_| column.iter().all(|node| node.rack == *rack));
            return html! {
                th.n scope="col" {
                    a href=(link("", &PageQuery { node: Some(name.clone()), ..self.query.clone() })) { @if let Some(rack) = rack { (rack) } @else { (name) "…" } }
                    small { @if lost_count > 0 { (icon("fail")) " " (lost_count) " lost" } @else { (column.len()) " nodes" } }
                }
            };
        }
        html! {
            th.n.off[lost_count > 0] scope="col" data-node=(name) {
                details.menu name="menu" {
                    summary { @if lost_count > 0 { (icon("fail")) span.vh { "lost:" } " " } (name) }
                    ul {
                        li { a href=(link("/what-if", &[("lost", format!("node {name}"))])) { "What if " (name) " is lost?" } }
                        @if let Some(ctx) = self.ctx.filter(|ctx| ctx.may_act) {
                            li { (ctx.operation_link("", Operation::Drain { node: name.clone() })) }
                            li { (ctx.operation_link("", Operation::Maintenance { node: Some(name.clone()), resource: None })) }
                            li { a href=(ConsoleAction::Fence { fence: name.clone() }.link()) { "Switch " (name) " off…" } }
                        }
                    }
                }
                @if let Some(capacity) = capacity {
                    @let percent = (100.0 * capacity.used as f64 / capacity.of as f64).round();
                    small.use title={ (capacity.used) " of " (capacity.of) } { (percent) "% " (capacity.name) }
                    svg.room aria-hidden="true" { rect.all width="100%" height="3" {} rect.used width={ (percent) "%" } height="3" {} }
                }
            }
        }
    }

    fn folded_row(&self, rows: &[MapRow], columns: &[MapColumn<'_>]) -> Markup {
        let (first, last) = (&rows[0], &rows[rows.len() - 1]);
        let running: Vec<&String> =
            rows.iter().flat_map(|row| &row.marks).filter(|(_, mark)| mark.serves()).map(|(node, _)| node).collect();
        html! {
            tr {
                th scope="row" {
                    a href=(link("", &PageQuery { row: Some(first.name.clone()), ..self.query.clone() })) {
                        "▸ " (first.moves_with) @if last.moves_with != first.moves_with { " … " (last.moves_with) }
                    }
                }
                @for column in columns {
                    @let count = running.iter().filter(|name| column.iter().any(|node| node.name == ***name)).count();
                    td.c { @if count > 0 { (count) } }
                }
                td.is { (rows.len()) " services" }
                @if !self.extra_heading.is_empty() { td.num {} }
            }
        }
    }

    /// `beside`: the rows above and below.
    fn service_row(&self, row: &MapRow, neighbours: [Option<&MapRow>; 2], columns: &[MapColumn<'_>]) -> Markup {
        let marks: Vec<Option<Mark>> = columns.iter().map(|column| most_urgent_mark(row, column)).collect();
        let is_present = |mark: &Option<Mark>| mark.is_some_and(|mark| !matches!(mark, Mark::Gone | Mark::Failed));
        let move_span = marks.iter().position(|mark| *mark == Some(Mark::Gone)).zip(marks.iter().position(is_present));
        let move_span =
            move_span.filter(|_| row.marks.len() == 2).map_or(0..0, |(from, to)| from.min(to)..from.max(to));
        let move_href = self.may_act().then(|| move_link(self.view, row)).flatten();
        html! {
            tr.bad[row.wrong].goes[!row.wrong && row.note.is_some()] data-moves=[move_href.as_ref().and(Some(&row.moves_with))] {
                th scope="row" { a href={ "/s/" (row.name) } { (row.name) } @if let Some(note) = &row.note { " " span.note { (note) } } }
                @for (index, (column, mark)) in columns.iter().zip(&marks).enumerate() {
                    @let is_grouped_with = |other: &MapRow| other.moves_with == row.moves_with && is_present(mark) && is_present(&most_urgent_mark(other, column));
                    @let is_eligible = column.iter().any(|node| !node.lost && row.homes.as_ref().is_none_or(|eligible_nodes| eligible_nodes.contains(&node.name)));
                    td.c.may[is_eligible].off-col[column.iter().all(|node| node.lost)].u[neighbours[0].is_some_and(is_grouped_with)].d[neighbours[1].is_some_and(is_grouped_with)]
                        .r[move_span.contains(&index)].l[move_span.contains(&index.wrapping_sub(1))] {
                        @if let Some(mark) = mark {
                            @let dot = html! { (icon(icon_of(*mark))) span.vh { (mark.word()) } };
                            @if let Some(href) = move_href.as_ref().filter(|_| mark.serves()) { a href=(href) tabindex="-1" { (dot) } } @else { (dot) }
                        }
                    }
                }
                td.is { (row.what) }
                @if !self.extra_heading.is_empty() { td.num { ((self.extra_cell)(row).unwrap_or_default()) } }
            }
        }
    }
}

/// The mark that needs the most attention.
fn most_urgent_mark(row: &MapRow, column: &MapColumn<'_>) -> Option<Mark> {
    column.iter().filter_map(|node| row.marks.get(&node.name).copied()).max_by_key(|mark| *mark as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_map_is_folded_but_shows_problem_rows_and_lost_nodes() {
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
        let html = |query| {
            ServiceMap { view: &view, query: &query, ctx: None, extra_heading: "", extra_cell: &|_| None }.html().0
        };
        let folded = html(PageQuery::default());
        assert!(folded.len() < 100_000 && folded.contains("&lt;waits&gt;"), "{} bytes", folded.len());
        let open =
            html(PageQuery { row: Some("service-1000".into()), node: Some("n40".into()), ..PageQuery::default() });
        for (part, is_wrong) in [
            ("/s/service-1998", true),
            ("data-node=\"n17", true),
            ("/s/service-1001", false),
            ("data-node=\"n41", false),
        ] {
            assert!(open.contains(part) && folded.contains(part) == is_wrong, "{part}");
        }
    }
}
