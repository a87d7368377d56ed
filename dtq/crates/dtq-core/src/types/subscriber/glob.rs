//! Matches channel patterns. The options of a subscriber are checked at compile time, where no glob library can be
//! called.

/// Returns true if a pattern of [`PSUBSCRIBE`](https://redis.io/commands/psubscribe/) matches a channel.
pub(super) const fn matches(mut pattern: &[u8], mut channel: &[u8]) -> bool {
    loop {
        // A star first tries to match nothing. Otherwise it takes one byte, and stays in the pattern.
        if let [b'*', rest @ ..] = pattern
            && matches(rest, channel)
        {
            return true;
        }
        let [byte, rest_of_channel @ ..] = channel else { return pattern.is_empty() };
        let (is_match, rest_of_pattern) = match pattern {
            [] => return false,
            [b'*', ..] => (true, pattern),
            [b'?', rest @ ..] => (true, rest),
            [b'[', b'^', class @ ..] => {
                let (is_member, rest) = search_class(class, *byte);
                (!is_member, rest)
            }
            [b'[', class @ ..] => search_class(class, *byte),
            [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == *byte, rest),
        };
        if !is_match {
            return false;
        }
        (pattern, channel) = (rest_of_pattern, rest_of_channel);
    }
}

/// Reads a class such as `a-ex]`. Returns whether it contains `byte`, and the pattern after it.
const fn search_class(mut class: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut is_member = false;
    loop {
        let (low, high, rest) = match class {
            [] => return (is_member, class),
            [b']', rest @ ..] => return (is_member, rest),
            [b'\\', escaped, rest @ ..] => (*escaped, *escaped, rest),
            [low, b'-', high, rest @ ..] => (*low, *high, rest),
            [literal, rest @ ..] => (*literal, *literal, rest),
        };
        // A range may be written backwards.
        is_member |= (low <= byte && byte <= high) || (high <= byte && byte <= low);
        class = rest;
    }
}
