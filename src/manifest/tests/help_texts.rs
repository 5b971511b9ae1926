//! Puts wrong values into every field of the examples, and applies the value that the help of the finding proposes.

use super::{file, repository_path};
use crate::findings::FindingReport;
use crate::yaml::tree::{SourceSpan, YamlNode, YamlValue};
use crate::{Purpose, document, parse_files, yaml};
use hafen_model::{Diagnostic, Severity};
use std::collections::BTreeMap;

const WRONG_VALUES: [&str; 9] = ["2048", "1.5", "-1", "0755", "off", "true", "\"7\"", "2 GB", "10.0.0.1/24"];

/// One document for each field, with the span of the field's value in it.
type DocumentsByField = BTreeMap<String, (String, SourceSpan)>;

fn collect_fields(node: &YamlNode, path: &str, text: &str, fields: &mut DocumentsByField) {
    match &node.value {
        YamlValue::Scalar(_) if node.span.line == node.span.end_line => {
            fields.entry(path.to_owned()).or_insert_with(|| (text.to_owned(), node.span));
        }
        YamlValue::Scalar(_) => {}
        YamlValue::List(items) => items.iter().for_each(|item| collect_fields(item, path, text, fields)),
        YamlValue::Map(entries) => {
            for entry in entries {
                collect_fields(&entry.value, &format!("{path}.{}", entry.key.text), text, fields);
            }
        }
    }
}

fn schema_errors(text: &str) -> Vec<Diagnostic> {
    let files = [&file("a.yaml", text)];
    let mut report = FindingReport::new(Purpose::Run, &files);
    document::read_documents(parse_files(&files, &mut report), &mut report);
    report.finish().0.into_iter().filter(|finding| finding.severity == Severity::Error).collect()
}

fn with_value(text: &str, span: SourceSpan, value: &str) -> String {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines[span.line as usize - 1].replace_range(span.column as usize - 1..span.end_column as usize - 1, value);
    lines.join("\n")
}

/// The values in a help such as "write `1s` or `1ms`". Upper-case words stand for something else.
fn proposed_values(help: &str) -> Vec<&str> {
    let prefixes = ["write `", "write only `", "write the unit: `", "did you mean `", "one of `"];
    let proposal = prefixes.iter().find_map(|prefix| help.strip_prefix(prefix));
    let proposal = proposal.or_else(|| Some(help.split_once("such as `")?.1.split_once('`')?.0));
    proposal.into_iter().flat_map(|text| text.split('`').step_by(2)).filter(|value| !value.contains("NAME")).collect()
}

#[test]
fn each_proposed_value_is_valid_for_its_field() {
    let examples = std::fs::read_to_string(repository_path("src/manifest/examples.txt")).unwrap();
    let mut fields = DocumentsByField::new();
    for example in examples.split("\n== ").filter_map(|section| Some(section.split_once(" right\n")?.1)) {
        for text in example.split("---\n").filter(|text| text.is_ascii() && schema_errors(text).is_empty()) {
            for document in yaml::parser::parse_ignoring_errors(&file("a.yaml", text)) {
                if let (Some(kind), Some(spec)) = (document.root.str_at(&["kind"]), document.root.get("spec")) {
                    collect_fields(spec, kind, text, &mut fields);
                }
            }
        }
    }
    let mut applied_count = 0;
    let mut failures = Vec::new();
    for (field, (text, span)) in &fields {
        for wrong_value in WRONG_VALUES {
            let help = schema_errors(&with_value(text, *span, wrong_value)).pop().and_then(|error| error.help);
            for value in proposed_values(help.as_deref().unwrap_or_default()) {
                applied_count += 1;
                if let Some(error) = schema_errors(&with_value(text, *span, value)).first() {
                    failures.push(format!("{field}: {wrong_value} -> {value}: {}", error.message));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(applied_count > 500, "{applied_count}");
}
