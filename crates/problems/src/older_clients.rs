//! Tells the users of released clients that a remedy needs a newer one. Such a client only answers that it
//! does not know the option, and these remedies are needed in emergencies.

use wharf_proto::v1::Remedy;

/// Beginnings of commands, each with a word that the clients of feature level 7 or 8 do not know there.
const NEWER_WORDS: [([&str; 2], &str); 4] = [
    (["volume", "use"], "--force"),
    (["volume", "use"], "--snapshot"),
    (["volume", "resolve"], "resolve"),
    (["restore", "--original-is-gone"], "--original-is-gone"),
];

/// Returns `reason` with the advice to upgrade the client, if one of the remedies may need that.
pub(crate) fn advise_upgrade(reason: String, remedies: &[Remedy]) -> String {
    let is_advised = |(start, word): &&([&str; 2], &str)| {
        remedies.iter().any(|remedy| {
            remedy.words.windows(2).any(|pair| pair == start) && remedy.words.iter().any(|own| own == word)
        })
    };
    match NEWER_WORDS.iter().find(is_advised) {
        Some((_, word)) => {
            format!("{}. If your client does not know {word}, upgrade it.", reason.trim_end_matches('.'))
        }
        None => reason,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::advise;

    #[test]
    fn only_a_newer_option_gets_the_advice() {
        let explain = |words: &[&str]| advise_upgrade("It waits.".to_owned(), &[advise("Go on:", words)]);
        let expected = "It waits. If your client does not know --force, upgrade it.";
        assert_eq!(explain(&["volume", "use", "data", "--node", "a1", "--force"]), expected);
        assert_eq!(explain(&["volume", "use", "data", "--node", "a1"]), "It waits.");
        assert_eq!(explain(&["controller", "rm", "c1", "--force"]), "It waits.");
    }
}
