//! Middlewares that change the path of a request, or redirect it.

use anyhow::Result;
use http::{HeaderValue, StatusCode, request::Parts};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use regex::Regex;
use wharf_routes::step::Replacement;

use super::Outcome;
use crate::{
    request::{Exchange, Refusal, create_redirect, normalize_path, replace_path},
    routes::compile_regex,
};

/// Characters that are percent-encoded in a changed path. A configured prefix or replacement may contain
/// them, but the path of a URL may not.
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

/// Result of a middleware that changes the path.
struct PathChange<'a> {
    new_path: String,
    /// Name and value of a header that tells the task about the original path.
    header: Option<(&'static str, &'a str)>,
}

impl<'a> PathChange<'a> {
    /// Removes the first `length` bytes of a path.
    fn strip(path: &'a str, length: usize) -> Self {
        PathChange {
            new_path: path[length..].to_owned(),
            header: Some(("x-forwarded-prefix", &path[..length])),
        }
    }

    fn apply(&self, head: &mut Parts) -> Result<(), Refusal> {
        let path = format!("/{}", utf8_percent_encode(self.new_path.trim_start_matches('/'), UNSAFE_IN_PATH));
        // The change can create a `..` segment, so the path is checked again. For example, stripping `/api`
        // from `/api../admin` leaves `/../admin`.
        if path.split('/').any(|segment| percent_decode_str(segment).eq(*b".."))
            || normalize_path(&path).is_err()
        {
            return Err(Refusal::new(StatusCode::BAD_REQUEST, "the changed path has the segment .."));
        }
        replace_path(head, &path)?;
        if let Some((name, text)) = self.header
            && let Ok(value) = HeaderValue::from_bytes(text.as_bytes())
        {
            head.headers.append(name, value);
        }
        Ok(())
    }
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

    /// Returns a redirect, or changes the path of the request and returns `None`.
    pub(super) fn apply(&self, exchange: &mut Exchange<'_>) -> Outcome {
        let Exchange { head, origin, options, .. } = exchange;
        let uri = head.uri.clone();
        let path = uri.path();
        let current_url = || origin.format_url(origin.scheme(), origin.port(), &uri);
        // A redirect to the current URL would loop, so the request continues instead.
        let redirect = |url: &str, is_permanent| {
            (url != current_url()).then(|| create_redirect(head, url, is_permanent)).transpose()
        };
        let change = match self {
            Rewrite::RedirectScheme { scheme, port: None, .. } if scheme == origin.scheme() => None,
            Rewrite::RedirectScheme { scheme, port, is_permanent } => {
                let port =
                    port.unwrap_or(if scheme == "https" { options.https_port } else { options.http_port });
                return redirect(&origin.format_url(scheme, port, &uri), *is_permanent);
            }
            Rewrite::Redirect { regex, text, is_permanent } => {
                return redirect(&regex.replace_all(&current_url(), text), *is_permanent);
            }
            Rewrite::StripPrefix(prefixes) => prefixes
                .iter()
                .find_map(|prefix| measure_prefix(path, prefix))
                .map(|length| PathChange::strip(path, length)),
            Rewrite::StripRegex(regexes) => regexes
                .iter()
                .find_map(|regex| regex.find(path).filter(|found| found.start() == 0 && !found.is_empty()))
                .map(|found| PathChange::strip(path, found.end())),
            Rewrite::AddPrefix(prefix) => {
                Some(PathChange { new_path: format!("{prefix}{path}"), header: None })
            }
            Rewrite::Replace { regex, text } => regex.is_match(path).then(|| PathChange {
                new_path: regex.replace_all(path, text).into_owned(),
                header: Some(("x-replaced-path", path)),
            }),
        };
        if let Some(change) = change {
            change.apply(head)?;
        }
        Ok(None)
    }
}

/// Returns how many bytes at the start of a percent-encoded path decode to `prefix`, or `None` if the path
/// does not start with it. For the prefix `/a b`, the path `/a%20b/c` gives 6.
fn measure_prefix(path: &str, prefix: &str) -> Option<usize> {
    let mut length = 0;
    for wanted in prefix.bytes() {
        let rest = path.as_bytes().get(length..)?;
        let is_encoded = rest
            .get(..3)
            .is_some_and(|code| code[0] == b'%' && percent_encoding::percent_decode(code).eq([wanted]));
        if is_encoded {
            length += 3;
        } else if rest.first() == Some(&wanted) {
            length += 1;
        } else {
            return None;
        }
    }
    path.is_char_boundary(length).then_some(length)
}
