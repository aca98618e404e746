//! Parses the rules of Traefik 2 and 3, such as ``Host(`example.org`) && PathPrefix(`/api`)``, by recursive
//! descent:
//!
//! ```text
//! rule      = condition { "&&" condition } { "||" rule }
//! condition = "!" condition | "(" rule ")" | Matcher "(" value { "," value } ")"
//! ```
//!
//! [`estimate_rule`] runs the same parser leniently on an invalid rule. The result blocks the requests that
//! the rule may have been meant to protect. An empty `Rule::All` matches every request, and an empty
//! `Rule::Any` none.

use std::net::IpAddr;

use anyhow::{Context, Result, anyhow, bail, ensure};
use ipnet::IpNet;

use super::{
    Rule,
    go_syntax::translate_regex,
    template::{convert_template, has_placeholder},
};
use crate::host::parse_host;

/// Largest length of a rule or a regular expression, in bytes.
const MAX_LENGTH: usize = 8192;
/// Largest number of nested parentheses and negations. Rules are sent as JSON, whose parsers limit the depth.
const MAX_DEPTH: usize = 8;
/// Largest number of hosts that are taken from an invalid rule.
const MAX_GUESSED_HOSTS: usize = 1000;

/// Version of Traefik for which a rule is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// Decided for each value: version 2 if it has a placeholder such as `{id}`, and otherwise version 3.
    Detected,
    /// Version 2.
    Second,
    /// Version 3.
    Third,
}

/// Parses a rule.
///
/// # Errors
/// Returns the cause if it is invalid.
pub fn parse_rule(text: &str, syntax: Syntax) -> Result<Rule> {
    Parser { rest: text, syntax, is_lenient: false, is_negated: false }.parse_all()
}

/// Returns a rule that matches all requests that an invalid rule may be meant for.
///
/// * An invalid matcher is replaced so that the rule becomes wider: it matches every request, or none if it
///   is negated. The exception is an invalid `Host` that is not negated, which matches only the hosts that
///   can be found in its values.
/// * If the structure is invalid, the result matches the hosts that can be found in the text, or all requests
///   if there are none.
#[must_use]
pub fn estimate_rule(text: &str, syntax: Syntax) -> Rule {
    if let Ok(rule) = (Parser { rest: text, syntax, is_lenient: true, is_negated: false }).parse_all() {
        return rule;
    }
    // The argument of each `Host(` ends at the next parenthesis or operator.
    let text = text.to_ascii_lowercase().replace(' ', "");
    let arguments = text.split("host(").skip(1).filter_map(|rest| rest.split([')', '(', '&', '|']).next());
    let hosts: Vec<Rule> = arguments.flat_map(guess_hosts).take(MAX_GUESSED_HOSTS).collect();
    if hosts.is_empty() { Rule::All(Vec::new()) } else { Rule::Any(hosts) }
}

/// Returns the hosts in a text such as `https://a.example.org:8080` or `'a', 'b'`.
fn guess_hosts(text: &str) -> impl Iterator<Item = Rule> {
    text.split([',', ' ', '`', '\'', '"']).filter_map(|word| {
        let address = word.rsplit("://").next()?;
        parse_host(address.split([':', '/']).next()?).ok().map(Rule::Host)
    })
}

/// Checks a regular expression in the syntax of Go, and returns it in the syntax of the crate `regex`.
///
/// # Errors
/// Returns the cause if it is invalid.
pub fn check_regex(text: &str) -> Result<String> {
    ensure!(text.len() <= MAX_LENGTH, "a regular expression is longer than {MAX_LENGTH} bytes");
    let translated = translate_regex(text);
    let cause = match regex_syntax::Parser::new().parse(&translated) {
        Ok(_) => return Ok(translated),
        Err(regex_syntax::Error::Parse(error)) => error.kind().to_string(),
        Err(regex_syntax::Error::Translate(error)) => error.kind().to_string(),
        Err(error) => error.to_string(),
    };
    Err(anyhow!("{text:.80?} is no regular expression: {cause}"))
}

/// Parses an IP address or a range of them.
///
/// # Errors
/// If the text is neither.
pub fn parse_range(text: &str) -> Result<IpNet> {
    let range = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    range.map_err(|_| anyhow!("{text:.80?} is no IP address and no range such as 10.0.0.0/8"))
}

