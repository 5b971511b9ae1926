//! Reports every element, attribute and setting of a CIB that the import does not use.
//!
//! Input: the CIB. Output: losses. A loss that can change a plan makes the import lossy. Others are reported too,
//! unless `vocabulary` says that they are harmless, and why.
//!
//! These make the import lossy: words that are `Lost` in the vocabulary; values of known settings that cannot be read;
//! settings under rules about nodes or times. Pacemaker evaluates such rules again and again, but the import only once.
//!
//! Deliberately absent: references to unknown objects (`constraints` and `resources` report them), and entries of
//! histories.

use super::loss::Losses;
use super::vocabulary::{ANYWHERE, Form, Known, meta, operation, option, shape};
use super::xml::El;
use crate::values::{boolean, duration_ms, score};
use hafen_model::CHECK_LEVEL;

/// Reports everything below an element that the import does not use.
pub(super) fn report(root: El<'_>, losses: &mut Losses) {
    element(root, "", losses);
}

/// `owner` is the tag of the element around a block of settings.
fn element(el: El<'_>, owner: &str, losses: &mut Losses) {
    let tag = el.tag();
    let Some(shape) = shape(tag) else { return };
    for name in el.names() {
        if ANYWHERE.contains(&name) || shape.read.contains(&name) || shape.harmless.contains(&name) {
            continue;
        }
        match if tag == "op" { operation(name) } else { None } {
            Some(Known::Read(_) | Known::Harmless) => {}
            Some(Known::Lost) => losses.matters(el, format!("`{name}` has no counterpart")),
            None if shape.lost.contains(&name) => losses.matters(el, format!("`{name}` has no counterpart")),
            None => losses.harmless(el, format!("`{name}` is unknown and has no effect")),
        }
    }
    values(el, losses);
    let is_block = matches!(tag, "cluster_property_set" | "meta_attributes" | "instance_attributes" | "utilization");
    if is_block && let Some(rule) = el.child("rule").filter(|rule| asks_again(*rule)) {
        losses.matters(rule, "the settings under this rule are imported as they apply now");
    }
    for child in el.children() {
        match child.tag() {
            // The readers of these sections report unknown children themselves.
            _ if matches!(tag, "resources" | "constraints") && !shape.children.contains(&child.tag()) => {}
            "acls" | "alerts" => {
                child.children().for_each(|inner| losses.harmless(inner, "it has no counterpart; no plan asks for it"));
            }
            "lrm_rsc_op" | "lrm_agents" => {}
            "lrm_resource" if tag == "lrm_resources" && is_usual_history(child) => {}
            "nvpair" => pair(child, tag, owner, losses),
            inner if shape.children.contains(&inner) => element(child, if is_block { owner } else { tag }, losses),
            inner => losses.matters(child, format!("a `{inner}` here has no counterpart")),
        }
    }
}

/// Most elements of a large CIB are histories with nothing to report.
fn is_usual_history(el: El<'_>) -> bool {
    el.names().all(|name| matches!(name, "id" | "class" | "provider" | "type"))
        && el.children().all(|child| child.tag() == "lrm_rsc_op")
}

/// Checks one setting in a block.
fn pair(el: El<'_>, block: &str, owner: &str, losses: &mut Losses) {
    let (Some(name), Some(value)) = (el.attr("name"), el.attr("value")) else {
        if el.attr("id-ref").is_none() {
            losses.harmless(el, "it has no name and value");
        }
        return;
    };
    for attribute in el.names().filter(|attribute| !ANYWHERE.contains(attribute) && *attribute != "value") {
        losses.harmless(el, format!("nobody reads `{attribute}`"));
    }
    let known = match (block, owner) {
        ("cluster_property_set", _) => option(name),
        ("meta_attributes", "op" | "op_defaults") => operation(name),
        ("meta_attributes", _) => meta(name),
        ("instance_attributes", "op") if name == CHECK_LEVEL => {
            if value.trim().parse::<u32>().is_err() {
                losses.harmless(el, format!("`{value}` is no depth, so the agent decides how deeply it looks"));
            }
            return;
        }
        ("instance_attributes", "op") => match operation(name) {
            Some(known) => Some(known),
            None => return losses.harmless(el, format!("the parameter `{name}` of this operation alone")),
        },
        ("utilization", _) if value.trim().parse::<i64>().is_err() => {
            return losses.matters(el, format!("`{value}` is no number"));
        }
        // Parameters and node attributes may have any name.
        (_, _) => return,
    };
    match known {
        Some(Known::Read(form)) if !reads(form, value) => {
            losses.matters(el, format!("`{value}` cannot be read, so what is usual for `{name}` counts"));
        }
        Some(Known::Read(_) | Known::Harmless) => {}
        Some(Known::Lost) => losses.matters(el, format!("`{name}` has no counterpart")),
        None => losses.harmless(el, format!("`{name}` is unknown and has no effect")),
    }
}

fn reads(form: Form, value: &str) -> bool {
    match form {
        Form::Score => score(value).is_some(),
        Form::Boolean => boolean(value).is_some(),
        Form::Duration => duration_ms(value).is_some(),
        Form::Text => true,
    }
}

/// Checks the attributes whose values have a fixed format.
fn values(el: El<'_>, losses: &mut Losses) {
    let forms: &[(&str, Form)] = match el.tag() {
        "op" => &[("interval", Form::Duration), ("timeout", Form::Duration), ("enabled", Form::Boolean)],
        "rsc_location" | "resource_set" | "rule" => &[("score", Form::Score), ("sequential", Form::Boolean)],
        "rsc_order" => &[("symmetrical", Form::Boolean), ("require-all", Form::Boolean), ("score", Form::Score)],
        "rsc_colocation" => &[("influence", Form::Boolean)],
        _ => &[],
    };
    for (name, form) in forms {
        if let Some(value) = el.attr(name).filter(|value| !reads(*form, value)) {
            losses.matters(el, format!("`{value}` cannot be read, so what is usual for `{name}` counts"));
        }
    }
}

/// Whether a rule is about nodes or times, so that its result can change later.
fn asks_again(rule: El<'_>) -> bool {
    rule.children().any(|child| match child.tag() {
        "rsc_expression" | "op_expression" => false,
        "rule" => asks_again(child),
        _ => true,
    })
}

#[cfg(test)]
mod tests;
