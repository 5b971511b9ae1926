//! Formats findings for people and for other tools.
//!
//! All findings are rendered into one string in the chosen format. The text format shows the source line and underlines
//! the problem. Code hosts and editors read the other formats.
//!
//! Invariants: no format loses a finding; the same findings give the same bytes.
//!
//! This module does not decide whether the findings make a command fail; `validate` does.

use super::term;
use super::xml::escape_xml;
use annotate_snippets::{AnnotationKind, Group, Level, Renderer, Snippet, normalize_untrusted_str};
use hafen_manifest::codes;
use hafen_manifest::{API_VERSION, SourceFile, Waived};
use hafen_model::{Diagnostic, Digest, Severity};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

/// The formats of `-o`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum DiagnosticsFormat {
    /// Human-readable text, with the source line and a hint
    #[default]
    Text,
    /// The findings as JSON, in hafen's own schema
    Json,
    /// SARIF 2.1.0, including suppressed findings
    Sarif,
    /// SARIF for GitHub code scanning; omits suppressed findings, because GitHub would show them as open alerts
    SarifGithub,
    /// Annotations for GitHub Actions
    Github,
    /// A code quality report for GitLab
    Gitlab,
    /// A JUnit report with one test case per file
    Junit,
}

/// Formats findings. `use_colour` only affects the text format. Without findings the text is empty, and the other
/// formats give an empty report. Only `Json` and `Sarif` include waived findings (SARIF: as suppressed results),
/// because the other formats have no place for them.
pub fn render(
    format: DiagnosticsFormat,
    diagnostics: &[Diagnostic],
    waived: &[Waived],
    files: &[SourceFile],
    use_colour: bool,
) -> String {
    match format {
        DiagnosticsFormat::Text => format_text(diagnostics, files, use_colour),
        DiagnosticsFormat::Json => pretty_json(&json!({
            "apiVersion": API_VERSION,
            "kind": "Diagnostics",
            "diagnostics": diagnostics,
            "waived": waived,
        })),
        DiagnosticsFormat::Sarif => pretty_json(&sarif_report(diagnostics, waived, files)),
        DiagnosticsFormat::SarifGithub => pretty_json(&sarif_report(diagnostics, &[], files)),
        DiagnosticsFormat::Github => diagnostics.iter().map(github_annotation).collect(),
        DiagnosticsFormat::Gitlab => pretty_json(&gitlab_report(diagnostics)),
        DiagnosticsFormat::Junit => junit_report(diagnostics, files),
    }
}

/// Prints a finding on stderr without its source line, for commands whose main output is something else.
pub fn print_without_source_line(diagnostic: &Diagnostic) {
    let severity = match diagnostic.severity {
        Severity::Error => term::style_error("error"),
        Severity::Warning => term::style_warning("warning"),
        Severity::Note => term::style_progress("note"),
    };
    let help = diagnostic.help.as_ref().map(|help| format!("\n  help: {help}")).unwrap_or_default();
    let location = if diagnostic.line == 0 {
        diagnostic.file.clone()
    } else {
        format!("{}:{}:{}", diagnostic.file, diagnostic.line, diagnostic.column)
    };
    let location = if location.is_empty() { location } else { format!("\n  at {location}") };
    term::print_stderr(&format!("{severity}[{}]: {}{location}{help}", diagnostic.code, diagnostic.message));
}

/// Prints the errors among these findings with [`print_without_source_line`].
pub fn print_errors(diagnostics: &[Diagnostic]) {
    for diagnostic in diagnostics {
        if is_error(diagnostic) {
            print_without_source_line(diagnostic);
        }
    }
}

pub fn is_error(diagnostic: &Diagnostic) -> bool {
    diagnostic.severity == Severity::Error
}

pub fn count_with_severity(diagnostics: &[Diagnostic], severity: Severity) -> usize {
    diagnostics.iter().filter(|diagnostic| diagnostic.severity == severity).count()
}

