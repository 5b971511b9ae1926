//! Decides which rows the placement table shows, and which of them can be collapsed into one.

use super::MAX_ROWS_BEFORE_COLLAPSING;
use hafen_api::types::MapRow;
use std::collections::BTreeMap;

/// Rows that are shown together.
pub(super) struct RowSection<'a> {
    /// The Balancer of the rows, or their file or directory. None if the section cannot be collapsed.
    pub title: Option<String>,
    pub rows: Vec<&'a MapRow>,
    /// Whether the rows are the parts of the Balancer `title`.
    pub is_balancer: bool,
}

impl RowSection<'_> {
    pub fn anchor(&self) -> String {
        format!("fold-{}", self.rows[0].name)
    }
}

/// Whether each word of `filter` is part of the service's name, group, description or file, or names a node that it is
/// on. Case does not matter.
pub fn matches_filter(row: &MapRow, filter: &str) -> bool {
    filter.split_whitespace().all(|word| matches_word(row, &word.to_lowercase()))
}

fn matches_word(row: &MapRow, word: &str) -> bool {
    let mut texts = [&row.name, &row.moves_with, &row.what].into_iter().chain(&row.file);
    texts.any(|text| text.to_lowercase().contains(word)) || row.marks.keys().any(|node| node.eq_ignore_ascii_case(word))
}

/// One section for each Balancer, followed by the [`sections`] of the other rows.
pub(super) fn sections_with_balancers<'a>(rows: &[&'a MapRow]) -> Vec<RowSection<'a>> {
    let mut rows_by_balancer: BTreeMap<Option<String>, Vec<&MapRow>> = BTreeMap::new();
    for row in rows {
        rows_by_balancer.entry(row.balancer.clone()).or_default().push(row);
    }
    let other_rows = rows_by_balancer.remove(&None).unwrap_or_default();
    let balancers = rows_by_balancer.into_iter().map(|(title, rows)| RowSection { title, rows, is_balancer: true });
    balancers.chain(sections(&other_rows)).collect()
}

/// Divides the rows of a large table into one section for each manifest file. If that gives too many sections, the
/// files of a directory share one.
pub(super) fn sections<'a>(rows: &[&'a MapRow]) -> Vec<RowSection<'a>> {
    if rows.len() <= MAX_ROWS_BEFORE_COLLAPSING {
        return vec![RowSection { title: None, rows: rows.to_vec(), is_balancer: false }];
    }
    let mut sections = sections_by(rows, str::to_owned);
    if sections.len() > MAX_ROWS_BEFORE_COLLAPSING {
        sections = sections_by(rows, |file| directory_title(file.rsplit_once('/')));
    }
    if sections.len() > MAX_ROWS_BEFORE_COLLAPSING {
        sections = sections_by(rows, |file| directory_title(file.split_once('/')));
    }
    // Collapsing a single row would hide its name and save nothing.
    for section in sections.iter_mut().filter(|section| section.rows.len() == 1) {
        section.title = None;
    }
    sections
}

fn directory_title(directory_and_rest: Option<(&str, &str)>) -> String {
    format!("{}/", directory_and_rest.map_or(".", |(directory, _)| directory))
}

/// The sections, sorted by title. Each keeps the order of its rows.
fn sections_by<'a>(rows: &[&'a MapRow], title_of_file: impl Fn(&str) -> String) -> Vec<RowSection<'a>> {
    let mut rows_by_title: BTreeMap<String, Vec<&MapRow>> = BTreeMap::new();
    for row in rows {
        let title = row.file.as_deref().map_or("not in git".to_owned(), &title_of_file);
        rows_by_title.entry(title).or_default().push(row);
    }
    rows_by_title.into_iter().map(|(title, rows)| RowSection { title: Some(title), rows, is_balancer: false }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_api::types::Mark;

    /// The title and the size of each section of 100 rows.
    fn sections_of(file_of: fn(usize) -> String) -> Vec<(String, usize)> {
        let rows: Vec<_> = (0..100).map(|number| MapRow { file: Some(file_of(number)), ..MapRow::default() }).collect();
        let sections = sections(&Vec::from_iter(&rows));
        sections.into_iter().map(|section| (section.title.unwrap_or_default(), section.rows.len())).collect()
    }

    #[test]
    fn rows_are_collapsed_by_file_or_else_by_directory() {
        assert_eq!(sections_of(|n| format!("{}.yaml", n % 2)), [("0.yaml".into(), 50), ("1.yaml".into(), 50)]);
        assert_eq!(sections_of(|n| format!("{}.yaml", n / 99)), [("0.yaml".into(), 99), (String::new(), 1)]);
        assert_eq!(sections_of(|n| format!("a/{}/{n}.yaml", n % 2)), [("a/0/".into(), 50), ("a/1/".into(), 50)]);
        assert_eq!(sections_of(|n| format!("a/{n}/app.yaml")), [("a/".into(), 100)]);
    }

    #[test]
    fn the_filter_finds_names_groups_addresses_files_and_nodes() {
        let row = MapRow {
            name: "vip".into(),
            moves_with: "shop".into(),
            what: "10.0.0.7".into(),
            file: Some("sales.yaml".into()),
            marks: [("n12".into(), Mark::Runs)].into(),
            ..MapRow::default()
        };
        for filter in ["", "VI", "shop", "0.0.7", "sales", " n12 vip "] {
            assert!(matches_filter(&row, filter), "{filter}");
        }
        for filter in ["n1", "vip mail"] {
            assert!(!matches_filter(&row, filter), "{filter}");
        }
    }
}
