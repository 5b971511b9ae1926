//! The rule for the names of documents, and so of nodes, resources, devices and constraints.

/// The maximum length of a name.
pub const MAX_NAME_LEN: usize = 128;

/// The rule of [`is_valid_name`] as a regular expression, for JSON Schemas and messages. A test compares the two.
pub const NAME_PATTERN: &str = "^[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}$";

/// Whether a document may have this name.
pub fn is_valid_name(text: &str) -> bool {
    text.len() <= MAX_NAME_LEN && text.starts_with(can_begin_name) && text.chars().all(is_name_char)
}

/// Whether a character may be the first of a name.
pub fn can_begin_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Whether a character may follow the first one in a name.
pub fn is_name_char(c: char) -> bool {
    can_begin_name(c) || matches!(c, '.' | '-')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pattern_accepts_exactly_the_valid_names() {
        let validator = jsonschema::validator_for(&serde_json::json!({ "pattern": NAME_PATTERN })).unwrap();
        let mut texts = vec![String::new(), "a".repeat(MAX_NAME_LEN), "a".repeat(MAX_NAME_LEN + 1)];
        for c in ' '..='ÿ' {
            texts.extend([format!("{c}a"), format!("a{c}")]);
        }
        for text in texts {
            assert_eq!(validator.is_valid(&text.as_str().into()), is_valid_name(&text), "{text:?}");
        }
    }
}