fn pretty_json(value: &Value) -> String {
    // Formatting a `Value` with `{:#}` pretty-prints it and cannot fail.
    format!("{value:#}\n")
}

/// The message of a finding, followed by its help text if it has one.
fn message_with_help(diagnostic: &Diagnostic) -> String {
    match &diagnostic.help {
        Some(help) => format!("{}\nhelp: {help}", diagnostic.message),
        None => diagnostic.message.clone(),
    }
}

fn format_text(diagnostics: &[Diagnostic], files: &[SourceFile], use_colour: bool) -> String {
    let affected_paths: BTreeSet<&str> = diagnostics.iter().map(|diagnostic| diagnostic.file.as_str()).collect();
    let sources: BTreeMap<&str, Cow<str>> = files
        .iter()
        .filter(|file| affected_paths.contains(file.path.as_str()))
        .map(|file| (file.path.as_str(), file.text().map_or_else(|| String::from_utf8_lossy(&file.bytes), Cow::Owned)))
        .collect();
    let lines_by_file: BTreeMap<&str, Vec<&str>> =
        sources.iter().map(|(path, source)| (*path, source.lines().collect())).collect();
    let renderer = if use_colour { Renderer::styled() } else { Renderer::plain() };
    let mut text = String::new();
    for diagnostic in diagnostics {
        let line = diagnostic
            .line
            .checked_sub(1)
            .and_then(|line| lines_by_file.get(diagnostic.file.as_str())?.get(line as usize));
        text += &renderer.render(&[annotated_source_snippet(diagnostic, line.copied())]);
        text += "\n\n";
    }
    text
}

fn annotated_source_snippet<'a>(diagnostic: &'a Diagnostic, line: Option<&'a str>) -> Group<'a> {
    let level = match diagnostic.severity {
        Severity::Error => Level::ERROR,
        Severity::Warning => Level::WARNING,
        Severity::Note => Level::NOTE,
    };
    let title = level.primary_title(diagnostic.message.as_str()).id(diagnostic.code.as_str());
    let mut group = Group::with_title(title);
    if let Some(line) = line {
        let ends_on_this_line = diagnostic.end_line == diagnostic.line;
        let end = if ends_on_this_line { byte_offset(line, diagnostic.end_column) } else { line.len() };
        let start = byte_offset(line, diagnostic.column).min(end);
        let snippet = Snippet::source(line)
            .line_start(diagnostic.line as usize)
            .path(diagnostic.file.as_str())
            .annotation(AnnotationKind::Primary.span(start..end));
        group = group.element(snippet);
    } else if !diagnostic.file.is_empty() {
        group = group.element(annotate_snippets::Origin::path(diagnostic.file.as_str()));
    }
    match &diagnostic.help {
        Some(help) => group.element(Level::HELP.message(normalize_untrusted_str(help))),
        None => group,
    }
}

/// The byte offset of a column in a line. Columns count characters, from 1.
fn byte_offset(line: &str, column: u32) -> usize {
    let preceding_chars = (column as usize).saturating_sub(1);
    line.char_indices().nth(preceding_chars).map_or(line.len(), |(offset, _)| offset)
}

fn sarif_report(diagnostics: &[Diagnostic], waived: &[Waived], files: &[SourceFile]) -> Value {
    let mut codes = BTreeSet::new();
    let mut results = Vec::new();
    for diagnostic in diagnostics {
        codes.insert(diagnostic.code.as_str());
        results.push(sarif_result(diagnostic, files));
    }
    for waived in waived {
        codes.insert(waived.diagnostic.code.as_str());
        let mut result = sarif_result(&waived.diagnostic, files);
        result["suppressions"] = json!([{ "kind": "inSource", "justification": waived.reason }]);
        results.push(result);
    }
    let rules: Vec<Value> = codes.into_iter().map(sarif_rule).collect();
    json!({
        "$schema": "https://json.schemastore.org/sarif-2.1.0.json",
        "version": "2.1.0",
        "runs": [{
            "tool": { "driver": { "name": "hafen", "version": env!("CARGO_PKG_VERSION"), "rules": rules } },
            "columnKind": "unicodeCodePoints",
            "results": results,
        }],
    })
}

