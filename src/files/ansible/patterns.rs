//! Filters and tests with regular expressions. Look-around and back references in a pattern are errors.

use super::{add_builtin_filter, argument, charge_bytes};
use crate::template::invalid;
use minijinja::value::{Kwargs, Rest};
use minijinja::{Environment, Error, State, Value};
use regex::{Captures, Regex, RegexBuilder};

/// The steps of the engine's limit that compiling a pattern costs.
const STEPS_PER_PATTERN: u64 = 100;
const MAX_COMPILED_PATTERN_BYTES: usize = 1 << 20;

pub fn add_to(environment: &mut Environment<'static>) {
    add_builtin_filter(environment, "regex_replace", regex_replace);
    add_builtin_filter(environment, "regex_search", regex_search);
    add_builtin_filter(environment, "regex_findall", regex_findall);
    add_builtin_filter(environment, "regex_escape", regex_escape);
    for (name, is_anchored) in [("match", true), ("search", false), ("regex", false)] {
        environment.add_test(name, move |state: &State, text: String, pattern: String, kwargs: Kwargs| {
            let found = compile(state, &pattern, &text, &kwargs)?.find(&text);
            Ok::<_, Error>(found.is_some_and(|found| !is_anchored || found.start() == 0))
        });
    }
}

/// Compiles a pattern for use on `text`. All other keyword arguments must have been read.
fn compile(state: &State, pattern: &str, text: &str, kwargs: &Kwargs) -> Result<Regex, Error> {
    state.consume_fuel(STEPS_PER_PATTERN)?;
    let ignores_case = kwargs.get::<Option<bool>>("ignorecase")?.unwrap_or(false);
    let is_multiline = kwargs.get::<Option<bool>>("multiline")?.unwrap_or(false);
    kwargs.assert_all_used()?;
    // Python's `$` also matches before a final newline.
    if pattern.contains('$') && text.ends_with('\n') && !is_multiline {
        return Err(invalid("`$` is ambiguous in a text that ends with a newline; add `| trim` or `multiline=true`"));
    }
    let mut builder = RegexBuilder::new(pattern);
    builder.case_insensitive(ignores_case).multi_line(is_multiline).size_limit(MAX_COMPILED_PATTERN_BYTES);
    builder.build().map_err(|_| {
        invalid(format!("the pattern `{pattern}` is malformed, too large, or uses look-around or a back reference"))
    })
}

/// All matches. As in Python, an empty match may directly follow one that is not empty.
fn all_matches<'t>(state: &State, regex: &Regex, text: &'t str) -> Result<Vec<Captures<'t>>, Error> {
    let mut matches = Vec::new();
    let mut position = 0;
    while position <= text.len()
        && let Some(captures) = regex.captures_at(text, position)
    {
        state.consume_fuel(captures.len() as u64)?;
        let range = captures.get(0).map(|found| found.range()).unwrap_or_default();
        let next_char_len = text[range.end..].chars().next().map_or(1, char::len_utf8);
        position = if range.is_empty() { range.end + next_char_len } else { range.end };
        matches.push(captures);
    }
    Ok(matches)
}

/// The text of a group, by its number or name. None if the group did not take part in the match.
fn group<'t>(regex: &Regex, captures: &Captures<'t>, name: &str) -> Result<Option<&'t str>, Error> {
    let index = name.parse().ok().or_else(|| regex.capture_names().position(|other| other == Some(name)));
    match index {
        Some(index) if index < captures.len() => Ok(captures.get(index).map(|found| found.as_str())),
        Some(_) | None => Err(invalid(format!("the pattern has no group `{name}`"))),
    }
}

/// Splits `1` or `g<name>` from the text after a backslash. Returns the group and the remaining text.
fn split_group_reference(text: &str) -> Option<(&str, &str)> {
    if let Some(rest) = text.strip_prefix("g<") {
        return rest.split_once('>');
    }
    let digit_count = text.bytes().take(2).take_while(u8::is_ascii_digit).count();
    (digit_count > 0 && !text.starts_with('0')).then(|| text.split_at(digit_count))
}

fn expand(regex: &Regex, captures: &Captures<'_>, mut replacement: &str, state: &State) -> Result<String, Error> {
    charge_bytes(state, replacement.len())?;
    let mut text = String::new();
    while let Some((literal, escape)) = replacement.split_once('\\') {
        text.push_str(literal);
        if let Some((name, rest)) = split_group_reference(escape) {
            let group_text = group(regex, captures, name)?.unwrap_or_default();
            charge_bytes(state, group_text.len())?;
            text.push_str(group_text);
            replacement = rest;
            continue;
        }
        let mut chars = escape.chars();
        match chars.next() {
            Some('n') => text.push('\n'),
            Some('r') => text.push('\r'),
            Some('t') => text.push('\t'),
            Some('\\') => text.push('\\'),
            Some(other) if !other.is_ascii_alphanumeric() => text.extend(['\\', other]),
            Some(_) | None => return Err(invalid("the replacement has an unsupported escape sequence")),
        }
        replacement = chars.as_str();
    }
    Ok(text + replacement)
}

fn regex_replace(
    state: &State,
    text: String,
    pattern: &str,
    replacement: Option<&str>,
    kwargs: Kwargs,
) -> Result<String, Error> {
    let replacement = argument(replacement, &kwargs, "replacement")?.unwrap_or_default();
    let count = kwargs.get::<Option<usize>>("count")?.filter(|count| *count > 0).unwrap_or(usize::MAX);
    let regex = compile(state, pattern, &text, &kwargs)?;
    let mut result = String::new();
    let mut copied_len = 0;
    for captures in all_matches(state, &regex, &text)?.iter().take(count) {
        let range = captures.get(0).map(|found| found.range()).unwrap_or_default();
        result.push_str(&text[copied_len..range.start]);
        result.push_str(&expand(&regex, captures, replacement, state)?);
        copied_len = range.end;
    }
    Ok(result + &text[copied_len..])
}

/// The first match, or a list of the groups that `references` name. `none` if there is no match.
fn regex_search(
    state: &State,
    text: String,
    pattern: &str,
    references: Rest<String>,
    kwargs: Kwargs,
) -> Result<Value, Error> {
    let regex = compile(state, pattern, &text, &kwargs)?;
    let Some(captures) = regex.captures(&text) else { return Ok(Value::from(())) };
    if references.is_empty() {
        return Ok(captures[0].into());
    }
    let mut groups = Vec::new();
    for reference in references.iter() {
        let Some((name, _)) = reference.strip_prefix('\\').and_then(split_group_reference) else {
            return Err(invalid(r"write a group as '\\1' or '\\g<name>'"));
        };
        groups.push(Value::from(group(&regex, &captures, name)?));
    }
    Ok(groups.into())
}

/// For each match: its text if the pattern has no group, the text of its only group, or a list of its groups.
fn regex_findall(state: &State, text: String, pattern: &str, kwargs: Kwargs) -> Result<Value, Error> {
    let regex = compile(state, pattern, &text, &kwargs)?;
    let mut results = Vec::new();
    for captures in all_matches(state, &regex, &text)? {
        let mut texts: Vec<&str> = captures.iter().map(|found| found.map_or("", |found| found.as_str())).collect();
        results.push(if texts.len() <= 2 { texts.pop().into() } else { texts[1..].iter().copied().collect::<Value>() });
    }
    Ok(results.into())
}

fn regex_escape(text: String) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        if "()[]{}?*+-|^$\\.&~# \t\n\r".contains(c) {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}
