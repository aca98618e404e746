//! Middlewares that change the path of a request, or redirect it.

use anyhow::Result;
use http::{HeaderValue, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use regex::Regex;
use wharf_routes::step::Replacement;

use super::Outcome;
use crate::{
    request::{Exchange, Refusal, create_redirect, normalize_path, replace_path},
    routes::compile_regex,
};

/// Characters that a label may have, but a path may not.
const UNSAFE_IN_PATH: &AsciiSet = &CONTROLS.add(b' ').add(b'?').add(b'#').add(b'<').add(b'>').add(b'`');

/// Change of a request's URL.
pub(crate) enum Rewrite {
    RedirectScheme { scheme: String, port: Option<u16>, is_permanent: bool },
    Redirect { regex: Regex, text: String, is_permanent: bool },
    StripPrefix(Vec<String>),
    StripRegex(Vec<Regex>),
    AddPrefix(String),
    Replace { regex: Regex, text: String },
}

impl Rewrite {
    pub(super) fn redirect(replacement: &Replacement, is_permanent: bool) -> Result<Self> {
        Ok(Rewrite::Redirect {
            regex: compile_regex(&replacement.regex)?,
            text: replacement.text.clone(),
            is_permanent,
        })
    }

    pub(super) fn strip_regexes(regexes: &[String]) -> Result<Self> {
        regexes.iter().map(|regex| compile_regex(regex)).collect::<Result<_, _>>().map(Rewrite::StripRegex)
    }

    pub(super) fn replace(replacement: &Replacement) -> Result<Self> {
        Ok(Rewrite::Replace { regex: compile_regex(&replacement.regex)?, text: replacement.text.clone() })
    }

    pub(super) fn apply(&self, exchange: &mut Exchange<'_>) -> Outcome {
        let Exchange { head, origin, options, .. } = exchange;
        let uri = head.uri.clone();
        let current = || origin.format_url(origin.scheme(), origin.port(), &head.uri);
        let redirect = |url: &str, is_permanent| {
            (url != current()).then(|| create_redirect(head, url, is_permanent)).transpose()
        };
        let path = uri.path();
        let strip =
            |length: usize| (path[length..].to_owned(), Some(("x-forwarded-prefix", &path[..length])));
        let change = match self {
            Rewrite::RedirectScheme { scheme, port: None, .. } if scheme == origin.scheme() => None,
            Rewrite::RedirectScheme { scheme, port, is_permanent } => {
                let port =
                    port.unwrap_or(if scheme == "https" { options.https_port } else { options.http_port });
                return redirect(&origin.format_url(scheme, port, &uri), *is_permanent);
            }
            Rewrite::Redirect { regex, text, is_permanent } => {
                return redirect(&regex.replace_all(&current(), text), *is_permanent);
            }
            Rewrite::StripPrefix(prefixes) => {
                prefixes.iter().find_map(|prefix| measure_prefix(path, prefix)).map(strip)
            }
            Rewrite::StripRegex(regexes) => regexes
                .iter()
                .find_map(|regex| regex.find(path).filter(|found| found.start() == 0 && !found.is_empty()))
                .map(|found| strip(found.end())),
            Rewrite::AddPrefix(prefix) => Some((format!("{prefix}{path}"), None)),
            Rewrite::Replace { regex, text } => regex
                .is_match(path)
                .then(|| (regex.replace_all(path, text).into_owned(), Some(("x-replaced-path", path)))),
        };
        let Some((changed, header)) = change else { return Ok(None) };
        let changed = format!("/{}", utf8_percent_encode(changed.trim_start_matches('/'), UNSAFE_IN_PATH));
        // `/api../admin` has no segment `..` until its prefix is removed.
        if changed.split('/').any(|segment| percent_decode_str(segment).eq(*b".."))
            || normalize_path(&changed).is_err()
        {
            return Err(Refusal::new(StatusCode::BAD_REQUEST, "the changed path has the segment .."));
        }
        replace_path(head, &changed)?;
        if let Some((name, Ok(value))) =
            header.map(|(name, value)| (name, HeaderValue::from_bytes(value.as_bytes())))
        {
            head.headers.append(name, value);
        }
        Ok(None)
    }
}

/// Returns the length of the beginning of an encoded path that stands for `prefix`.
fn measure_prefix(path: &str, prefix: &str) -> Option<usize> {
    let mut length = 0;
    for wanted in prefix.bytes() {
        let rest = path.as_bytes().get(length..)?;
        let is_encoded = rest
            .get(..3)
            .is_some_and(|code| code[0] == b'%' && percent_encoding::percent_decode(code).eq([wanted]));
        length += if is_encoded { 3 } else { rest.first().filter(|byte| **byte == wanted).map(|_| 1)? };
    }
    path.is_char_boundary(length).then_some(length)
}