fn sarif_rule(code: &str) -> Value {
    let known_code = codes::parse_code(code);
    json!({
        "id": code,
        "shortDescription": { "text": known_code.map_or("", codes::Code::title) },
        "fullDescription": { "text": known_code.map_or("", codes::Code::explanation) },
    })
}

fn sarif_result(diagnostic: &Diagnostic, files: &[SourceFile]) -> Value {
    // GitHub refuses the whole report if a result has no location. So a finding without a file is attached to the
    // alphabetically first file.
    let path = if diagnostic.file.is_empty() {
        files.iter().map(|file| file.path.as_str()).min().unwrap_or(".")
    } else {
        &diagnostic.file
    };
    let region = if diagnostic.line > 0 {
        json!({
            "startLine": diagnostic.line, "startColumn": diagnostic.column,
            "endLine": diagnostic.end_line, "endColumn": diagnostic.end_column,
        })
    } else {
        json!({ "startLine": 1 })
    };
    json!({
        "ruleId": diagnostic.code,
        "level": diagnostic.severity.to_string(),
        "message": { "text": message_with_help(diagnostic) },
        "locations": [{ "physicalLocation": { "artifactLocation": { "uri": path_to_uri(path) }, "region": region } }],
    })
}

/// A path as a relative URI reference (RFC 3986). Escapes everything but unreserved characters and `/`.
fn path_to_uri(path: &str) -> String {
    let mut uri = String::new();
    for byte in path.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' | b'/' => uri.push(byte as char),
            _ => uri += &format!("%{byte:02X}"),
        }
    }
    uri
}

fn github_annotation(diagnostic: &Diagnostic) -> String {
    let command = match diagnostic.severity {
        Severity::Error => "error",
        Severity::Warning => "warning",
        Severity::Note => "notice",
    };

    let mut properties = format!("title={}", diagnostic.code);
    if !diagnostic.file.is_empty() {
        properties += &format!(",file={}", escape_github_property(&diagnostic.file));
    }
    if diagnostic.line > 0 {
        properties += &format!(",line={},endLine={}", diagnostic.line, diagnostic.end_line);
        // GitHub accepts columns only if the finding begins and ends on the same line.
        if diagnostic.line == diagnostic.end_line {
            properties += &format!(",col={},endColumn={}", diagnostic.column, diagnostic.end_column);
        }
    }
    format!("::{command} {properties}::{}\n", escape_github_data(&message_with_help(diagnostic)))
}

fn escape_github_data(text: &str) -> String {
    text.replace('%', "%25").replace('\r', "%0D").replace('\n', "%0A")
}

fn escape_github_property(text: &str) -> String {
    escape_github_data(text).replace(':', "%3A").replace(',', "%2C")
}

fn gitlab_report(diagnostics: &[Diagnostic]) -> Value {
    let mut occurrences: BTreeMap<String, u32> = BTreeMap::new();
    let mut issues = Vec::new();
    for diagnostic in diagnostics {
        // The fingerprint leaves out the line number, so that a finding stays the same when lines are added above it.
        let finding_key = format!("{}\0{}\0{}", diagnostic.code, diagnostic.file, diagnostic.message);
        let count = occurrences.entry(finding_key.clone()).or_insert(0);
        *count += 1;
        let severity = match diagnostic.severity {
            Severity::Error => "critical",
            Severity::Warning => "minor",
            Severity::Note => "info",
        };
        // GitLab ignores entries without a path, so a finding without a file gets the placeholder `manifests`.
        let path = if diagnostic.file.is_empty() { "manifests" } else { &diagnostic.file };
        issues.push(json!({
            "description": message_with_help(diagnostic),
            "check_name": diagnostic.code,
            "fingerprint": Digest::of(format!("{finding_key}\0{count}").as_bytes()).to_string(),
            "severity": severity,
            "location": { "path": path, "lines": { "begin": diagnostic.line.max(1) } },
        }));
    }
    Value::Array(issues)
}

