//! Suggests a known word for a misspelled one, by edit distance.

/// Returns the candidate nearest to `word`, if it is similar enough.
pub fn nearest<'a>(word: &str, candidates: &[&'a str]) -> Option<&'a str> {
    // A word from a request can be very long. It is not compared with candidates of less than half its length.
    let comparable = candidates.iter().filter(|known| word.chars().nth(2 * known.len()).is_none());
    let (edits, best) = comparable.map(|known| (strsim::osa_distance(word, known), *known)).min()?;
    // One edit in three letters counts as a typing error. With more edits it is a different word.
    let length = word.chars().count().max(best.chars().count());
    let max_edits = (length / 3).max(1);
    if edits <= max_edits { Some(best) } else { None }
}

/// Returns the end of a macro's error about an unknown word: a suggestion, and the list of candidates. The case of
/// `word` is ignored.
pub fn hint(word: &str, candidates: &[&str]) -> String {
    if candidates.is_empty() {
        return "it has none".to_owned();
    }
    match nearest(&word.to_lowercase(), candidates) {
        Some(best) => format!("did you mean `{best}`? expected one of: {}", list(candidates)),
        None => format!("expected one of: {}", list(candidates)),
    }
}

/// Formats words as a list for a message.
pub fn list(words: &[&str]) -> String {
    words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ")
}

/// Returns the error for a field of an object that is not among the known ones.
pub fn unknown_field(name: &str, known: &[&str]) -> String {
    match nearest(name, known) {
        Some(suggestion) => format!("unknown field `{name}`: did you mean `{suggestion}`?"),
        None => format!("unknown field `{name}`: the fields are {}", list(known)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typo_finds_its_word_and_another_word_finds_none() {
        let known = ["order", "cents", "n"];
        for (word, meant) in
            [("ordr", Some("order")), ("odrer", Some("order")), ("cent", Some("cents")), ("colour", None)]
        {
            assert_eq!(nearest(word, &known), meant, "{word}");
        }
        assert_eq!(nearest("x", &[]), None);
    }

    #[test]
    fn a_hint_ignores_case_and_lists_the_candidates() {
        assert_eq!(hint("NAM", &["name", "ttl"]), "did you mean `name`? expected one of: `name`, `ttl`");
    }
}
