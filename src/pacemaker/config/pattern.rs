//! Matches names against Pacemaker's patterns, such as `rsc-pattern`, which are POSIX extended regular expressions.
//!
//! A leading `!` inverts the pattern.

use regex::Regex;

/// The names that a pattern matches, in order. Returns `None` if the pattern is invalid.
pub(crate) fn matching_names<'a>(pattern: &str, names: impl Iterator<Item = &'a str>) -> Option<Vec<&'a str>> {
    let is_negated = pattern.starts_with('!');
    let regex = Regex::new(pattern.strip_prefix('!').unwrap_or(pattern)).ok()?;
    Some(names.filter(|name| regex.is_match(name) != is_negated).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches_of(pattern: &str) -> Option<Vec<&'static str>> {
        matching_names(pattern, ["db-1", "db-2", "web"].into_iter())
    }

    #[test]
    fn patterns_match_as_posix_extended_regexes() {
        assert_eq!(matches_of("db"), Some(vec!["db-1", "db-2"]));
        assert_eq!(matches_of("^(db-[0-1]|w.b)$"), Some(vec!["db-1", "web"]));
        assert_eq!(matches_of("!^db-.*$"), Some(vec!["web"]));
        assert_eq!(matches_of("^w?e*b+$"), Some(vec!["web"]));
        assert_eq!(matches_of("[^-]$"), Some(vec!["db-1", "db-2", "web"]));
        assert_eq!(matches_of("^[[:alpha:]]+$"), Some(vec!["web"]));
        assert_eq!((matches_of("("), matches_of("[a"), matches_of("*")), (None, None, None));
    }

    #[test]
    fn a_pathological_pattern_terminates() {
        let long_name = "a".repeat(60_000);
        assert_eq!(matching_names("^(a*)*(a*)*(a*)*b$", [long_name.as_str()].into_iter()), Some(Vec::new()));
    }
}
