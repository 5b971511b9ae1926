//! Edits one document of a manifest file, either as a whole or value by value. All bytes that were not edited are
//! preserved. Also merges edits of different documents of one file.

use super::SourceFile;
use super::yaml::parser;
use super::yaml::tree::{YamlNode, YamlValue};
use std::ops::Range;

/// One document, with the text of its file before and after it.
pub struct DocumentExcerpt<'a> {
    text_before: &'a str,
    pub text: &'a str,
    text_after: &'a str,
}

/// A value below `spec` that is written on one line.
pub struct EditableField {
    /// The path of the field below `spec`, such as `params.ip`.
    pub name: String,
    pub value: String,
    byte_range: Range<usize>,
}

impl<'a> DocumentExcerpt<'a> {
    /// Selects the document that contains this line of the file. Selects the whole file if `line` is `None` or beyond
    /// the end.
    pub fn at_line(file: &'a str, line: Option<u32>) -> Self {
        let line = line.filter(|line| *line as usize <= file.lines().count());
        let mut start_offset = 0;
        let mut end_offset = 0;
        for (text, line_number) in file.split_inclusive('\n').zip(1..) {
            if is_separator(text)
                && let Some(line) = line
            {
                if line_number > line {
                    break;
                }
                // If more text follows `---` on the same line, that line belongs to the excerpt.
                start_offset = if text.trim_end() == "---" { end_offset + text.len() } else { end_offset };
            }
            end_offset += text.len();
        }
        Self {
            text_before: &file[..start_offset],
            text: &file[start_offset..end_offset],
            text_after: &file[end_offset..],
        }
    }

    pub fn first_line(&self) -> u32 {
        self.text_before.lines().count() as u32 + 1
    }

    /// Returns the whole file with this document replaced by `edited_text`. Browsers normalize line endings, so each
    /// existing line gets its original ending back. New lines get the ending of the document's first line.
    pub fn file_with_edited_text(&self, edited_text: &str) -> String {
        let lines_with_endings: Vec<&str> = self.text.split_inclusive('\n').collect();
        let default_ending =
            if lines_with_endings.first().is_some_and(|line| line.ends_with("\r\n")) { "\r\n" } else { "\n" };
        let old_lines: Vec<&str> = self.text.lines().collect();
        let new_lines: Vec<&str> = edited_text.lines().collect();
        let mut line_endings = vec![default_ending; new_lines.len()];
        for diff_op in similar::capture_diff_slices(similar::Algorithm::Myers, &old_lines, &new_lines) {
            for (old_index, new_index) in diff_op.old_range().zip(diff_op.new_range()) {
                let old_line = lines_with_endings[old_index];
                if old_line.ends_with('\n') {
                    line_endings[new_index] = &old_line[old_lines[old_index].len()..];
                }
            }
        }
        if self.text_after.is_empty()
            && !edited_text.ends_with('\n')
            && let Some(last) = line_endings.last_mut()
        {
            *last = "";
        }
        let lines = new_lines.into_iter().zip(line_endings).flat_map(|(line, ending)| [line, ending]);
        [self.text_before].into_iter().chain(lines).chain([self.text_after]).collect()
    }

