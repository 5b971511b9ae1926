//! Tests the formatter with examples, with all files of the repository, and with generated documents in many styles.

use super::*;
use crate::load;
use hafen_model::AgentCatalogue;
use proptest::prelude::*;
use std::path::PathBuf;

fn file(text: &str) -> SourceFile {
    SourceFile { path: "a.yaml".into(), bytes: text.into() }
}

fn assert_formats_to(text: &str, expected: &str) {
    assert_eq!(format_file(&file(text)).as_deref(), Ok(expected), "{text}");
}

#[test]
fn levels_are_two_spaces_and_lists_are_below_their_key() {
    assert_formats_to("a:\n    b:\n       c: 1\n    d: 2\n", "a:\n  b:\n    c: 1\n  d: 2\n");
    assert_formats_to("a:\n- 1\n-   2\n", "a:\n  - 1\n  - 2\n");
    assert_formats_to("a:\n  -   b: 1\n      c:\n          - d\n", "a:\n  - b: 1\n    c:\n      - d\n");
    assert_formats_to("a:\n   - - 1\n     -   2\n   -\n       b: 1\n", "a:\n  - - 1\n    - 2\n  -\n    b: 1\n");
    assert_formats_to("- a:   1\n  b :  2\n", "- a: 1\n  b: 2\n");
    assert_formats_to("a:\n    1\n", "a:\n  1\n");
    assert_formats_to("a:\n- [x, y]\n- [z]\n- {k: v}\n", "a:\n  - [x, y]\n  - [z]\n  - {k: v}\n");
    assert_formats_to("a:\n-\n- b\n", "a:\n  -\n  - b\n");
}

#[test]
fn quotes_brackets_and_the_order_of_keys_stay() {
    assert_formats_to("b: 'x'\na: \"y\"   \n", "b: 'x'\na: \"y\"\n");
    assert_formats_to("a:   {x:1,  y: 2}\n", "a: {x:1,  y: 2}\n");
    assert_formats_to("a:\n    b: [1,\n        2,\n\n\n        3]\n", "a:\n  b: [1,\n      2,\n\n      3]\n");
    assert_formats_to("a: &x {k: v}\nb:    *x\n", "a: &x {k: v}\nb: *x\n");
}

#[test]
fn texts_over_several_lines_keep_every_space_that_counts() {
    assert_formats_to(
        "a:\n    b: |\n        x\n          y  \n\n        z\n    c: 1\n",
        "a:\n  b: |\n    x\n      y  \n\n    z\n  c: 1\n",
    );
    assert_formats_to("a:\n    b: |2\n        x\n       y\n", "a:\n  b: |2\n      x\n     y\n");
    assert_formats_to("a: |+\n    x\n\n\nb: 1\n", "a: |+\n  x\n\n\nb: 1\n");
    assert_formats_to("a: >-\n  x\n\n\n\n\nb: 1\n", "a: >-\n  x\n\nb: 1\n");
    assert_formats_to("a:\n  -   |\n      \"x\n  -   y\n", "a:\n  - |\n    \"x\n  - y\n");
    assert_formats_to(
        "a:\n    b: \"one\n\n      two\"\n    c: one\n      two\n",
        "a:\n  b: \"one\n\n    two\"\n  c: one\n    two\n",
    );
    assert_formats_to("a: |\n  # no comment\n\n\n  x\n", "a: |\n  # no comment\n\n\n  x\n");
}

#[test]
fn comments_are_indented_like_the_line_they_describe() {
    let text = "\
# first


#second
a:   # of a
    # of b
    b:   1     # behind b
    # behind all of b
  # of nothing in particular
---
# between
c:
      - 1
      # of 2
      - 2
      # last
";
    let expected = "\
# first

#second
a:   # of a
  # of b
  b: 1     # behind b
  # behind all of b
  # of nothing in particular
---
# between
c:
  - 1
  # of 2
  - 2
  # last
";
    assert_formats_to(text, expected);
    assert_formats_to("a: [ # one\n    # two\n    1 ]\n", "a: [ # one\n    # two\n    1 ]\n");
    assert_formats_to("a:\n  -  # of the map\n    b: 1\n", "a:\n  - # of the map\n    b: 1\n");
    assert_formats_to("# alone\n", "# alone\n");
}

