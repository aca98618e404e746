//! Parses the rules of Traefik 2 and 3, such as ``Host(`example.org`) && PathPrefix(`/api`)``.

use std::net::IpAddr;

use ipnet::IpNet;

use super::{
    Rule,
    template::{convert_template, has_placeholder},
};
use crate::host::parse_host;

/// Largest length of a rule or a regular expression, in bytes.
const MAX_LENGTH: usize = 8192;
/// Largest number of nested parentheses and negations. JSON parsers limit the depth of what they read.
const MAX_DEPTH: usize = 8;

/// Version of Traefik for which a rule is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// A value with a placeholder is of version 2, and any other of version 3.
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
pub fn parse_rule(text: &str, syntax: Syntax) -> Result<Rule, String> {
    if text.len() > MAX_LENGTH {
        return Err(format!("it is longer than {MAX_LENGTH} bytes"));
    }
    let mut parser = Parser { rest: text, syntax };
    let rule = parser.parse_any(0)?;
    if parser.rest.trim().is_empty() { Ok(rule) } else { Err(parser.describe_unexpected("&& or ||")) }
}

/// Checks a regular expression.
///
/// # Errors
/// Returns the cause if it is invalid.
pub fn check_regex(text: &str) -> Result<String, String> {
    if text.len() > MAX_LENGTH {
        return Err(format!("a regular expression is longer than {MAX_LENGTH} bytes"));
    }
    let cause = match regex_syntax::Parser::new().parse(text) {
        Ok(_) => return Ok(text.to_owned()),
        Err(regex_syntax::Error::Parse(error)) => error.kind().to_string(),
        Err(regex_syntax::Error::Translate(error)) => error.kind().to_string(),
        Err(error) => error.to_string(),
    };
    Err(format!("{text:.80?} is no regular expression: {cause}"))
}

/// Parses an IP address or a range of them.
///
/// # Errors
/// If the text is neither.
pub fn parse_range(text: &str) -> Result<IpNet, String> {
    let range = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    range.map_err(|_| format!("{text:.80?} is no IP address and no range such as 10.0.0.0/8"))
}

struct Parser<'a> {
    rest: &'a str,
    syntax: Syntax,
}

impl Parser<'_> {
    fn accept(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn expect(&mut self, token: &str) -> Result<(), String> {
        if self.accept(token) { Ok(()) } else { Err(self.describe_unexpected(token)) }
    }

    fn describe_unexpected(&self, expected: &str) -> String {
        match self.rest.trim() {
            "" => format!("{expected} is missing at the end"),
            rest => format!("expected {expected} before {:?}", rest.chars().take(30).collect::<String>()),
        }
    }

    fn parse_any(&mut self, depth: usize) -> Result<Rule, String> {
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

    fn parse_condition(&mut self, depth: usize) -> Result<Rule, String> {
        if depth > MAX_DEPTH {
            return Err(format!("it is nested more than {MAX_DEPTH} times"));
        }
        if self.accept("!") {
            return Ok(Rule::Not(Box::new(self.parse_condition(depth + 1)?)));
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
        create_matcher(name, &values, self.syntax)
    }

    fn parse_value(&mut self) -> Result<String, String> {
        if self.accept("`") {
            let (value, rest) = self.rest.split_once('`').ok_or("a backtick (`) is missing at the end")?;
            self.rest = rest;
            return Ok(value.to_owned());
        }
        if !self.accept("\"") {
            return Err(self.describe_unexpected("a value in backticks (`)"));
        }
        let (mut value, mut characters) = (String::new(), self.rest.chars());
        loop {
            match characters.next().ok_or("a quote (\") is missing at the end")? {
                '"' => break,
                '\\' => match characters.next() {
                    Some(escaped @ ('"' | '\\')) => value.push(escaped),
                    _ => {
                        return Err(
                            "a value in quotes has an unknown escape; write it in backticks (`)".to_owned()
                        );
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

fn create_matcher(name: &str, values: &[String], syntax: Syntax) -> Result<Rule, String> {
    let is_template = |value: &str| syntax != Syntax::Third && has_placeholder(value);
    // Version 2 allows several values, of which one must match.
    let match_any = |create: &dyn Fn(&str) -> Result<Rule, String>| {
        Ok(combine(values.iter().map(|value| create(value)).collect::<Result<_, String>>()?, Rule::Any))
    };
    let match_path = |end: &str, create: fn(String) -> Rule| {
        match_any(&|path| match path {
            _ if !path.starts_with('/') => Err(format!("the path {path:.80?} does not begin with /")),
            _ if is_template(path) => {
                Ok(Rule::PathRegex(check_regex(&(convert_template(path, "[^/]+")? + end))?))
            }
            _ => Ok(create(path.to_owned())),
        })
    };
    match (name.to_ascii_lowercase().as_str(), values) {
        ("host" | "hostheader", _) => match_any(&|host| Ok(Rule::Host(parse_host(host)?))),
        ("hostregexp", _) => match_any(&|host| match is_template(host) || syntax == Syntax::Second {
            true => Ok(Rule::HostRegex(check_regex(&format!("(?i){}$", convert_template(host, "[^.]+")?))?)),
            false => Ok(Rule::HostRegex(check_regex(host)?)),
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
        ("query", _) if syntax != Syntax::Third && values.iter().all(|pair| pair.contains('=')) => {
            let pairs = values.iter().filter_map(|pair| pair.split_once('='));
            let create = |(key, value): (&str, &str)| match is_template(value) {
                true => Ok(Rule::QueryRegex(
                    key.to_owned(),
                    check_regex(&(convert_template(value, ".*")? + "$"))?,
                )),
                false => Ok(Rule::Query(key.to_owned(), value.to_owned())),
            };
            Ok(combine(pairs.map(create).collect::<Result<_, String>>()?, Rule::All))
        }
        ("query", [key]) => Ok(Rule::Query(key.clone(), String::new())),
        ("query", [key, value]) => Ok(Rule::Query(key.clone(), value.clone())),
        ("queryregexp", [key, value]) => Ok(Rule::QueryRegex(key.clone(), check_regex(value)?)),
        ("header" | "headers" | "headerregexp" | "headersregexp" | "query" | "queryregexp", _) => {
            Err(format!("{name} needs a name and a value"))
        }
        _ => Err(format!("{name:.40} is no known matcher")),
    }
}
