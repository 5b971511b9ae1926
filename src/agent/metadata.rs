//! Reads the XML that agents print about themselves into [`AgentMetadata`].
//!
//! OCF 1.0, OCF 1.1 and fence agents share one format. Missing or unusual parts are left out and are not an error, as
//! long as the XML itself is valid, because agents come from many authors.

use hafen_model::{ActionMeta, AgentMetadata, ParameterKind, ParameterMeta};
use roxmltree::{Document, Node, ParsingOptions};
use std::time::Duration;

/// Why a text is not the metadata of an agent.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    #[error(transparent)]
    Xml(#[from] roxmltree::Error),
    #[error("the root element is `{0}`, not `resource-agent`")]
    WrongRootElement(String),
}

/// Parses the output of an agent's action `meta-data`.
pub fn parse(xml: &str) -> Result<AgentMetadata, MetadataError> {
    // Some agents print other text before their XML, and most declare a document type.
    let xml = xml.find("<?xml").or_else(|| xml.find("<resource-agent")).map_or(xml, |start| &xml[start..]);
    let options = ParsingOptions { allow_dtd: true, ..ParsingOptions::default() };
    let document = Document::parse_with_options(xml, options)?;
    let root = document.root_element();
    if root.tag_name().name() != "resource-agent" {
        return Err(MetadataError::WrongRootElement(root.tag_name().name().to_owned()));
    }
    let mut metadata = AgentMetadata {
        name: attribute_or_empty(root, "name"),
        // Fence agents have the short description as an attribute, OCF agents as an element.
        shortdesc: root.attribute("shortdesc").map_or_else(|| child_text(root, "shortdesc"), str::to_owned),
        ocf_1_1: is_ocf_1_1_or_later(&child_text(root, "version")),
        ..AgentMetadata::default()
    };
    for parameter in root.descendants().filter(|node| node.has_tag_name("parameter")) {
        if let Some(name) = parameter.attribute("name") {
            metadata.parameters.insert(name.to_owned(), parse_parameter(parameter));
        }
    }
    for action in root.descendants().filter(|node| node.has_tag_name("action")) {
        if let Some(name) = action.attribute("name") {
            let action_meta = ActionMeta {
                timeout: action.attribute("timeout").and_then(parse_duration),
                interval: action.attribute("interval").and_then(parse_duration),
            };
            // An agent may list `monitor` several times. Keep the first entry: later ones are for a special role or
            // depth.
            metadata.actions.entry(name.to_owned()).or_insert(action_meta);
        }
    }
    Ok(metadata)
}

fn parse_parameter(parameter: Node<'_, '_>) -> ParameterMeta {
    let content = parameter.children().find(|node| node.has_tag_name("content"));
    let default = content.and_then(|content| content.attribute("default")).map(str::to_owned);
    ParameterMeta {
        kind: content.map_or(ParameterKind::Text, |content| parse_parameter_kind(content, default.as_deref())),
        required: is_attribute_true(parameter, "required"),
        unique: is_attribute_true(parameter, "unique") || parameter.has_attribute("unique-group"),
        unique_group: parameter.attribute("unique-group").map(str::to_owned),
        reloadable: is_attribute_true(parameter, "reloadable"),
        default,
        shortdesc: child_text(parameter, "shortdesc"),
    }
}

/// The type of a parameter's value. If the agent's own default does not fit the declared type, the type is ignored.
fn parse_parameter_kind(content: Node<'_, '_>, default: Option<&str>) -> ParameterKind {
    let kind = match content.attribute("type") {
        Some("integer") => ParameterKind::Integer,
        Some("boolean") => ParameterKind::Boolean,
        Some("second") => ParameterKind::Seconds,
        Some("select") => {
            let options = content.children().filter(|node| node.has_tag_name("option"));
            ParameterKind::Choice(options.filter_map(|option| option.attribute("value")).map(str::to_owned).collect())
        }
        _ => ParameterKind::Text,
    };
    let default_contradicts_kind = default.is_some_and(|default| !default.is_empty() && !kind.accepts(default));
    if default_contradicts_kind || kind == ParameterKind::Choice(Vec::new()) { ParameterKind::Text } else { kind }
}

/// Whether the element `version` says OCF 1.1 or later. Older agents put their own version there, mostly 1.0.
fn is_ocf_1_1_or_later(version: &str) -> bool {
    let mut version_numbers = version.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
    (version_numbers.next().unwrap_or(0), version_numbers.next().unwrap_or(0)) >= (1, 1)
}

fn is_attribute_true(node: Node<'_, '_>, name: &str) -> bool {
    matches!(node.attribute(name), Some("1" | "true" | "yes"))
}

fn attribute_or_empty(node: Node<'_, '_>, name: &str) -> String {
    node.attribute(name).unwrap_or_default().to_owned()
}

fn child_text(node: Node<'_, '_>, child: &str) -> String {
    let text = node.children().find(|node| node.has_tag_name(child)).and_then(|node| node.text()).unwrap_or_default();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Reads `20s`, `20`, `20000ms` or `2m` (OCF 1.1, "timeout"). A number without a unit is in seconds.
fn parse_duration(text: &str) -> Option<Duration> {
    let text = text.trim();
    let digit_count = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digit_count);
    let number: u64 = number.parse().ok()?;
    let unit_ms = match unit.trim() {
        "ms" | "msec" => 1,
        "" | "s" | "sec" => 1_000,
        "m" | "min" => 60_000,
        "h" | "hr" => 3_600_000,
        _ => return None,
    };
    Some(Duration::from_millis(number.checked_mul(unit_ms)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_metadata_are_read() {
        let ocf_xml = r#"noise
            <?xml version="1.0"?>
            <!DOCTYPE resource-agent SYSTEM "ra-api-1.dtd">
            <resource-agent name="IPaddr2" version="1.0"><shortdesc lang="en">An
             address</shortdesc>
            <parameters><parameter name="ip" unique="1" required="1"><content type="string" default="" /></parameter></parameters>
            <actions><action name="monitor" depth="0" timeout="20s" interval="10s"/><action name="monitor" timeout="5"/>
            <action name="start" timeout="2000ms"/></actions></resource-agent>"#;
        let ocf_metadata = parse(ocf_xml).unwrap();
        assert_eq!((ocf_metadata.name.as_str(), ocf_metadata.shortdesc.as_str()), ("IPaddr2", "An address"));
        assert!(
            ocf_metadata.parameters["ip"].must_be_set()
                && ocf_metadata.parameters["ip"].unique
                && !ocf_metadata.ocf_1_1
        );
        assert_eq!(ocf_metadata.actions["monitor"].interval, Some(Duration::from_secs(10)));
        assert_eq!(ocf_metadata.actions["start"].timeout, Some(Duration::from_secs(2)));
        let fence_xml = r#"<?xml version="1.0" ?><resource-agent name="fence_x" shortdesc="Switch"><parameters>
            <parameter name="plug" unique="0" required="0"><content type="string"/></parameter></parameters>
            <actions><action name="off"/><action name="status"/></actions></resource-agent>"#;
        let fence_metadata = parse(fence_xml).unwrap();
        assert!(fence_metadata.parameters.contains_key("plug") && fence_metadata.actions.contains_key("status"));
        assert_eq!(fence_metadata.shortdesc, "Switch");
    }

    #[test]
    fn text_that_is_not_metadata_is_an_error() {
        for text in ["", "hello", "<a/>", "<resource-agent>"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
