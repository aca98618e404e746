//! Conditions that select the requests of a route.

mod coverage;
mod go_syntax;
mod parse;
mod template;

pub use parse::{Syntax, check_regex, estimate_rule, parse_range, parse_rule};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// Condition for a request. `R` is the type of its regular expressions: text in the routing table, and
/// compiled in the proxy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rule<R = String> {
    /// All of these hold.
    All(Vec<Rule<R>>),
    /// One of these holds.
    Any(Vec<Rule<R>>),
    /// This does not hold.
    Not(Box<Rule<R>>),
    /// The host has this name, or this wildcard covers it.
    Host(String),
    /// The host matches.
    HostRegex(R),
    /// The path equals this text.
    Path(String),
    /// The path begins with this text.
    PathPrefix(String),
    /// The path matches.
    PathRegex(R),
    /// The method equals this text.
    Method(String),
    /// A header with this name has this value.
    Header(String, String),
    /// A header with this name matches.
    HeaderRegex(String, R),
    /// A parameter with this name has this value.
    Query(String, String),
    /// A parameter with this name matches.
    QueryRegex(String, R),
    /// The connection comes from this range.
    ClientAddress(IpNet),
}

impl<R> Rule<R> {
    /// Returns the hosts to which the rule is limited: names and wildcards that cover every request that can
    /// match. Returns `None` if requests for any host may match.
    #[must_use]
    pub fn find_host_limit(&self) -> Option<Vec<&str>> {
        match self {
            Rule::Host(host) => Some(vec![host]),
            // One limited condition limits a conjunction, but a disjunction is only limited if all its
            // alternatives are.
            Rule::All(rules) => rules.iter().find_map(Rule::find_host_limit),
            Rule::Any(rules) => {
                Some(rules.iter().map(Rule::find_host_limit).collect::<Option<Vec<_>>>()?.concat())
            }
            _ => None,
        }
    }

    /// Returns the hosts that the rule asks for by their names.
    #[must_use]
    pub fn list_hosts(&self) -> Vec<&str> {
        match self {
            Rule::Host(host) => vec![host],
            Rule::All(rules) | Rule::Any(rules) => rules.iter().flat_map(Rule::list_hosts).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the same rule with another form of the regular expressions.
    ///
    /// # Errors
    /// If `convert` fails.
    pub fn convert_regexes<T, E>(&self, convert: &impl Fn(&R) -> Result<T, E>) -> Result<Rule<T>, E> {
        let convert_all = |rules: &[Rule<R>]| {
            rules.iter().map(|rule| rule.convert_regexes(convert)).collect::<Result<_, E>>()
        };
        Ok(match self {
            Rule::All(rules) => Rule::All(convert_all(rules)?),
            Rule::Any(rules) => Rule::Any(convert_all(rules)?),
            Rule::Not(rule) => Rule::Not(Box::new(rule.convert_regexes(convert)?)),
            Rule::Host(host) => Rule::Host(host.clone()),
            Rule::HostRegex(regex) => Rule::HostRegex(convert(regex)?),
            Rule::Path(path) => Rule::Path(path.clone()),
            Rule::PathPrefix(prefix) => Rule::PathPrefix(prefix.clone()),
            Rule::PathRegex(regex) => Rule::PathRegex(convert(regex)?),
            Rule::Method(method) => Rule::Method(method.clone()),
            Rule::Header(name, value) => Rule::Header(name.clone(), value.clone()),
            Rule::HeaderRegex(name, regex) => Rule::HeaderRegex(name.clone(), convert(regex)?),
            Rule::Query(name, value) => Rule::Query(name.clone(), value.clone()),
            Rule::QueryRegex(name, regex) => Rule::QueryRegex(name.clone(), convert(regex)?),
            Rule::ClientAddress(range) => Rule::ClientAddress(*range),
        })
    }
}
