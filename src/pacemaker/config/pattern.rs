//! Patterns of names (`rsc-pattern`): POSIX extended regular expressions.
//!
//! Input: a pattern and names. Output: the names that it matches; None if it cannot be read. A leading `!` inverts the
//! pattern.

use regex::Regex;

/// The names that a pattern matches, in order. None: the pattern cannot be read.
pub(crate) fn matching<'a>(pattern: &str, names: impl Iterator<Item = &'a str>) -> Option<Vec<&'a str>> {
    let (negated, pattern) = pattern.strip_prefix('!').map_or((false, pattern), |rest| (true, rest));
    let regex = Regex::new(pattern).ok()?;
    Some(names.filter(|name| regex.is_match(name) != negated).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(pattern: &str) -> Option<Vec<&'static str>> {
        matching(pattern, ["db-1", "db-2", "web"].into_iter())
    }

    #[test]
    fn patterns_match_as_they_do_elsewhere() {
        assert_eq!(found("db"), Some(vec!["db-1", "db-2"]));
        assert_eq!(found("^(db-[0-1]|w.b)$"), Some(vec!["db-1", "web"]));
        assert_eq!(found("!^db-.*$"), Some(vec!["web"]));
        assert_eq!(found("^w?e*b+$"), Some(vec!["web"]));
        assert_eq!(found("[^-]$"), Some(vec!["db-1", "db-2", "web"]));
        assert_eq!(found("^[[:alpha:]]+$"), Some(vec!["web"]));
        assert_eq!((found("("), found("[a"), found("*")), (None, None, None));
    }

    #[test]
    fn a_pattern_that_would_take_for_ever_ends() {
        let long = "a".repeat(60_000);
        assert_eq!(matching("^(a*)*(a*)*(a*)*b$", [long.as_str()].into_iter()), Some(Vec::new()));
    }
}
