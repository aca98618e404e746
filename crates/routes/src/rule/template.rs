//! Converts the placeholders of Traefik 2, such as `/users/{id:[0-9]+}`, to regular expressions.

use anyhow::{Context, Result};

/// Returns whether a text has a placeholder. Its name begins with a letter, unlike a repetition such as
/// `{2,3}`.
pub(super) fn has_placeholder(text: &str) -> bool {
    text.match_indices('{').any(|(index, _)| {
        let is_escape = [r"\", r"\p", r"\P", r"\x"].iter().any(|escape| text[..index].ends_with(escape));
        !is_escape && text[index + 1..].starts_with(|next: char| next.is_ascii_alphabetic() || next == '_')
    })
}

/// Returns a regular expression for the beginning of a text. A placeholder without an expression stands for
/// `default`.
pub(super) fn convert_template(template: &str, default: &str) -> Result<String> {
    let mut regex = "^".to_owned();
    let mut rest = template;
    while let Some((literal, placeholder)) = rest.split_once('{') {
        // The expression in a placeholder can contain braces itself, as in `{id:[0-9]{4}}`.
        let mut depth = 1;
        let end = placeholder.find(|character| {
            depth += i32::from(character == '{') - i32::from(character == '}');
            depth == 0
        });
        let end = end.with_context(|| format!("{template:.80?} has a placeholder without its end"))?;
        let expression = placeholder[..end].split_once(':').map_or(default, |(_, expression)| expression);
        regex.extend([regex_syntax::escape(literal).as_str(), "(?:", expression, ")"]);
        rest = &placeholder[end + 1..];
    }
    regex.push_str(&regex_syntax::escape(rest));
    Ok(regex)
}
