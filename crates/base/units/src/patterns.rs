//! Patterns for names, such as `shop/*`.

/// Returns whether an entire name matches a pattern in which `*` stands for any text, including `/`.
#[must_use]
pub fn matches_pattern(pattern: &str, name: &str) -> bool {
    let Some((first, later)) = pattern.split_once('*') else { return pattern == name };
    let (middle, last) = later.rsplit_once('*').unwrap_or(("", later));
    // For `a*b*c*d`, the name must begin with `a`, end with `d`, and have `b` and then `c` in between.
    let Some(mut rest) = name.strip_prefix(first).and_then(|rest| rest.strip_suffix(last)) else {
        return false;
    };
    for part in middle.split('*') {
        let Some((_, after_part)) = rest.split_once(part) else { return false };
        rest = after_part;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_characters() {
        for (pattern, matching, other) in [
            ("shop/web", &["shop/web"][..], &["shop/web2", "shop", "a/shop/web"][..]),
            ("*", &["a", "a/b/c"], &[]),
            ("shop/*", &["shop/web", "shop/a/b"], &["shop", "shopping/a", "my/shop/a"]),
            ("*/web", &["shop/web", "a/b/web"], &["web", "shop/web2"]),
            ("a*b*c", &["abc", "a-b-b-c", "abcbc"], &["ab", "acb", "abcd"]),
            ("ab*ba", &["abba", "ab-ba"], &["aba"]),
            ("v**", &["v1", "v"], &["1v"]),
        ] {
            assert!(matching.iter().all(|name| matches_pattern(pattern, name)), "{pattern}");
            assert!(!other.iter().any(|name| matches_pattern(pattern, name)), "{pattern}");
        }
    }
}