struct Parser<'a> {
    rest: &'a str,
    syntax: Syntax,
    /// True if an invalid matcher widens the rule, instead of being an error.
    is_lenient: bool,
    /// True within an odd number of negations.
    is_negated: bool,
}

impl Parser<'_> {
    fn parse_all(mut self) -> Result<Rule> {
        ensure!(self.rest.len() <= MAX_LENGTH, "it is longer than {MAX_LENGTH} bytes");
        let rule = self.parse_any(0)?;
        if self.rest.trim().is_empty() { Ok(rule) } else { Err(self.describe_unexpected("&& or ||")) }
    }

    fn accept(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        let Some(rest) = self.rest.strip_prefix(token) else { return false };
        self.rest = rest;
        true
    }

    fn expect(&mut self, token: &str) -> Result<()> {
        if self.accept(token) { Ok(()) } else { Err(self.describe_unexpected(token)) }
    }

    fn describe_unexpected(&self, expected: &str) -> anyhow::Error {
        match self.rest.trim() {
            "" => anyhow!("{expected} is missing at the end"),
            rest => anyhow!("expected {expected} before {:?}", rest.chars().take(30).collect::<String>()),
        }
    }

    fn parse_any(&mut self, depth: usize) -> Result<Rule> {
        let mut alternatives = Vec::new();
        while alternatives.is_empty() || self.accept("||") {
            let mut conditions = Vec::new();
            while conditions.is_empty() || self.accept("&&") {
                conditions.push(self.parse_condition(depth)?);
            }
            alternatives.push(combine(conditions, Rule::All));
        }
        Ok(combine(alternatives, Rule::Any))
    }

    fn parse_condition(&mut self, depth: usize) -> Result<Rule> {
        ensure!(depth <= MAX_DEPTH, "it is nested more than {MAX_DEPTH} times");
        if self.accept("!") {
            self.is_negated = !self.is_negated;
            let rule = self.parse_condition(depth + 1)?;
            self.is_negated = !self.is_negated;
            return Ok(Rule::Not(Box::new(rule)));
        }
        if self.accept("(") {
            let rule = self.parse_any(depth + 1)?;
            return self.expect(")").map(|()| rule);
        }
        let length = self.rest.bytes().take_while(u8::is_ascii_alphabetic).count();
        if length == 0 {
            return Err(self.describe_unexpected("a matcher such as Host"));
        }
        let (name, rest) = self.rest.split_at(length);
        self.rest = rest;
        self.expect("(")?;
        let mut values = vec![self.parse_value()?];
        while self.accept(",") && !self.rest.trim_start().starts_with(')') {
            values.push(self.parse_value()?);
        }
        self.expect(")")?;
        match create_matcher(name, &values, self.syntax) {
            Err(_) if self.is_lenient => Ok(self.replace_invalid_matcher(name, &values)),
            result => result,
        }
    }

    /// Returns a replacement for an invalid matcher, with which the whole rule matches all requests that it
    /// may have been meant for.
    fn replace_invalid_matcher(&self, name: &str, values: &[String]) -> Rule {
        if self.is_negated {
            // This never matches, so its negation always does.
            Rule::Any(Vec::new())
        } else if name.eq_ignore_ascii_case("host") {
            // Only the hosts that can be guessed match. So an empty host, as from an unset variable, does not
            // block all hosts.
            Rule::Any(values.iter().flat_map(|value| guess_hosts(value)).collect())
        } else {
            Rule::All(Vec::new())
        }
    }

    fn parse_value(&mut self) -> Result<String> {
        if self.accept("`") {
            let (value, rest) = self.rest.split_once('`').context("a backtick (`) is missing at the end")?;
            self.rest = rest;
            return Ok(value.to_owned());
        }
        if !self.accept("\"") {
            return Err(self.describe_unexpected("a value in backticks (`)"));
        }
        let mut value = String::new();
        let mut characters = self.rest.chars();
        loop {
            match characters.next().context("a quote (\") is missing at the end")? {
                '"' => break,
                '\\' => match characters.next() {
                    Some(escaped @ ('"' | '\\')) => value.push(escaped),
                    _ => {
                        bail!("a value in quotes has an unknown escape; write it in backticks (`)");
                    }
                },
                character => value.push(character),
            }
        }
        self.rest = characters.as_str();
        Ok(value)
    }
}