    /// The values below `spec` that can be edited one by one, in the order in which they are written.
    pub fn fields(&self) -> Vec<EditableField> {
        let file = SourceFile { path: String::new(), bytes: self.text.into() };
        let documents = parser::parse_ignoring_errors(&file);
        let line_starts: Vec<usize> =
            [0].into_iter().chain(self.text.match_indices('\n').map(|(offset, _)| offset + 1)).collect();
        let mut unvisited_nodes: Vec<(String, &YamlNode)> =
            documents.iter().filter_map(|document| Some((String::new(), document.root.get("spec")?))).collect();
        let mut fields = Vec::new();
        while let Some((name, node)) = unvisited_nodes.pop() {
            match &node.value {
                YamlValue::Map(entries) => unvisited_nodes
                    .extend(entries.iter().rev().map(|entry| (format!("{name}.{}", entry.key.text), &entry.value))),
                YamlValue::List(items) => unvisited_nodes
                    .extend(items.iter().enumerate().rev().map(|(index, item)| (format!("{name}[{index}]"), item))),
                YamlValue::Scalar(scalar) => {
                    fields.extend(self.editable_value_byte_range(&line_starts, node, &scalar.text).map(|byte_range| {
                        EditableField {
                            name: name.trim_start_matches('.').to_owned(),
                            value: scalar.text.clone(),
                            byte_range,
                        }
                    }))
                }
            }
        }
        // A YAML alias yields the same byte ranges as its anchor, so remove the duplicates.
        fields.sort_by_key(|field| field.byte_range.start);
        fields.dedup_by_key(|field| field.byte_range.start);
        fields
    }

    fn editable_value_byte_range(&self, line_starts: &[usize], node: &YamlNode, value: &str) -> Option<Range<usize>> {
        let line_start = *line_starts.get((node.span.line as usize).checked_sub(1)?)?;
        let value_start =
            line_start + self.text[line_start..].char_indices().nth((node.span.column as usize).checked_sub(1)?)?.0;
        let is_plain = matches!(&node.value, YamlValue::Scalar(scalar) if scalar.is_plain);
        let source_text =
            if is_plain { value.to_owned() } else { quote_in_same_style(value, &self.text[value_start..]) };
        let is_editable = !source_text.is_empty()
            && self.text[value_start..].starts_with(&source_text)
            && !value.contains(char::is_control);
        is_editable.then_some(value_start..value_start + source_text.len())
    }

    /// Returns the whole file with some values replaced. `new_value_at` gives the new value for an index into
    /// [`Self::fields`]. A value keeps its quotes, and is quoted if YAML requires it.
    pub fn file_with_edited_values<'v>(&self, new_value_at: impl Fn(usize) -> Option<&'v str>) -> String {
        let mut text = self.text.to_owned();
        for (index, field) in self.fields().into_iter().enumerate().rev() {
            let Some(value) = new_value_at(index).filter(|value| *value != field.value) else { continue };
            let old_text = &self.text[field.byte_range.clone()];
            let is_plain_safe = value.contains(char::is_alphanumeric)
                && !value.ends_with(':')
                && value.chars().all(|c| c.is_alphanumeric() || "_./:=+-".contains(c));
            let new_text = if is_plain_safe && old_text == field.value {
                value.to_owned()
            } else {
                quote_in_same_style(value, old_text)
            };
            text.replace_range(field.byte_range, &new_text);
        }
        [self.text_before, &text, self.text_after].concat()
    }
}

/// Whether a line begins a new YAML document.
fn is_separator(line: &str) -> bool {
    line.strip_prefix("---").is_some_and(|rest| rest.chars().next().is_none_or(char::is_whitespace))
}

/// Combines two versions of the file `base`. Returns `None` if they change the same document in different ways.
pub fn merge_documents(base: &str, ours: &str, theirs: &str) -> Option<String> {
    let [base, ours, theirs] = [base, ours, theirs].map(split_into_documents);
    let mut changes = Vec::new();
    for version in [&theirs, &ours] {
        for diff_op in similar::capture_diff_slices(similar::Algorithm::Myers, &base, version) {
            if diff_op.tag() != similar::DiffTag::Equal {
                changes.push((diff_op.old_range(), &version[diff_op.new_range()]));
            }
        }
    }
    changes.sort_by_key(|(range, _)| (range.start, range.end));
    changes.dedup();

    let mut documents: Vec<&str> = Vec::new();
    let mut next_unmerged = 0;
    for (range, new_documents) in changes {
        if range.start < next_unmerged {
            return None;
        }
        documents.extend(&base[next_unmerged..range.start]);
        documents.extend(new_documents);
        next_unmerged = range.end;
    }
    documents.extend(&base[next_unmerged..]);

    let mut text = String::new();
    for document in documents {
        // A document that was the last or the first one of its version may lack what separates it from its neighbour.
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        if !text.is_empty() && !is_separator(document) {
            text.push_str("---\n");
        }
        text.push_str(document);
    }
    Some(text)
}

