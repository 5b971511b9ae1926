//! Puts wrong values into every field of the schemas, and applies the value that the help of the finding proposes.

use super::file;
use crate::findings::FindingReport;
use crate::schema::json_schema::ManifestSchemas;
use crate::schema::structure;
use crate::{Purpose, yaml};
use hafen_model::{Diagnostic, Kind, Severity};
use serde_json::Value as Json;
use std::collections::BTreeMap;

const SSH_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5 ann@pc";
const WRONG_VALUES: [&str; 15] = [
    "2048",
    "1.5",
    "-1",
    "0755",
    "off",
    "true",
    "\"7\"",
    "2 GB",
    "10.0.0.1/24",
    "10.0.0.1:80",
    "web",
    "n1, n2",
    "kill -0 1",
    "[a, b]",
    SSH_KEY,
];

/// Collects the schema of each field, item and value of a map. Fields with the same schema count once.
fn collect_fields<'a>(
    schemas: &'a ManifestSchemas,
    schema: &'a Json,
    path: &str,
    fields: &mut BTreeMap<String, (String, &'a Json)>,
) {
    let schema = schemas.resolve_ref(schema);
    if !schema.is_object() || fields.contains_key(&schema.to_string()) {
        return;
    }
    fields.insert(schema.to_string(), (path.to_owned(), schema));
    let branches = schema["anyOf"].as_array().into_iter().flatten().map(|branch| schemas.resolve_ref(branch));
    for branch in branches.chain([schema]) {
        for (name, field) in branch["properties"].as_object().into_iter().flatten() {
            collect_fields(schemas, field, &format!("{path}.{name}"), fields);
        }
        collect_fields(schemas, &branch["items"], path, fields);
        collect_fields(schemas, &branch["additionalProperties"], path, fields);
    }
}

fn first_error(schemas: &ManifestSchemas, schema: &Json, value: &str) -> Option<Diagnostic> {
    let source = file("a.yaml", format!("field: {value}\n"));
    let documents = yaml::parser::parse_ignoring_errors(&source);
    assert!(!documents[0].has_errors, "`{value}` is not YAML");
    let files = [&source];
    let mut report = FindingReport::new(Purpose::Run, &files);
    structure::check(schemas, schema, 0, documents[0].root.get("field").unwrap(), &mut report);
    report.finish().0.into_iter().find(|finding| finding.severity == Severity::Error)
}

/// The values in a help such as "write `1s` or `1ms`". None has a placeholder.
fn proposed_values(help: &str) -> Vec<&str> {
    let prefixes = ["write `", "write only `", "write the unit: `", "did you mean `", "one of `"];
    let proposal = prefixes.iter().find_map(|prefix| help.strip_prefix(prefix));
    let proposal = proposal.or_else(|| Some(help.split_once("such as `")?.1.split_once('`')?.0));
    if ["NAME", "KEY", "…"].iter().any(|placeholder| help.contains(placeholder)) {
        return Vec::new();
    }
    proposal.into_iter().flat_map(|text| text.split('`').step_by(2)).filter(|value| !value.is_empty()).collect()
}

#[test]
fn each_proposed_value_is_valid_for_its_field() {
    let schemas = ManifestSchemas::generate();
    let mut fields = BTreeMap::new();
    for kind in Kind::ALL {
        collect_fields(&schemas, &schemas.for_kind(kind)["properties"]["spec"], kind.as_str(), &mut fields);
    }
    let mut applied_count = 0;
    let mut failures = Vec::new();
    for (path, schema) in fields.values() {
        for wrong_value in WRONG_VALUES {
            let Some(error) = first_error(&schemas, schema, wrong_value) else { continue };
            // The help for an item is tried with the schema of the items.
            if error.column as usize > "field: ".len() + 1 {
                continue;
            }
            for value in proposed_values(error.help.as_deref().unwrap_or_default()) {
                applied_count += 1;
                if let Some(error) = first_error(&schemas, schema, value) {
                    failures.push(format!("{path}: {wrong_value} -> {value}: {}", error.message));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(applied_count > 500, "{applied_count}");
}

#[test]
fn a_proposal_keeps_the_meaning_of_the_value() {
    let schemas = ManifestSchemas::generate();
    let help = |definition: &str, field: &str, value: &str| {
        first_error(&schemas, &schemas.definition(definition)["properties"][field], value).unwrap().help.unwrap()
    };
    assert_eq!(help("RawLogin", "sshKeys", SSH_KEY), format!("write `[\"{SSH_KEY}\"]`"));
    assert_eq!(help("RawHealth", "command", "kill -0 1"), "write `[kill, \"-0\", \"1\"]`");
    assert_eq!(help("RawNode", "fencing", "pdu"), "write `[[pdu]]`");
    assert_eq!(help("RawBalancer", "backends", "[\"192.0.2.71:80\"]"), "write `{ address: 192.0.2.71, port: 80 }`");
    assert_eq!(help("RawBalancer", "backends", "apis"), "write `{ resource: apis, port: … }`");
}
