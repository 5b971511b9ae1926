//! The type of an unquoted value in YAML.
//!
//! The core schema of YAML 1.2.2 (section 10.3.2) decides whether a text is a string, a number, a boolean or null. The
//! result is a [`ResolvedScalar`].
//!
//! `yaml11_meaning` says whether YAML 1.1 would read the same text differently, as it does for `no` or `0777`.
//!
//! Deliberately absent: quoted scalars, which are always strings, and the type that a field needs (`structure`).

use std::fmt;

/// The type and value of a scalar by the core schema.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ResolvedScalar {
    Null,
    Bool(bool),
    Int(i128),
    Float(f64),
    Str,
}

/// Determines the type and value of an unquoted scalar by the YAML 1.2 core schema.
pub fn resolve(text: &str) -> ResolvedScalar {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return ResolvedScalar::Null,
        "true" | "True" | "TRUE" => return ResolvedScalar::Bool(true),
        "false" | "False" | "FALSE" => return ResolvedScalar::Bool(false),
        ".nan" | ".NaN" | ".NAN" => return ResolvedScalar::Float(f64::NAN),
        _ => {}
    }
    // Return early for a string that does not begin like a number, which is the most frequent case.
    if !text.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '+' | '-' | '.')) {
        return ResolvedScalar::Str;
    }
    if let Some(number) = parse_integer(text) {
        return number;
    }
    if is_decimal_float(text) {
        return text.parse().map_or(ResolvedScalar::Str, ResolvedScalar::Float);
    }
    match text.strip_prefix(['+', '-']).unwrap_or(text) {
        ".inf" | ".Inf" | ".INF" if text.starts_with('-') => ResolvedScalar::Float(f64::NEG_INFINITY),
        ".inf" | ".Inf" | ".INF" => ResolvedScalar::Float(f64::INFINITY),
        _ => ResolvedScalar::Str,
    }
}

/// Parses a YAML 1.2 integer: `[-+]?[0-9]+`, `0o[0-7]+` or `0x[0-9a-fA-F]+`. A number that is too large becomes a
/// float, so that it is still a number.
fn parse_integer(text: &str) -> Option<ResolvedScalar> {
    let (digits, radix) = match text.as_bytes() {
        [b'0', b'o', ..] => (&text[2..], 8),
        [b'0', b'x', ..] => (&text[2..], 16),
        [b'+' | b'-', ..] => (&text[1..], 10),
        _ => (text, 10),
    };
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(radix)) {
        return None;
    }
    Some(match i128::from_str_radix(digits, radix) {
        Ok(number) if text.starts_with('-') => ResolvedScalar::Int(-number),
        Ok(number) => ResolvedScalar::Int(number),
        Err(_) => ResolvedScalar::Float(f64::INFINITY),
    })
}

/// Whether the string is a YAML 1.2 float: `[-+]? ( \. [0-9]+ | [0-9]+ ( \. [0-9]* )? ) ( [eE] [-+]? [0-9]+ )?`
fn is_decimal_float(text: &str) -> bool {
    let text = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (mantissa, exponent) = match text.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, Some(exponent)),
        None => (text, None),
    };

    let is_valid_mantissa = match mantissa.split_once('.') {
        None => is_digits(mantissa),
        Some(("", fraction)) => is_digits(fraction),
        Some((integer_part, fraction)) => is_digits(integer_part) && (fraction.is_empty() || is_digits(fraction)),
    };
    is_valid_mantissa
        && exponent.is_none_or(|exponent| is_digits(exponent.strip_prefix(['+', '-']).unwrap_or(exponent)))
}

/// The types that YAML 1.1 gives to some scalars, and YAML 1.2 does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Yaml11Meaning {
    Boolean,
    Octal,
    Binary,
    NumberWithUnderscores,
    Base60,
}

impl fmt::Display for Yaml11Meaning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Boolean => "a boolean",
            Self::Octal => "an octal number",
            Self::Binary => "a binary number",
            Self::NumberWithUnderscores => "a number",
            Self::Base60 => "a base-60 number",
        })
    }
}

