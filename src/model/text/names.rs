//! Lists names in a sentence.

use std::collections::BTreeSet;

/// How many names of a long list a sentence shows. The others become "and 2 more".
const MAX_NAMES_PER_SENTENCE: usize = 3;

/// Lists names as in a sentence: `db`, `db and ip`, or `db, ip and web`.
pub fn join_names(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [only] => (*only).to_owned(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

/// Sorted names, with a count instead of those that are too many: `a, b, c and 2 more`. None if there are no names.
pub fn join_first_names(names: impl IntoIterator<Item = impl AsRef<str>>) -> Option<String> {
    let names: BTreeSet<String> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
    if names.is_empty() {
        return None;
    }
    let mut shown_names: Vec<&str> = names.iter().map(String::as_str).collect();
    let hidden_count = names.len().saturating_sub(MAX_NAMES_PER_SENTENCE);
    let hidden_names_text = format!("{hidden_count} more");
    // "1 more" is no shorter than the name itself.
    if hidden_count > 1 {
        shown_names.truncate(MAX_NAMES_PER_SENTENCE);
        shown_names.push(&hidden_names_text);
    }
    Some(join_names(&shown_names))
}
