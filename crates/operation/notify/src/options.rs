//! Reads the options in the query of a notification target's URL. Names are case-insensitive, as in shoutrrr,
//! the Go library whose URL formats Wharf accepts. A parser takes each option that it knows, and
//! [`Options::finish`] rejects the rest.

use anyhow::{Result, anyhow, bail, ensure};
use percent_encoding::percent_decode_str;
use url::{Position, Url};

/// Options that have not been read yet.
pub(crate) struct Options(Vec<(String, String)>);

impl Options {
    pub(crate) fn new(url: &Url) -> Self {
        Options(url.query_pairs().map(|(name, value)| (name.to_lowercase(), value.into_owned())).collect())
    }

    /// Removes all options that have one of these names, which are synonyms. Returns the value of the last
    /// one, unless that value is empty.
    pub(crate) fn take(&mut self, names: &[&str]) -> Option<String> {
        let mut found = self.0.extract_if(.., |(name, _)| names.contains(&name.as_str())).collect::<Vec<_>>();
        found.pop().map(|(_, value)| value).filter(|value| !value.is_empty())
    }

    /// Removes an option whose value is a list with commas.
    pub(crate) fn take_list(&mut self, names: &[&str]) -> Vec<String> {
        let list = self.take(names).unwrap_or_default();
        list.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
    }

    /// Removes an option whose value is yes or no.
    pub(crate) fn take_flag(&mut self, names: &[&str], default: bool) -> Result<bool> {
        match self.take(names).map(|value| value.to_lowercase()).as_deref() {
            None => Ok(default),
            Some("yes" | "y" | "true" | "1") => Ok(true),
            Some("no" | "n" | "false" | "0") => Ok(false),
            Some(_) => bail!("the option {} must be yes or no", names.join(" or ")),
        }
    }

    /// Fails if an option was not taken. The options in `ignored` are accepted without effect, because they
    /// only change the appearance of shoutrrr's messages.
    pub(crate) fn finish(mut self, ignored: &[&str]) -> Result<()> {
        ensure!(
            !self.take_flag(
                &["skiptlsverify", "disabletlsverification", "insecureskipverify"],
                /* default */ false
            )?,
            "certificates are always checked; for an authority of your own, use --ca-file"
        );
        match self.0.iter().map(|(name, _)| name.as_str()).find(|name| !ignored.contains(name)) {
            None => Ok(()),
            Some(name) if name.len() <= 24 && name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_') => {
                bail!("the option {name} is not supported; remove it")
            }
            // This name is not quoted, because it may be the rest of a password that contains `&`.
            Some(_) => bail!("an option is not supported; within a value, write & as %26"),
        }
    }
}

/// Returns the HTTP URL of `path` on the host of `url`. It uses TLS unless the option `disabletls` is set.
/// `usage` is the error message for an invalid host.
pub(crate) fn locate_server(url: &Url, options: &mut Options, path: &str, usage: &str) -> Result<Url> {
    let scheme = if options.take_flag(&["disabletls"], /* default */ false)? { "http" } else { "https" };
    let server = &url[Position::BeforeHost..Position::AfterPort];
    ensure!(!server.is_empty(), "{usage}");
    Url::parse(&format!("{scheme}://{server}{path}")).map_err(|_| anyhow!("{usage}"))
}

/// Returns the user and the password of a URL.
pub(crate) fn read_login(url: &Url) -> (String, String) {
    (decode(url.username()), decode(url.password().unwrap_or_default()))
}

pub(crate) fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}