/// Splits a file before each line that begins a new document.
fn split_into_documents(file: &str) -> Vec<&str> {
    let mut documents = Vec::new();
    let mut start_offset = 0;
    let mut end_offset = 0;
    for line in file.split_inclusive('\n') {
        if is_separator(line) && end_offset > 0 {
            documents.push(&file[start_offset..end_offset]);
            start_offset = end_offset;
        }
        end_offset += line.len();
    }
    documents.push(&file[start_offset..]);
    documents
}

/// Quotes a value, with single quotes if the original text has them and the value allows it.
fn quote_in_same_style(value: &str, original: &str) -> String {
    if original.starts_with('\'') && !value.contains(char::is_control) {
        return format!("'{}'", value.replace('\'', "''"));
    }
    serde_json::Value::from(value).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const FILE: &str = "\u{feff}a: 1\n---\r\n# é\r\nspec:\r\n  p: { é: one, b: 'it''s' }  # why\n  l: [\"x\"]\r\n  t: |-\r\n    block\r\n--- # next\nb: 2";

    #[test]
    fn an_edit_changes_only_what_was_typed() {
        for line in [None, Some(1), Some(4), Some(10), Some(99)] {
            let excerpt = DocumentExcerpt::at_line(FILE, line);
            let text_from_browser = excerpt.text.replace("\r\n", "\n").replace('\n', "\r\n");
            assert_eq!(excerpt.file_with_edited_text(&text_from_browser), FILE, "{line:?}");
        }
        let excerpt = DocumentExcerpt::at_line(FILE, Some(4));
        assert_eq!(excerpt.first_line(), 3);
        assert_eq!(
            excerpt.file_with_edited_text(excerpt.text.replace("one", "two").trim_end()),
            FILE.replace("one", "two")
        );
        assert_eq!(excerpt.fields().iter().map(|field| &field.name).collect::<Vec<_>>(), ["p.é", "p.b", "l[0]"]);
        assert_eq!(excerpt.file_with_edited_values(|index| (index == 0).then_some("two")), FILE.replace("one", "two"));
    }

    #[test]
    fn changes_of_different_documents_are_merged() {
        // Each word is a document.
        let file = |words: &str| words.replace(' ', "\n---\n") + "\n";
        for (ours, theirs, expected) in [
            ("a B c", "a b c", Some("a B c")),
            ("a B c", "A b C", Some("A B C")),
            ("a B c", "a x b c y", Some("a x B c y")),
            ("a b C", "a c", Some("a C")),
            ("a b c x", "a b c y", Some("a b c y x")),
            ("a B c", "a B c", Some("a B c")),
            ("a B c", "a x c", None),
            ("a B c", "a c", None),
        ] {
            let merged = merge_documents(&file("a b c"), &file(ours), &file(theirs));
            assert_eq!(merged, expected.map(file), "{ours}, {theirs}");
        }
        assert_eq!(merge_documents("a\nb\nc\n", "A\nb\nc\n", "a\nb\nC\n"), None);
        assert_eq!(merge_documents("a\n", "A", "a\n---\nb\n").as_deref(), Some("A\n---\nb\n"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(18), ..ProptestConfig::default() })]

        #[test]
        fn a_value_reads_as_it_was_typed(values in prop::collection::vec("[ -~é]{0,6}|[a:.-]{1,3}", 3)) {
            let file = DocumentExcerpt::at_line(FILE, Some(4)).file_with_edited_values(|index| Some(&values[index]));
            let values_read_back: Vec<String> = DocumentExcerpt::at_line(&file, Some(4)).fields().into_iter().map(|field| field.value).collect();
            prop_assert_eq!(values_read_back, values);
        }
    }
}