fn junit_report(diagnostics: &[Diagnostic], files: &[SourceFile]) -> String {
    let mut findings_by_file: BTreeMap<&str, Vec<&Diagnostic>> =
        files.iter().map(|file| (file.path.as_str(), Vec::new())).collect();
    for diagnostic in diagnostics {
        findings_by_file.entry(&diagnostic.file).or_default().push(diagnostic);
    }
    let mut failure_count = 0;
    let mut test_cases_xml = String::new();
    for (file, findings) in &findings_by_file {
        let name = if file.is_empty() { "(all manifests)" } else { file };
        let (errors, non_errors): (Vec<&Diagnostic>, Vec<&Diagnostic>) =
            findings.iter().copied().partition(|diagnostic| is_error(diagnostic));
        let _ = writeln!(test_cases_xml, "    <testcase classname=\"hafen.validate\" name=\"{}\">", escape_xml(name));
        if let Some(first) = errors.first() {
            failure_count += 1;
            let message =
                escape_xml(&format!("{}; first: {}", term::pluralize(errors.len(), "error", "errors"), first.message));
            let _ = writeln!(
                test_cases_xml,
                "      <failure message=\"{message}\">{}</failure>",
                findings_as_junit_text(&errors)
            );
        }
        if !non_errors.is_empty() {
            let _ = writeln!(test_cases_xml, "      <system-out>{}</system-out>", findings_as_junit_text(&non_errors));
        }
        test_cases_xml += "    </testcase>\n";
    }
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n  <testsuite name=\"hafen validate\" tests=\"{}\" failures=\"{failure_count}\">\n{test_cases_xml}  </testsuite>\n</testsuites>\n",
        findings_by_file.len()
    )
}