#[test]
fn separators_remain_only_between_documents() {
    assert_formats_to("---\na: 1\n\n---\n\nb: 2\n---\n", "a: 1\n---\nb: 2\n");
    assert_formats_to("# c\n---\na: 1\n", "# c\n---\na: 1\n");
    assert_formats_to("a: 1\n---\n---\nb: 2\n", "a: 1\n---\nb: 2\n");
    assert_formats_to("--- # c\na: 1\n", "--- # c\na: 1\n");
    assert_formats_to("%YAML 1.2\n---\na: 1\n...\n", "%YAML 1.2\n---\na: 1\n...\n");
    assert_formats_to("\u{feff}a: 1\r\nb: 2", "a: 1\nb: 2\n");
    assert_formats_to("", "");
    assert_formats_to("\n\n", "");
}

#[test]
fn invalid_files_are_reported_and_not_formatted() {
    for text in ["a: [", "a:\n\tb: 1\n", "a: 1\na: 2\n", "a: \u{7}\n"] {
        assert!(
            matches!(format_file(&file(text)), Err(FormatFileError::InvalidFile(diagnostics)) if diagnostics[0].line > 0),
            "{text}"
        );
    }
}

/// Every file of the repository that contains manifests: examples, test cases and files with deliberate mistakes.
fn repository_manifests() -> Vec<(PathBuf, String)> {
    let mut texts = Vec::new();
    let mut unvisited_paths: Vec<PathBuf> = [
        "manifests",
        "src/manifest/cases",
        "src/manifest/examples.txt",
        "src/plan/cases",
        "e2e/tests/local/validate/mistakes",
    ]
    .map(hafen_model::testing::repository_path)
    .into();
    while let Some(path) = unvisited_paths.pop() {
        if path.is_dir() {
            unvisited_paths.extend(std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if let Ok(text) = std::fs::read_to_string(&path) {
            // One file of test cases contains several manifests.
            for part in text.split("==> ").flat_map(|part| part.split("\n== ")) {
                let part = if text.contains("==> ") || text.contains("\n== ") {
                    part.split_once('\n').map_or("", |(_, rest)| rest)
                } else {
                    part
                };
                texts.push((path.clone(), part.to_owned()));
            }
        }
    }
    texts
}

fn codes_and_waiver_reasons(text: &str) -> (Vec<String>, Vec<String>) {
    let loaded = load(&[file(text)], &AgentCatalogue::default());
    let mut codes: Vec<String> = loaded.diagnostics.into_iter().map(|diagnostic| diagnostic.code).collect();
    codes.sort();
    let mut waived_reasons: Vec<String> = loaded.waived.into_iter().map(|waived| waived.reason).collect();
    waived_reasons.sort();
    (codes, waived_reasons)
}

#[test]
fn formatting_keeps_the_findings_of_every_manifest_in_the_repository() {
    let texts = repository_manifests();
    assert!(texts.len() > 200, "{}", texts.len());
    let mut formatted_count = 0;
    for (path, text) in texts {
        match format_file(&file(&text)) {
            Ok(formatted_text) => {
                formatted_count += 1;
                // Compare only the codes of findings and the reasons of waivers. Formatting moves lines and columns,
                // and some messages name those.
                assert_eq!(
                    codes_and_waiver_reasons(&text),
                    codes_and_waiver_reasons(&formatted_text),
                    "{}:\n{text}\nformatted:\n{formatted_text}",
                    path.display()
                );
            }
            Err(FormatFileError::InvalidFile(_)) => {}
            Err(FormatFileError::WouldChangeContent) => panic!("{}:\n{text}", path.display()),
        }
    }
    assert!(formatted_count > 150, "{formatted_count}");
}

#[test]
fn the_examples_are_in_canonical_form() {
    for (path, text) in repository_manifests()
        .into_iter()
        .filter(|(path, _)| path.extension().is_some_and(|extension| extension == "yaml"))
    {
        assert_eq!(format_file(&file(&text)).as_ref(), Ok(&text), "{}", path.display());
    }
}

/// Writes YAML documents in many styles. Each choice of style or content consumes one of the random `bytes`.
struct RandomYamlWriter<'a> {
    bytes: std::slice::Iter<'a, u8>,
    text: String,
}

impl RandomYamlWriter<'_> {
    fn pick(&mut self, choices: u8) -> u8 {
        self.bytes.next().map_or(0, |byte| byte % choices)
    }

    fn write_filler(&mut self, indent: usize) {
        match self.pick(6) {
            0 => self.text += "\n\n",
            1 => self.text += &format!("{}# a comment: of - some {{ sort\n", " ".repeat(indent)),
            2 => self.text += "  \n",
            3 => {
                let column = usize::from(self.pick(9));
                self.text += &format!("{}#x\n\n", " ".repeat(column));
            }
            _ => {}
        }
    }

    fn write_line_end(&mut self) {
        let line_end = ["\n", "   \n", "  # behind\n", " #x\n"][usize::from(self.pick(4))];
        self.text += line_end;
    }

    /// Writes the value that follows a key or a dash at `parent_column`, and ends the line.
    fn write_value(&mut self, parent_column: usize, depth: usize, in_list: bool) {
        let inner_indent = parent_column + 1 + usize::from(self.pick(4));
        let indentation = " ".repeat(inner_indent);
        match self.pick(if depth > 3 { 8 } else { 12 }) {
            0 => self.write_line_end(),
            1 => self.write_line("  \"quoted # no comment\""),
            2 => self.write_line("   plain words"),
            3 => self.write_line(" [a,  {b: c}]"),
            4 => {
                self.text +=
                    &format!(" |\n{indentation}text\n{indentation}   deeper # no comment\n\n{indentation}end  \n")
            }
            5 => self.text += &format!(" >-\n\n{indentation}- folded\n{indentation}k: v\n"),
            6 => self.text += &format!(" \"one\n\n{indentation}two\"\n"),
            7 => self.text += &format!(" [a, # of a\n{indentation}b,\n\n{indentation}c]\n"),
            8 | 9 => {
                self.write_line_end();
                self.write_filler(inner_indent);
                self.write_map(inner_indent, depth + 1);
            }
            10 if in_list => {
                // The map begins on the same line as the dash.
                let gap_width = 1 + usize::from(self.pick(3));
                self.text += &" ".repeat(gap_width);
                self.write_map_entries(parent_column + 1 + gap_width, depth + 1);
            }
            _ => {
                self.write_line_end();
                let column = if in_list { inner_indent } else { parent_column + usize::from(self.pick(4)) };
                self.write_list(column, depth + 1);
            }
        }
    }

    fn write_line(&mut self, text: &str) {
        self.text += text;
        self.write_line_end();
    }

    fn write_map(&mut self, indent: usize, depth: usize) {
        self.text += &" ".repeat(indent);
        self.write_map_entries(indent, depth);
    }

    fn write_map_entries(&mut self, indent: usize, depth: usize) {
        for index in 0..=self.pick(3) {
            if index > 0 {
                self.write_filler(indent);
                self.text += &" ".repeat(indent);
            }
            self.text += &format!("k{index}:");
            self.write_value(indent, depth, false);
        }
    }

    fn write_list(&mut self, indent: usize, depth: usize) {
        for _ in 0..=self.pick(3) {
            self.text += &format!("{}-", " ".repeat(indent));
            self.write_value(indent, depth, true);
            self.write_filler(indent);
        }
    }
}

