//! "Did you mean": finds the most similar word in a list.

use strsim::osa_distance;

/// The longest word that is compared, in bytes. Names have at most 128 characters, and computing the edit distance
/// takes quadratic time.
const MAX_WORD_BYTES: usize = 512;

/// The candidate that is most similar to `word`, if the difference can be a typing mistake.
///
/// The distance counts changed, added, removed and swapped characters and ignores case. At most a third of the word may
/// differ.
pub fn closest_match<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if word.len() > MAX_WORD_BYTES {
        return None;
    }
    let word = word.to_lowercase();
    let max_distance = (word.chars().count() / 3).max(1);
    candidates
        .into_iter()
        .filter(|candidate| candidate.len() <= MAX_WORD_BYTES)
        .map(|candidate| (osa_distance(&word, &candidate.to_lowercase()), candidate))
        .filter(|(distance, _)| *distance <= max_distance)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_typing_mistakes_only() {
        let candidates = ["Required", "Preferred", "Avoid", "Forbidden"];
        assert_eq!(closest_match("Requird", candidates), Some("Required"));
        assert_eq!(closest_match("avoid", candidates), Some("Avoid"));
        assert_eq!(closest_match("Optional", candidates), None);
    }
}