/// How YAML 1.1 reads this unquoted scalar. Returns `None` if YAML 1.2 reads it in the same way.
pub fn yaml11_meaning(text: &str) -> Option<Yaml11Meaning> {
    const YAML11_BOOLEANS: [&str; 6] = ["yes", "no", "on", "off", "y", "n"];
    if text.len() <= 3 && YAML11_BOOLEANS.iter().any(|word| word.eq_ignore_ascii_case(text)) {
        return Some(Yaml11Meaning::Boolean);
    }
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if !digits.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let bytes = digits.as_bytes();
    if bytes.len() > 1 && bytes[0] == b'0' && bytes[1..].iter().all(|b| matches!(b, b'0'..=b'7' | b'_')) {
        return Some(Yaml11Meaning::Octal);
    }
    if digits.starts_with("0b") && bytes.len() > 2 && bytes[2..].iter().all(|b| matches!(b, b'0' | b'1' | b'_')) {
        return Some(Yaml11Meaning::Binary);
    }
    if digits.contains('_') && bytes.iter().all(|b| b.is_ascii_digit() || matches!(b, b'_' | b'.')) {
        return Some(Yaml11Meaning::NumberWithUnderscores);
    }
    let mut parts = digits.split(':');
    let first_part = parts.next().unwrap_or_default();

    if is_digits(first_part) && digits.contains(':') && parts.all(is_base60_digit) {
        return Some(Yaml11Meaning::Base60);
    }
    None
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

fn is_base60_digit(text: &str) -> bool {
    matches!(text.len(), 1 | 2) && text.parse::<u8>().is_ok_and(|number| number < 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scalars_resolve_by_the_core_schema() {
        use ResolvedScalar::{Bool, Float, Int, Null, Str};
        let expected_by_text = [
            ("", Null),
            ("~", Null),
            ("null", Null),
            ("Null", Null),
            ("NULL", Null),
            ("nULL", Str),
            ("true", Bool(true)),
            ("True", Bool(true)),
            ("TRUE", Bool(true)),
            ("tRUE", Str),
            ("false", Bool(false)),
            ("FALSE", Bool(false)),
            ("yes", Str),
            ("off", Str),
            ("0", Int(0)),
            ("-0", Int(0)),
            ("+12", Int(12)),
            ("-19", Int(-19)),
            ("0777", Int(777)),
            ("0o7", Int(7)),
            ("0o8", Str),
            ("0x3A", Int(58)),
            ("-0x3A", Str),
            ("0b1", Str),
            ("1_000", Str),
            ("0.", Float(0.0)),
            ("-0.0", Float(0.0)),
            (".5", Float(0.5)),
            ("+12e03", Float(12000.0)),
            ("-2E+05", Float(-200000.0)),
            ("1e", Str),
            ("e1", Str),
            (".", Str),
            ("-", Str),
            ("+", Str),
            ("1.2.3", Str),
            (".inf", Float(f64::INFINITY)),
            ("-.Inf", Float(f64::NEG_INFINITY)),
            ("+.INF", Float(f64::INFINITY)),
            (".iNF", Str),
            ("inf", Str),
            ("nan", Str),
            ("10s", Str),
            ("10.0.0.1", Str),
            ("99999999999999999999999999999999999999999999", Float(f64::INFINITY)),
        ];
        for (text, expected) in expected_by_text {
            assert_eq!(resolve(text), expected, "`{text}`");
        }
        assert!(matches!(resolve(".NaN"), Float(number) if number.is_nan()));
    }

    #[test]
    fn scalars_that_yaml_1_1_reads_differently_are_detected() {
        for text in ["yes", "No", "ON", "off", "y", "N", "0777", "-017", "00", "0b101", "1_000", "12:30", "190:20:30"] {
            assert!(yaml11_meaning(text).is_some(), "{text}");
        }
        for text in
            ["0", "7", "0o777", "08", "true", "note", "10.0.0.1", "fe80::1", "1:2:77", "a:b", "10s", "", "-", "_1"]
        {
            assert!(yaml11_meaning(text).is_none(), "{text}");
        }
    }
}
