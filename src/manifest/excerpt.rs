//! One document of a file, to be edited as text or value by value. All bytes that were not edited stay.

use super::findings::Report;
use super::yaml::tree::{self, Node, Value};
use super::{Purpose, SourceFile};
use std::ops::Range;

pub struct Excerpt<'a> {
    before: &'a str,
    pub text: &'a str,
    after: &'a str,
}

/// A value below `spec` that stands on one line.
pub struct Field {
    /// Such as `params.ip`.
    pub name: String,
    pub value: String,
    bytes: Range<usize>,
}

impl<'a> Excerpt<'a> {
    /// The document around a line. Without a line, or beyond the end: the whole file.
    pub fn of(file: &'a str, line: Option<u32>) -> Self {
        let line = line.filter(|line| *line as usize <= file.lines().count());
        let (mut from, mut to) = (0, 0);
        for (text, number) in file.split_inclusive('\n').zip(1..) {
            let divides =
                text.strip_prefix("---").is_some_and(|rest| rest.chars().next().is_none_or(char::is_whitespace));
            match line.filter(|_| divides) {
                Some(line) if number > line => break,
                Some(_) if text.trim_end() == "---" => from = to + text.len(),
                Some(_) => from = to,
                None => {}
            }
            to += text.len();
        }
        Self { before: &file[..from], text: &file[from..to], after: &file[to..] }
    }

    pub fn first_line(&self) -> u32 {
        self.before.lines().count() as u32 + 1
    }

    /// The file with this text in place of the document. Browsers change the ends of all lines, so each line that stays
    /// gets its own end back, and new lines get that of the first.
    pub fn with_text(&self, typed: &str) -> String {
        let whole: Vec<&str> = self.text.split_inclusive('\n').collect();
        let usual = if whole.first().is_some_and(|line| line.ends_with("\r\n")) { "\r\n" } else { "\n" };
        let (old, new): (Vec<&str>, Vec<&str>) = (self.text.lines().collect(), typed.lines().collect());
        let mut ends = vec![usual; new.len()];
        for step in similar::capture_diff_slices(similar::Algorithm::Myers, &old, &new) {
            for (was, is) in step.old_range().zip(step.new_range()).filter(|(was, _)| whole[*was].ends_with('\n')) {
                ends[is] = &whole[was][old[was].len()..];
            }
        }
        if let Some(last) = ends.last_mut().filter(|_| self.after.is_empty() && !typed.ends_with('\n')) {
            *last = "";
        }
        let lines = new.into_iter().zip(ends).flat_map(|(line, end)| [line, end]);
        [self.before].into_iter().chain(lines).chain([self.after]).collect()
    }

    /// In the order of the text.
    pub fn fields(&self) -> Vec<Field> {
        let file = SourceFile { path: String::new(), bytes: self.text.into() };
        let documents = tree::parse(0, &file.bytes, &mut Report::new(Purpose::Plan, &[&file]));
        let starts: Vec<usize> = [0].into_iter().chain(self.text.match_indices('\n').map(|(at, _)| at + 1)).collect();
        let mut open: Vec<(String, &Node)> =
            documents.iter().filter_map(|one| Some((String::new(), one.root.get("spec")?))).collect();
        let mut fields = Vec::new();
        while let Some((name, node)) = open.pop() {
            match &node.value {
                Value::Map(entries) => {
                    open.extend(entries.iter().rev().map(|entry| (format!("{name}.{}", entry.key.text), &entry.value)))
                }
                Value::List(items) => {
                    open.extend(items.iter().enumerate().rev().map(|(at, item)| (format!("{name}[{at}]"), item)))
                }
                Value::Scalar(scalar) => fields.extend(self.bytes(&starts, node, &scalar.text).map(|bytes| Field {
                    name: name.trim_start_matches('.').to_owned(),
                    value: scalar.text.clone(),
                    bytes,
                })),
            }
        }
        // An alias repeats the values of its anchor.
        fields.sort_by_key(|field| field.bytes.start);
        fields.dedup_by_key(|field| field.bytes.start);
        fields
    }

    fn bytes(&self, starts: &[usize], node: &Node, value: &str) -> Option<Range<usize>> {
        let line = *starts.get((node.span.line as usize).checked_sub(1)?)?;
        let from = line + self.text[line..].char_indices().nth((node.span.column as usize).checked_sub(1)?)?.0;
        let is_plain = matches!(&node.value, Value::Scalar(scalar) if scalar.plain);
        let written = if is_plain { value.to_owned() } else { quoted(value, &self.text[from..]) };
        let fits = !written.is_empty() && self.text[from..].starts_with(&written) && !value.contains(char::is_control);
        fits.then_some(from..from + written.len())
    }

    /// The file with new values, by the position of their fields. A value keeps its quotes, or gets some if it needs them.
    pub fn with_values<'v>(&self, values: impl Fn(usize) -> Option<&'v str>) -> String {
        let mut text = self.text.to_owned();
        for (place, field) in self.fields().into_iter().enumerate().rev() {
            let Some(value) = values(place).filter(|value| *value != field.value) else { continue };
            let old = &self.text[field.bytes.clone()];
            let is_word = value.contains(char::is_alphanumeric)
                && !value.ends_with(':')
                && value.chars().all(|c| c.is_alphanumeric() || "_./:=+-".contains(c));
            text.replace_range(
                field.bytes,
                &if is_word && old == field.value { value.to_owned() } else { quoted(value, old) },
            );
        }
        [self.before, &text, self.after].concat()
    }
}

fn quoted(value: &str, like: &str) -> String {
    match like.starts_with('\'') && !value.contains(char::is_control) {
        true => format!("'{}'", value.replace('\'', "''")),
        false => serde_json::Value::from(value).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const FILE: &str = "\u{feff}a: 1\n---\r\n# é\r\nspec:\r\n  p: { é: one, b: 'it''s' }  # why\n  l: [\"x\"]\r\n  t: |-\r\n    block\r\n--- # next\nb: 2";

    #[test]
    fn an_edit_changes_only_what_was_typed() {
        for line in [None, Some(1), Some(4), Some(10), Some(99)] {
            let excerpt = Excerpt::of(FILE, line);
            let sent = excerpt.text.replace("\r\n", "\n").replace('\n', "\r\n");
            assert_eq!(excerpt.with_text(&sent), FILE, "{line:?}");
        }
        let excerpt = Excerpt::of(FILE, Some(4));
        assert_eq!(excerpt.first_line(), 3);
        assert_eq!(excerpt.with_text(excerpt.text.replace("one", "two").trim_end()), FILE.replace("one", "two"));
        assert_eq!(excerpt.fields().iter().map(|field| &field.name).collect::<Vec<_>>(), ["p.é", "p.b", "l[0]"]);
        assert_eq!(excerpt.with_values(|place| (place == 0).then_some("two")), FILE.replace("one", "two"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(18), ..ProptestConfig::default() })]

        #[test]
        fn a_value_reads_as_it_was_typed(values in prop::collection::vec("[ -~é]{0,6}|[a:.-]{1,3}", 3)) {
            let file = Excerpt::of(FILE, Some(4)).with_values(|place| Some(&values[place]));
            let read: Vec<String> = Excerpt::of(&file, Some(4)).fields().into_iter().map(|field| field.value).collect();
            prop_assert_eq!(read, values);
        }
    }
}
