//! Quotes words for bash, dash and zsh.

use super::characters::is_invisible;

/// Returns a word so that a shell reads exactly this word. The result is one line of visible characters.
///
/// `printf` writes invisible characters, because older versions of dash lack `$'…'`. Only line breaks at the
/// end of a word need that form, because shells remove them from the output of a command. A shell that lacks
/// it reads a different word there, but runs nothing.
#[must_use]
pub fn quote_word(word: &str) -> String {
    // zsh replaces a word such as `=ls` with the path of that program.
    if !word.is_empty() && !word.starts_with('=') && word.chars().all(is_plain) {
        return word.to_owned();
    }
    if !word.contains(is_invisible) {
        return format!("'{}'", word.replace('\'', r"'\''"));
    }
    let start = word.trim_end_matches('\n');
    if start.len() < word.len() {
        return format!("{}$'{}'", quote_word(start), r"\n".repeat(word.len() - start.len()));
    }
    format!("\"$(printf '{}')\"", to_printf_format(word))
}

/// Returns a name for a list with one name on each line. It is exact, unless it has invisible characters and
/// is therefore quoted for a shell.
#[must_use]
pub fn quote_name(name: &str) -> String {
    if name.contains(is_invisible) { quote_word(name) } else { name.to_owned() }
}

fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_.:/@=+,%".contains(c)
}

/// Returns the format with which `printf` prints a word. It has no character that a shell treats specially.
fn to_printf_format(word: &str) -> String {
    let mut format = String::with_capacity(word.len());
    for c in word.chars() {
        let is_option = c == '-' && format.is_empty();
        match c {
            '\n' | '\r' | '\t' => format.extend(c.escape_default()),
            '%' => format.push_str("%%"),
            _ if is_option || is_invisible(c) || "'\"\\`$!()".contains(c) => {
                format.extend(c.encode_utf8(&mut [0; 4]).bytes().map(|byte| format!("\\{byte:03o}")));
            }
            _ => format.push(c),
        }
    }
    format
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_where_needed() {
        for (word, quoted) in [
            ("shop/web.1", "shop/web.1"),
            ("zone=eu", "zone=eu"),
            ("", "''"),
            ("=ls", "'=ls'"),
            ("eu;touch  marker", "'eu;touch  marker'"),
            ("it's", r"'it'\''s'"),
            ("a\nb", r#""$(printf 'a\nb')""#),
            ("-5%'\x1b\u{202e}", r#""$(printf '\0555%%\047\033\342\200\256')""#),
            ("a b\n\n", r"'a b'$'\n\n'"),
        ] {
            assert_eq!(quote_word(word), quoted);
        }
    }

    #[test]
    fn only_names_with_invisible_characters_are_quoted() {
        assert_eq!(quote_name("/my  file; 東京"), "/my  file; 東京");
        assert_eq!(quote_name("/my\tfile"), r#""$(printf '/my\tfile')""#);
    }
}
