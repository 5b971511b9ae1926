//! The map: columns are nodes, rows are services. A large one is folded by position, so that nothing ever changes its place.

use super::act::{Act, move_link};
use super::parts::{Look, Sight, link, more, sign};
use hafen_api::types::{MapNode, MapRow, MapView, Mark, Operation};
use maud::{Markup, html};

/// More services or nodes than these are folded.
pub const MOST_ROWS: usize = 60;
pub const MOST_COLUMNS: usize = 12;
/// How many folds of rows and of columns there are then, at most.
const ROW_FOLDS: usize = 40;
const COLUMN_FOLDS: usize = 8;
/// How many rows that are not as desired stand outside their folds. The others are counted.
const MOST_UNFOLDED: usize = 100;
/// More columns do not fit on a phone.
const FEW_COLUMNS: usize = 5;

pub struct Map<'a> {
    pub view: &'a MapView,
    pub look: &'a Look,
    /// None: it is not the present, so nothing can be done in it.
    pub sight: Option<Sight<'a>>,
    /// The question of the last column, and its answer for a row.
    pub question: &'a str,
    pub answer: Answer<'a>,
}

pub type Answer<'a> = &'a dyn Fn(&MapRow) -> Option<String>;
type Column<'a> = Vec<&'a MapNode>;

pub fn sign_of(mark: Mark) -> &'static str {
    match mark {
        Mark::Runs => "run",
        Mark::Promoted => "lead",
        Mark::Changes => "start",
        Mark::Waits => "wait",
        Mark::Gone => "gone",
        Mark::Failed => "fail",
    }
}

