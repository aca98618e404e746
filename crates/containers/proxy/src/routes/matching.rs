//! Decides whether a request matches a rule.

use std::net::IpAddr;

use http::request::Parts;
use regex::Regex;
use wharf_routes::{host::covers, rule::Rule};

/// Request, as rules see it.
pub(crate) struct MatchInput<'a> {
    pub(crate) head: &'a Parts,
    /// In lower case, without the port.
    pub(crate) host: &'a str,
    /// Path after percent-decoding.
    pub(crate) path: &'a str,
    pub(crate) address: IpAddr,
}

impl MatchInput<'_> {
    pub(super) fn matches(&self, rule: &Rule<Regex>) -> bool {
        match rule {
            Rule::All(rules) => rules.iter().all(|rule| self.matches(rule)),
            Rule::Any(rules) => rules.iter().any(|rule| self.matches(rule)),
            Rule::Not(rule) => !self.matches(rule),
            Rule::Host(pattern) => covers(pattern, self.host),
            Rule::HostRegex(regex) => regex.is_match(self.host),
            Rule::Path(path) => self.path == path,
            Rule::PathPrefix(prefix) => self.path.starts_with(prefix.as_str()),
            Rule::PathRegex(regex) => regex.is_match(self.path),
            Rule::Method(method) => self.head.method.as_str() == method,
            Rule::Header(name, wanted) => self.has_header(name, |value| value == wanted),
            Rule::HeaderRegex(name, regex) => self.has_header(name, |value| regex.is_match(value)),
            Rule::Query(name, wanted) => self.has_parameter(name, |value| value == wanted),
            Rule::QueryRegex(name, regex) => self.has_parameter(name, |value| regex.is_match(value)),
            Rule::ClientAddress(range) => range.contains(&self.address),
        }
    }

    fn has_header(&self, name: &str, is_wanted: impl Fn(&str) -> bool) -> bool {
        self.head
            .headers
            .get_all(name)
            .iter()
            .any(|value| is_wanted(&String::from_utf8_lossy(value.as_bytes())))
    }

    fn has_parameter(&self, name: &str, is_wanted: impl Fn(&str) -> bool) -> bool {
        form_urlencoded::parse(self.head.uri.query().unwrap_or_default().as_bytes())
            .any(|(key, value)| key == name && is_wanted(&value))
    }
}