fn random_yaml(bytes: &[u8]) -> String {
    let mut writer = RandomYamlWriter { bytes: bytes.iter(), text: String::new() };
    for index in 0..=writer.pick(3) {
        if index > 0 {
            writer.text += "---\n";
        }
        writer.write_filler(0);
        writer.write_map(0, 0);
    }
    writer.text
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]
    /// `format_file` refuses its own result if the documents or lines changed, or if a second run would change it
    /// again. That must not happen to any generated file.
    #[test]
    fn whatever_style_a_file_has_it_can_be_formatted(bytes in proptest::collection::vec(any::<u8>(), 0..120)) {
        let text = random_yaml(&bytes);
        let documents = parse_documents(&file(&text));
        prop_assert!(documents.is_ok(), "{documents:?}\n{text}");
        match format_file(&file(&text)) {
            Ok(formatted_text) => prop_assert_eq!(format_file(&file(&formatted_text)), Ok(formatted_text)),
            Err(error) => prop_assert!(false, "{error:?}\n{text}\nformatted:\n{}", format_text(&text, &documents.unwrap())),
        }
    }

    #[test]
    fn mixed_lines_do_not_panic(lines in proptest::collection::vec("[ ]{0,4}(- ){0,2}([a-c]:)?[ ]{0,2}([\\[{|>&*!\"'#a-z-][ \\]}a-z,:#]{0,6})?", 0..14)) {
        let _ = format_file(&file(&lines.join("\n")));
    }
}