fn combine(mut rules: Vec<Rule>, join: fn(Vec<Rule>) -> Rule) -> Rule {
    if rules.len() == 1 { rules.remove(0) } else { join(rules) }
}

/// Returns the rule for a matcher such as `Host` with its values. A template is a value with a placeholder of
/// Traefik 2, such as `/users/{id}`.
fn create_matcher(name: &str, values: &[String], syntax: Syntax) -> Result<Rule> {
    let is_template = |value: &str| syntax != Syntax::Third && has_placeholder(value);
    // Version 2 allows several values, of which one must match.
    let match_any = |create: &dyn Fn(&str) -> Result<Rule>| {
        Ok(combine(values.iter().map(|value| create(value)).collect::<Result<_>>()?, Rule::Any))
    };
    // `anchor` ends the regular expression for a path with placeholders.
    let match_path = |anchor: &str, create: fn(String) -> Rule| {
        match_any(&|path| {
            ensure!(path.starts_with('/'), "the path {path:.80?} does not begin with /");
            if is_template(path) {
                Ok(Rule::PathRegex(check_regex(&(convert_template(path, "[^/]+")? + anchor))?))
            } else {
                Ok(create(path.to_owned()))
            }
        })
    };
    match (name.to_ascii_lowercase().as_str(), values) {
        ("host" | "hostheader", _) => match_any(&|host| {
            if host == "*" { Ok(Rule::All(Vec::new())) } else { parse_host(host).map(Rule::Host) }
        }),
        ("hostregexp", _) => match_any(&|host| {
            if is_template(host) || syntax == Syntax::Second {
                Ok(Rule::HostRegex(check_regex(&format!("(?i){}$", convert_template(host, "[^.]+")?))?))
            } else {
                Ok(Rule::HostRegex(check_regex(host)?))
            }
        }),
        ("path", _) => match_path("$", Rule::Path),
        ("pathprefix", _) => match_path("", Rule::PathPrefix),
        ("pathregexp", _) => match_any(&|path| Ok(Rule::PathRegex(check_regex(path)?))),
        ("method", _) => match_any(&|method| Ok(Rule::Method(method.to_ascii_uppercase()))),
        ("clientip", _) => match_any(&|range| Ok(Rule::ClientAddress(parse_range(range)?))),
        ("header" | "headers", [key, value]) => Ok(Rule::Header(key.to_ascii_lowercase(), value.clone())),
        ("headerregexp" | "headersregexp", [key, value]) => {
            Ok(Rule::HeaderRegex(key.to_ascii_lowercase(), check_regex(value)?))
        }
        // Version 2 writes ``Query(`a=1`, `b=2`)``, where all pairs must match. Version 3 writes ``Query(`a`,
        // `1`)``.
        ("query", _) if syntax != Syntax::Third && values.iter().all(|pair| pair.contains('=')) => {
            let pairs = values.iter().filter_map(|pair| pair.split_once('='));
            let create = |(key, value): (&str, &str)| {
                if is_template(value) {
                    Ok(Rule::QueryRegex(
                        key.to_owned(),
                        check_regex(&(convert_template(value, ".*")? + "$"))?,
                    ))
                } else {
                    Ok(Rule::Query(key.to_owned(), value.to_owned()))
                }
            };
            Ok(combine(pairs.map(create).collect::<Result<_>>()?, Rule::All))
        }
        ("query", [key]) => Ok(Rule::Query(key.clone(), String::new())),
        ("query", [key, value]) => Ok(Rule::Query(key.clone(), value.clone())),
        ("queryregexp", [key, value]) => Ok(Rule::QueryRegex(key.clone(), check_regex(value)?)),
        ("header" | "headers" | "headerregexp" | "headersregexp" | "query" | "queryregexp", _) => {
            Err(anyhow!("{name} needs a name and a value"))
        }
        _ => Err(anyhow!("{name:.40} is no known matcher")),
    }
}