/// Lists findings as the escaped content of an XML element.
fn findings_as_junit_text(diagnostics: &[&Diagnostic]) -> String {
    let mut text = String::new();
    for diagnostic in diagnostics {
        let Diagnostic { line, column, severity, code, .. } = diagnostic;
        let _ = writeln!(text, "{line}:{column}: {severity}[{code}]: {}", message_with_help(diagnostic));
    }
    escape_xml(&text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use hafen_manifest as manifest;
    use hafen_model::AgentCatalogue;

    /// Three findings with their file: an error about the manifests as a whole, an error about a misspelt field that
    /// follows a non-ASCII character in its line, and a warning with characters that need escaping.
    fn example_findings() -> (Vec<Diagnostic>, Vec<SourceFile>) {
        let text = "apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: a }
spec: { params: { ä: \"<&>\" }, agnet: x, agent: systemd:a }
";
        let files = vec![SourceFile { path: "a b.yaml".into(), bytes: text.into() }];
        let mut diagnostics = manifest::load(&files, &AgentCatalogue::default()).diagnostics;
        diagnostics.push(Diagnostic {
            severity: Severity::Warning,
            message: "100% \"<x>\"".into(),
            ..diagnostics[0].clone()
        });
        (diagnostics, files)
    }

    #[test]
    fn text_points_at_the_source_position() {
        let (diagnostics, files) = example_findings();
        let text = render(DiagnosticsFormat::Text, &diagnostics[..2], &[], &files, false);
        expect![[r#"
            error[HA0403]: there is no Cluster document
             |
             = help: add a document of kind Cluster; its spec may be `{}`

            error[HA0204]: unknown field `agnet` in `spec`
             --> a b.yaml:4:31
              |
            4 | spec: { params: { ä: "<&>" }, agnet: x, agent: systemd:a }
              |                               ^^^^^
              |
              = help: did you mean `agent`?

        "#]]
        .assert_eq(&text);
        assert!(render(DiagnosticsFormat::Text, &diagnostics, &[], &files, true).contains("\u{1b}["));
        assert_eq!(render(DiagnosticsFormat::Text, &[], &[], &files, false), "");
    }

    #[test]
    fn text_tolerates_findings_outside_of_their_file() {
        let (mut diagnostics, mut files) = example_findings();
        diagnostics[1].column = 4_000;
        diagnostics[2].line = 99;
        files[0].bytes[5] = 0xff;
        let text = render(DiagnosticsFormat::Text, &diagnostics, &[], &files, false);
        assert_eq!(text.matches("HA0").count(), 3);
        assert!(render(DiagnosticsFormat::Text, &diagnostics, &[], &[], false).contains("a b.yaml"));
    }

    #[test]
    fn json_output_deserializes_to_the_diagnostics() {
        let (diagnostics, files) = example_findings();
        let value: Value =
            serde_json::from_str(&render(DiagnosticsFormat::Json, &diagnostics, &[], &files, false)).unwrap();
        assert_eq!((&value["apiVersion"], &value["kind"]), (&json!(API_VERSION), &json!("Diagnostics")));
        assert_eq!(serde_json::from_value::<Vec<Diagnostic>>(value["diagnostics"].clone()).unwrap(), diagnostics);
    }

    #[test]
    fn sarif_and_gitlab_name_rule_and_location() {
        let (diagnostics, files) = example_findings();
        let value: Value =
            serde_json::from_str(&render(DiagnosticsFormat::Sarif, &diagnostics, &[], &files, false)).unwrap();
        let results = value["runs"][0]["results"].as_array().unwrap();
        assert_eq!((results.len(), results[0]["locations"].as_array().map(Vec::len)), (3, Some(1)));
        let location = &results[1]["locations"][0]["physicalLocation"];
        assert_eq!(location["artifactLocation"]["uri"], "a%20b.yaml");
        assert_eq!(location["region"], json!({"startLine": 4, "startColumn": 31, "endLine": 4, "endColumn": 36}));
        assert_eq!(value["runs"][0]["tool"]["driver"]["rules"][0]["id"], "HA0204");

        let duplicated_findings = [diagnostics.clone(), diagnostics].concat();
        let value: Value =
            serde_json::from_str(&render(DiagnosticsFormat::Gitlab, &duplicated_findings, &[], &files, false)).unwrap();
        let issues = value.as_array().unwrap();
        let fingerprints: BTreeSet<String> = issues.iter().map(|issue| issue["fingerprint"].to_string()).collect();
        assert_eq!((issues.len(), fingerprints.len()), (6, 6));
        assert_eq!(issues[1]["location"], json!({"path": "a b.yaml", "lines": {"begin": 4}}));
    }

    /// The SARIF schema of OASIS, without its descriptions.
    const SARIF_SCHEMA: &str = include_str!("../sarif/sarif-2.1.0.json");

    #[test]
    fn sarif_keeps_to_its_schema_with_waived_findings_and_without_any() {
        let validator = jsonschema::validator_for(&serde_json::from_str(SARIF_SCHEMA).unwrap()).unwrap();
        let (diagnostics, files) = example_findings();
        let waived = [Waived { diagnostic: diagnostics[1].clone(), reason: "known".into() }];
        for (reported_findings, waived) in [(&diagnostics[..], &waived[..]), (&diagnostics[..1], &[]), (&[], &[])] {
            let value: Value =
                serde_json::from_str(&render(DiagnosticsFormat::Sarif, reported_findings, waived, &files, false))
                    .unwrap();
            let schema_errors: Vec<String> = validator.iter_errors(&value).map(|error| error.to_string()).collect();
            assert!(schema_errors.is_empty(), "{schema_errors:?}");
            let results = value["runs"][0]["results"].as_array().unwrap();
            assert_eq!(results.len(), reported_findings.len() + waived.len());
            let suppressed_count =
                results.iter().filter(|result| result["suppressions"][0]["justification"] == "known").count();
            assert_eq!(suppressed_count, waived.len());
        }
        let mut invalid_report: Value =
            serde_json::from_str(&render(DiagnosticsFormat::Sarif, &diagnostics, &[], &files, false)).unwrap();
        invalid_report["runs"][0]["results"][0]["level"] = "fatal".into();
        assert!(!validator.is_valid(&invalid_report), "the schema would let anything pass");
    }

    /// GitLab's documentation requires all these fields, and one of its five severities.
    #[test]
    fn gitlab_reports_have_every_field_that_gitlab_reads() {
        let schema = json!({ "type": "array", "items": {
            "type": "object",
            "required": ["description", "check_name", "fingerprint", "severity", "location"],
            "properties": {
                "severity": { "enum": ["info", "minor", "major", "critical", "blocker"] },
                "fingerprint": { "type": "string", "minLength": 32 },
                "location": { "type": "object", "required": ["path", "lines"], "properties": {
                    "path": { "type": "string", "pattern": "^[^./]" },
                    "lines": { "required": ["begin"], "properties": { "begin": { "type": "integer", "minimum": 1 } } },
                } },
            },
        } });
        let (diagnostics, files) = example_findings();
        let value: Value =
            serde_json::from_str(&render(DiagnosticsFormat::Gitlab, &diagnostics, &[], &files, false)).unwrap();
        let schema_errors: Vec<String> =
            jsonschema::validator_for(&schema).unwrap().iter_errors(&value).map(|error| error.to_string()).collect();
        assert!(schema_errors.is_empty(), "{schema_errors:?}");
    }

    #[test]
    fn github_annotations_are_one_escaped_line_each() {
        let (diagnostics, files) = example_findings();
        let text = render(DiagnosticsFormat::Github, &diagnostics, &[], &files, false);
        let lines: Vec<&str> = text.lines().collect();
        expect!["::error title=HA0204,file=a b.yaml,line=4,endLine=4,col=31,endColumn=36::unknown field `agnet` in `spec`%0Ahelp: did you mean `agent`?"].assert_eq(lines[1]);
        assert!(lines[2].starts_with("::warning") && lines[2].contains("100%25"));
        assert_eq!(lines.len(), 3);
    }

    #[test]
    fn junit_is_xml_with_a_case_per_file() {
        let (diagnostics, mut files) = example_findings();
        files.push(SourceFile { path: "good.yaml".into(), bytes: Vec::new() });
        let text = render(DiagnosticsFormat::Junit, &diagnostics, &[], &files, false);
        let document = roxmltree::Document::parse(&text).unwrap();
        let test_cases: Vec<_> = document.descendants().filter(|node| node.has_tag_name("testcase")).collect();
        let has_failure = |case: &roxmltree::Node| case.children().any(|child| child.has_tag_name("failure"));
        let names: Vec<_> =
            test_cases.iter().map(|case| (case.attribute("name").unwrap(), has_failure(case))).collect();
        let [(whole_tree_name, true), ("a b.yaml", true), ("good.yaml", false)] = names[..] else {
            panic!("{names:?}")
        };
        expect!["(all manifests)"].assert_eq(whole_tree_name);
        assert!(document.descendants().any(|node| node.text().is_some_and(|text| text.contains("100% \"<x>\""))));
    }

    #[test]
    fn sarif_for_github_locates_every_finding_and_omits_waived_ones() {
        let files = [SourceFile { path: "empty.yaml".into(), bytes: Vec::new() }];
        let mut diagnostics = hafen_manifest::load(&files, &Default::default()).diagnostics;
        diagnostics.retain(|diagnostic| diagnostic.file.is_empty());
        let waived = [Waived { diagnostic: diagnostics[0].clone(), reason: "known".into() }];
        let value: Value =
            serde_json::from_str(&render(DiagnosticsFormat::SarifGithub, &diagnostics, &waived, &files, false))
                .unwrap();
        let results = value["runs"][0]["results"].as_array().unwrap();
        assert_eq!(results.len(), diagnostics.len());
        assert_eq!(results[0]["locations"][0]["physicalLocation"]["artifactLocation"]["uri"], "empty.yaml");
    }
}