impl Map<'_> {
    pub fn html(&self) -> Markup {
        let (columns, rows) = (self.columns(), &self.view.rows);
        let mut unwell: Vec<&MapRow> = rows.iter().filter(|row| row.note.is_some()).collect();
        unwell.sort_by_key(|row| !row.wrong);
        let stands_out = |row: &&MapRow| unwell.iter().take(MOST_UNFOLDED).any(|other| std::ptr::eq(*other, *row));
        let all = [Mark::Runs, Mark::Promoted, Mark::Changes, Mark::Waits, Mark::Gone, Mark::Failed];
        let used = all.into_iter().filter(|mark| rows.iter().any(|row| row.marks.values().any(|own| own == mark)));
        html! {
            section.wide-map[columns.len() > FEW_COLUMNS] aria-label="Services and nodes" {
                table #map .map {
                    thead { tr {
                        th scope="col" { span.vh { "Service" } }
                        @for column in &columns { (self.head(column)) }
                        th.is scope="col" { "What it is" }
                        @if !self.question.is_empty() { th.num scope="col" { (self.question) } }
                    } }
                    @for fold in self.folds() {
                        tbody {
                            @if rows.len() <= MOST_ROWS || fold.len() == 1 || fold.iter().any(|row| self.look.row.as_ref() == Some(&row.name)) {
                                @for (at, row) in fold.iter().enumerate() { (self.row(row, [fold.get(at.wrapping_sub(1)), fold.get(at + 1)], &columns)) }
                            } @else {
                                (self.fold(fold, &columns))
                                @for row in fold.iter().filter(stands_out) { (self.row(row, [None, None], &columns)) }
                            }
                        }
                    }
                }
                (more(unwell.len(), MOST_UNFOLDED))
                p.key {
                    @for mark in used { span { (sign(sign_of(mark))) " " (mark.word()) } }
                    span { (sign("may")) " could run" }
                    @if self.may_act() { span.hint.with-script { "To move a service, drag its dot, or press M on its name" } }
                }
            }
        }
    }

    fn may_act(&self) -> bool {
        self.sight.is_some_and(|sight| sight.may_act)
    }

    /// Groups, or runs of groups if there are too many.
    fn folds(&self) -> Vec<&[MapRow]> {
        let groups: Vec<usize> = self.view.rows.chunk_by(|a, b| a.moves_with == b.moves_with).map(<[_]>::len).collect();
        let (each, mut rest) =
            (if groups.len() > MOST_ROWS { groups.len().div_ceil(ROW_FOLDS) } else { 1 }, self.view.rows.as_slice());
        groups.chunks(each).filter_map(|run| rest.split_off(..run.iter().sum::<usize>())).collect()
    }

    /// Racks, or runs of nodes. A lost node stands beside its fold.
    fn columns(&self) -> Vec<Column<'_>> {
        let mut nodes: Column<'_> = self.view.nodes.iter().collect();
        if nodes.len() <= MOST_COLUMNS {
            return nodes.into_iter().map(|node| vec![node]).collect();
        }
        nodes.sort_by_key(|node| &node.rack);
        let mut folds: Vec<_> = nodes.chunk_by(|a, b| a.rack == b.rack).collect();
        if !(2..=MOST_COLUMNS).contains(&folds.len()) {
            folds = nodes.chunks(nodes.len().div_ceil(COLUMN_FOLDS)).collect();
        }
        let few_are_lost = nodes.iter().filter(|node| node.lost).count() <= COLUMN_FOLDS;
        let columns = folds.into_iter().flat_map(|fold| {
            let is_open = fold.iter().any(|node| self.look.node.as_ref() == Some(&node.name));
            let (alone, folded): (Column<'_>, Column<'_>) =
                fold.iter().partition(|node| is_open || node.lost && few_are_lost);
            [folded].into_iter().chain(alone.into_iter().map(|node| vec![node]))
        });
        columns.filter(|column| !column.is_empty()).collect()
    }

    fn head(&self, column: &Column<'_>) -> Markup {
        let (MapNode { name, rack, capacity, .. }, lost) = (column[0], column.iter().filter(|node| node.lost).count());
        if column.len() > 1 {
            let rack = rack.as_ref().filter(|_| column.iter().all(|node| node.rack == *rack));
            return html! {
                th.n scope="col" {
                    a href=(link("", &Look { node: Some(name.clone()), ..self.look.clone() })) { @if let Some(rack) = rack { (rack) } @else { (name) "…" } }
                    small { @if lost > 0 { (sign("fail")) " " (lost) " lost" } @else { (column.len()) " nodes" } }
                }
            };
        }
        html! {
            th.n.off[lost > 0] scope="col" data-node=(name) {
                details.menu name="menu" {
                    summary { @if lost > 0 { (sign("fail")) span.vh { "lost:" } " " } (name) }
                    ul {
                        li { a href=(link("/what-if", &[("lost", format!("node {name}"))])) { "What if " (name) " is lost?" } }
                        @if let Some(sight) = self.sight.filter(|sight| sight.may_act) {
                            li { (sight.offer("", Operation::Drain { node: name.clone() })) }
                            li { (sight.offer("", Operation::Maintenance { node: Some(name.clone()), resource: None })) }
                            li { a href=(Act::Fence { fence: name.clone() }.link()) { "Switch " (name) " off…" } }
                        }
                    }
                }
                @if let Some(capacity) = capacity {
                    @let share = (100.0 * capacity.used as f64 / capacity.of as f64).round();
                    small.use title={ (capacity.used) " of " (capacity.of) } { (share) "% " (capacity.name) }
                    svg.room aria-hidden="true" { rect.all width="100%" height="3" {} rect.used width={ (share) "%" } height="3" {} }
                }
            }
        }
    }

    fn fold(&self, rows: &[MapRow], columns: &[Column<'_>]) -> Markup {
        let (first, last) = (&rows[0], &rows[rows.len() - 1]);
        let running: Vec<&String> =
            rows.iter().flat_map(|row| &row.marks).filter(|(_, mark)| mark.serves()).map(|(node, _)| node).collect();
        html! {
            tr {
                th scope="row" {
                    a href=(link("", &Look { row: Some(first.name.clone()), ..self.look.clone() })) {
                        "▸ " (first.moves_with) @if last.moves_with != first.moves_with { " … " (last.moves_with) }
                    }
                }
                @for column in columns {
                    @let count = running.iter().filter(|name| column.iter().any(|node| node.name == ***name)).count();
                    td.c { @if count > 0 { (count) } }
                }
                td.is { (rows.len()) " services" }
                @if !self.question.is_empty() { td.num {} }
            }
        }
    }

    /// `beside`: the rows above and below.
    fn row(&self, row: &MapRow, beside: [Option<&MapRow>; 2], columns: &[Column<'_>]) -> Markup {
        let marks: Vec<Option<Mark>> = columns.iter().map(|column| mark_in(row, column)).collect();
        let is_there = |mark: &Option<Mark>| mark.is_some_and(|mark| !matches!(mark, Mark::Gone | Mark::Failed));
        let way = marks.iter().position(|mark| *mark == Some(Mark::Gone)).zip(marks.iter().position(is_there));
        let way = way.filter(|_| row.marks.len() == 2).map_or(0..0, |(from, to)| from.min(to)..from.max(to));
        let moves = self.may_act().then(|| move_link(self.view, row)).flatten();
        html! {
            tr.bad[row.wrong].goes[!row.wrong && row.note.is_some()] data-moves=[moves.as_ref().and(Some(&row.moves_with))] {
                th scope="row" { a href={ "/s/" (row.name) } { (row.name) } @if let Some(note) = &row.note { " " span.note { (note) } } }
                @for (at, (column, mark)) in columns.iter().zip(&marks).enumerate() {
                    @let tied = |other: &MapRow| other.moves_with == row.moves_with && is_there(mark) && is_there(&mark_in(other, column));
                    @let may = column.iter().any(|node| !node.lost && row.homes.as_ref().is_none_or(|homes| homes.contains(&node.name)));
                    td.c.may[may].off-col[column.iter().all(|node| node.lost)].u[beside[0].is_some_and(tied)].d[beside[1].is_some_and(tied)]
                        .r[way.contains(&at)].l[way.contains(&at.wrapping_sub(1))] {
                        @if let Some(mark) = mark {
                            @let dot = html! { (sign(sign_of(*mark))) span.vh { (mark.word()) } };
                            @if let Some(to) = moves.as_ref().filter(|_| mark.serves()) { a href=(to) tabindex="-1" { (dot) } } @else { (dot) }
                        }
                    }
                }
                td.is { (row.what) }
                @if !self.question.is_empty() { td.num { ((self.answer)(row).unwrap_or_default()) } }
            }
        }
    }
}

/// The mark that needs the most attention.
fn mark_in(row: &MapRow, column: &Column<'_>) -> Option<Mark> {
    column.iter().filter_map(|node| row.marks.get(&node.name).copied()).max_by_key(|mark| *mark as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_map_is_small_and_hides_nothing_that_is_wrong() {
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
        let html = |look| Map { view: &view, look: &look, sight: None, question: "", answer: &|_| None }.html().0;
        let folded = html(Look::default());
        assert!(folded.len() < 100_000 && folded.contains("&lt;waits&gt;"), "{} bytes", folded.len());
        let open = html(Look { row: Some("service-1000".into()), node: Some("n40".into()), ..Look::default() });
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
