//! Tests of both dialects. The expected results of `cases` were compared with those of ansible-core 2.19.

use crate::{RenderContext, Renderer, TemplateError, analyze_file_sets, in_released_dialect};
use expect_test::{expect, expect_file};
use hafen_model::*;
use std::sync::Arc;

fn file_sets(template: &str, params: &str, dialect: TemplateDialect) -> FileSets {
    let files = [("/etc/a".into(), FileSource { template: "a.j2".into(), ..FileSource::default() })].into();
    let part = FileSetPart { params: serde_json::from_str(params).unwrap(), files, ..FileSetPart::default() };
    let set = FileSet { parts: vec![part], eligible_nodes: [("n1".into(), Vec::new())].into(), ..FileSet::default() };
    let node = |address: &str| TemplateNode { addresses: vec![address.into()], ..TemplateNode::default() };
    FileSets {
        sets: [(FileSetId::Files("a".into()), set)].into(),
        templates: [("a.j2".into(), template.into()), ("part.j2".into(), "part\n".into())].into(),
        nodes: [("n1".into(), node("192.0.2.1")), ("n2".into(), node("192.0.2.2"))].into(),
        dialect,
        ..FileSets::default()
    }
}

fn with_typed_params(template: &str) -> FileSets {
    file_sets(template, include_str!("cases/params.json"), TemplateDialect::Ansible)
}

fn render(sets: FileSets) -> Result<String, TemplateError> {
    let context =
        RenderContext { node: &"n1".into(), role: Role::Started, placements: &Arc::default(), secrets: &[[].into()] };
    let files = Renderer::new(&Arc::new(sets)).render(&FileSetId::Files("a".into()), context)?;
    Ok(files["/etc/a"].text.clone())
}

#[test]
fn templates_give_the_results_of_ansible() {
    let mut results = String::new();
    for template in include_str!("cases/templates.txt").split_inclusive('\n') {
        results += &render(with_typed_params(template)).unwrap_or_else(|error| panic!("{template}{error}"));
    }
    expect_file!["cases/results.txt"].assert_eq(&results);
}

#[test]
fn headers_white_space_and_nodes_by_name() {
    for (template, text) in [
        ("#jinja2: lstrip_blocks: True\n  {% if on %}\n  a\n  {% endif %}\n", "  a\n"),
        ("#jinja2:variable_start_string:'[%', variable_end_string:'%]'\n{{ [% port %] }}", "{{ 80 }}"),
        ("{% if on %}a{% endif %}\n", "a\n"),
        ("{% if not on %}a{% endif %}\n", ""),
        ("{% include 'part.j2' %}!", "part!"),
        ("{{ port == 80 in [true] }} {{ '2001:DB8:0::1' | ipaddr }}", "False 2001:db8::1"),
        ("\u{a0}{{\u{a0}port }} {{ '\u{a0}' }}", "\u{a0}80 \u{a0}"),
        (
            "{{ node('n2').address }} {{ node.address }} {{ params.url }}",
            "192.0.2.2 192.0.2.1 http://{{ name }}:{{ port }}",
        ),
    ] {
        assert_eq!(render(with_typed_params(template)).as_deref(), Ok(text), "{template}");
    }
}

#[test]
fn one_run_reports_every_mistake_at_its_position() {
    let template = "#jinja2: trim_blocks: True\n\
        {{ rules.stafff }} and {{ port | nope }}\n\
        {% if '80' == port %}{% elif name > 1 %}{% endif %}\n\
        {% for host in hostss %}{{ host.x }}{% endfor %}\n\
        {{ hosts.append(1) }} {{ node('n9') }} {{ name | regex_search('(?=a)') }}\n\
        {{ name | ipaddr('usable') }}{{ '192.0.2.1' | ipaddr('usable') }} {{ params.lines }}\n";
    let errors = analyze_file_sets(&mut with_typed_params(template)).pop_first().unwrap().1.unwrap_err();
    let lines = errors.iter().map(|error| format!("{}:{} {}\n", error.line, error.column, error.message));
    expect![[r#"
        2:4 `stafff` is not defined
        2:34 filter nope is unknown
        3:12 this compares text with a number; add `| int` to the text, or `| string` to the number
        3:35 this compares text with a number; add `| int` to the text, or `| string` to the number
        4:16 `hostss` is not defined
        5:9 sequence has no method named append
        5:26 there is no node `n9`
        5:50 the pattern `(?=a)` is malformed, too large, or uses look-around or a back reference
        6:47 the query `usable` of `ipaddr` is not supported
        6:70 this value contains a line break or another control character; if that is intended, add `| safe`
    "#]]
    .assert_eq(&lines.collect::<String>());
}

#[test]
fn parameters_that_refer_to_each_other_are_an_error() {
    let sets = file_sets("{{ a }}", r#"{"a": "{{ b }}", "b": "x{{ a }}"}"#, TemplateDialect::Ansible);
    expect!["in the parameter `a`: in the parameter `b`: `a` refers to itself"]
        .assert_eq(&render(sets).unwrap_err().message);
}

/// A commit that was pushed before an upgrade must give the same files after it, or its services would be restarted.
#[test]
fn a_commit_of_a_released_version_renders_as_it_did() {
    let template = "#jinja2: lstrip_blocks: True\n{{ params.b | bool }} {{ {'z': 1, 'a': {'y': 1, 'b': 2}} | tojson }} \
        {{ dict(z=1, a=2) | list | join }} {{ params | list | join }} {{ params.a | quote }} {{ params.a > 5 }} \
        {{ a is defined }} {% include 'part.j2' %}{% if true %}!{% endif %}\n";
    let pushed_now = file_sets(template, r#"{"b": "false", "a": "1"}"#, TemplateDialect::Ansible);
    let stored_json = serde_json::to_string(&in_released_dialect(&pushed_now).unwrap()).unwrap();
    assert!(!stored_json.contains("dialect"), "{stored_json}");
    expect![[r##"
        #jinja2: lstrip_blocks: True
        True {"a": {"b": 2, "y": 1}, "z": 1} az ab '1' True False part
        !"##]]
    .assert_eq(&render(serde_json::from_str(&stored_json).unwrap()).unwrap());
    assert_eq!(in_released_dialect(&with_typed_params("")), None);
    assert_eq!(in_released_dialect(&file_sets("{{ 'a' | comment }}", "{}", TemplateDialect::Ansible)), None);
}
