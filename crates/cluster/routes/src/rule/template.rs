//! Converts the placeholders of Traefik 2, such as `/users/{id:[0-9]+}`, to regular expressions.

use anyhow::{Context, Result};

/// Returns whether a text has a placeholder such as `{id}`. Other uses of braces do not count: repetitions
/// such as `{2,3}`, and escapes such as `\{` and `\p{Greek}`.
pub(super) fn has_placeholder(text: &str) -> bool {
    text.match_indices('{').any(|(index, _)| {
        let is_escape = [r"\", r"\p", r"\P", r"\x"].iter().any(|escape| text[..index].ends_with(escape));
        !is_escape && text[index + 1..].starts_with(|next: char| next.is_ascii_alphabetic() || next == '_')
    })
}

/// Converts a template to a regular expression that is anchored at the start. A placeholder without an
/// expression matches `default`. With the default `[^/]+`, `/a/{x}/{id:[0-9]+}` becomes
/// `^/a/(?:[^/]+)/(?:[0-9]+)`.
pub(super) fn convert_template(template: &str, default: &str) -> Result<String> {
    let mut regex = "^".to_owned();
    let mut rest = template;
    while let Some((literal, placeholder)) = rest.split_once('{') {
        let end = find_closing_brace(placeholder)
            .with_context(|| format!("{template:.80?} has a placeholder without its end"))?;
        let expression = placeholder[..end].split_once(':').map_or(default, |(_, expression)| expression);
        regex.extend([regex_syntax::escape(literal).as_str(), "(?:", expression, ")"]);
        rest = &placeholder[end + 1..];
    }
    regex.push_str(&regex_syntax::escape(rest));
    Ok(regex)
}

/// Returns the position of the brace that closes a placeholder, in the text after its opening brace. The
/// placeholder can contain braces itself, as in `{id:[0-9]{4}}`.
fn find_closing_brace(text: &str) -> Option<usize> {
    let mut depth = 1;
    for (position, character) in text.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth == 1 => return Some(position),
            '}' => depth -= 1,
            _ => {}
        }
    }
    None
}
