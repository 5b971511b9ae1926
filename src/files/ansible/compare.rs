//! Comparisons that refuse to mix text with numbers, and the comparison of versions.

use super::{argument, charge_bytes, python_text, require_defined};
use crate::template::invalid;
use hafen_model::text::redact::SECRET_PLACEHOLDER_PREFIX;
use minijinja::value::{Kwargs, Rest, ValueKind};
use minijinja::{Environment, Error, State, Value};
use std::cmp::Ordering;

/// The names under which Jinja2 and Ansible know each operator.
const OPERATORS: [(Operator, &[&str]); 6] = [
    (Operator::Equal, &["==", "=", "eq", "equalto"]),
    (Operator::NotEqual, &["!=", "<>", "ne"]),
    (Operator::Less, &["<", "lt", "lessthan"]),
    (Operator::LessOrEqual, &["<=", "le"]),
    (Operator::Greater, &[">", "gt", "greaterthan"]),
    (Operator::GreaterOrEqual, &[">=", "ge"]),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Operator {
    fn named(name: &str) -> Result<Self, Error> {
        let entry = OPERATORS.iter().find(|(_, names)| names.contains(&name));
        entry.map(|(operator, _)| *operator).ok_or_else(|| invalid(format!("`{name}` is not a comparison operator")))
    }

    fn holds_for(self, ordering: Ordering) -> bool {
        match self {
            Self::Equal => ordering.is_eq(),
            Self::NotEqual => ordering.is_ne(),
            Self::Less => ordering.is_lt(),
            Self::LessOrEqual => ordering.is_le(),
            Self::Greater => ordering.is_gt(),
            Self::GreaterOrEqual => ordering.is_ge(),
        }
    }
}

pub fn add_to(environment: &mut Environment<'static>) {
    environment.add_filter("_compare", compare_chain);
    for (operator, names) in OPERATORS {
        for name in names {
            environment.add_test(*name, move |state: &State, a: Value, b: Value| compare(state, &a, operator, &b));
        }
    }
    for name in ["version", "version_compare", "ansible.builtin.version"] {
        environment.add_test(name, is_version);
    }
}

/// Evaluates `a < b <= c`. `rest` has an operator and an operand in turn.
fn compare_chain(state: &State, mut left: Value, rest: Rest<Value>) -> Result<bool, Error> {
    let (pairs, _) = rest.as_chunks();
    for [operator, right] in pairs {
        if !compare(state, &left, Operator::named(operator.as_str().unwrap_or_default())?, right)? {
            return Ok(false);
        }
        left = right.clone();
    }
    Ok(true)
}

fn compare(state: &State, left: &Value, operator: Operator, right: &Value) -> Result<bool, Error> {
    for operand in [left, right] {
        super::serialize::charge_for_contents(state, require_defined(operand)?)?;
    }
    let is_number = |value: &Value| matches!(value.kind(), ValueKind::Number | ValueKind::Bool);
    let text_beside_number = match (left.as_str(), right.as_str()) {
        (Some(text), None) if right.kind() == ValueKind::Number => Some(text),
        (None, Some(text)) if left.kind() == ValueKind::Number => Some(text),
        _ => None,
    };
    let is_equality = matches!(operator, Operator::Equal | Operator::NotEqual);
    // `port != ""` is a usual test for a missing value. But `"80" == 80` is false, which nobody intends.
    if let Some(text) = text_beside_number
        && !text.starts_with(SECRET_PLACEHOLDER_PREFIX)
        && (!is_equality || text.parse::<f64>().is_ok_and(f64::is_finite))
    {
        return Err(invalid("this compares text with a number; add `| int` to the text, or `| string` to the number"));
    }
    if is_equality {
        return Ok((left == right) == (operator == Operator::Equal));
    }
    let is_ordered = (is_number(left) && is_number(right))
        || text_beside_number.is_some()
        || (left.kind() == right.kind() && matches!(left.kind(), ValueKind::String | ValueKind::Seq));
    if !is_ordered {
        return Err(invalid(format!(
            "a value of the type {} cannot be ordered against a {}",
            left.kind(),
            right.kind()
        )));
    }
    Ok(operator.holds_for(left.cmp(right)))
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum VersionPart {
    Number(u128),
    Text(String),
}

/// The test `version`, by the rules of Python's `LooseVersion`.
fn is_version(
    state: &State,
    value: &Value,
    other: &Value,
    operator: Option<&str>,
    kwargs: Kwargs,
) -> Result<bool, Error> {
    let operator = Operator::named(argument(operator, &kwargs, "operator")?.unwrap_or("eq"))?;
    kwargs.assert_all_used()?;
    let left = version_parts(state, value)?;
    let right = version_parts(state, other)?;
    if let Some((a, b)) = left.iter().zip(&right).find(|(a, b)| a != b)
        && std::mem::discriminant(a) != std::mem::discriminant(b)
    {
        return Err(invalid(format!("the versions {value} and {other} have a number and a word in the same place")));
    }
    Ok(operator.holds_for(left.cmp(&right)))
}

/// Splits a version at its dots, and between digits, lower-case letters and all other characters.
fn version_parts(state: &State, version: &Value) -> Result<Vec<VersionPart>, Error> {
    if !require_defined(version)?.is_true() {
        return Err(invalid("a version must not be empty"));
    }
    let text = python_text(version);
    charge_bytes(state, text.len())?;
    let class_of = |byte: &u8| (byte.is_ascii_digit(), byte.is_ascii_lowercase());
    let mut parts = Vec::new();
    for component in text.split('.') {
        for bytes in component.as_bytes().chunk_by(|a, b| class_of(a) == class_of(b)) {
            let part = String::from_utf8_lossy(bytes);
            parts.push(part.parse().map_or_else(|_| VersionPart::Text(part.to_string()), VersionPart::Number));
        }
    }
    Ok(parts)
}
