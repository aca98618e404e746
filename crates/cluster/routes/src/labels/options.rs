//! The labels of one router, backend or middleware, and parsers for their values.
//!
//! [`Options`] stores labels under *keys*: their lower-case names without the prefix that was already
//! matched. After `take_groups("traefik.http.routers.")`, the label `traefik.http.routers.shop.rule` has the
//! key `rule` in the group `shop`. Parsers remove the keys that they know. The remaining labels cause a
//! warning (`report_rest`), or an error if they may protect a route (`refuse_rest`).

use std::collections::BTreeMap;

use anyhow::{Context, Result, anyhow, bail};

use super::{LabelProblem, is_traefik_label};

/// Labels that are not read yet, by key.
#[derive(Clone, Debug, Default)]
pub(super) struct Options<'a> {
    /// Full name and value of each label.
    labels: BTreeMap<String, (&'a str, &'a str)>,
    /// Full name of one of the labels, which is named in problems that concern the whole group.
    pub(super) any_label: &'a str,
    /// Problems that leave the rest usable. They are reported with the labels that were not taken.
    pub(super) warnings: Vec<LabelProblem>,
}

impl<'a> Options<'a> {
    /// Collects labels. If a name occurs twice, the last label wins.
    pub(super) fn new(labels: impl Iterator<Item = (&'a String, &'a String)>) -> Self {
        let labels = labels.map(|(name, value)| (name.to_ascii_lowercase(), (name.as_str(), value.trim())));
        Options { labels: labels.collect(), ..Options::default() }
    }

    /// Returns the full name of the label with this key.
    pub(super) fn find_label(&self, key: &str) -> Option<&'a str> {
        self.labels.get(key).map(|(label, _)| *label)
    }

    /// Removes a label, and returns its value unless it is empty.
    pub(super) fn take(&mut self, key: &str) -> Option<&'a str> {
        self.labels.remove(key).map(|(_, value)| value).filter(|value| !value.is_empty())
    }

    /// Removes labels that ask for what the proxy does anyway.
    pub(super) fn ignore(&mut self, keys: &[&str]) {
        self.labels.retain(|key, _| !keys.contains(&key.as_str()));
    }

    /// Removes a label if its value changes nothing.
    pub(super) fn ignore_value(&mut self, key: &str, is_default: impl Fn(&str) -> bool) {
        self.labels.retain(|other, (_, value)| other != key || !is_default(value));
    }

    /// Removes a flag if it has the value that the proxy follows anyway.
    pub(super) fn ignore_flag(&mut self, key: &str, fixed: bool) {
        self.ignore_value(key, |value| parse_flag(value).is_ok_and(|flag| flag == fixed));
    }

    /// Removes a label that the proxy does not support, and adds a warning. This is only for labels that do
    /// not protect a route.
    pub(super) fn warn(&mut self, key: &str) {
        if let Some((label, _)) = self.labels.remove(key) {
            self.warnings.push(describe_ineffective(label));
        }
    }

    /// Removes a label, and parses its value. Returns `None` if the label is missing or empty.
    pub(super) fn parse<T>(
        &mut self,
        key: &str,
        parse: impl Fn(&str) -> Result<T>,
    ) -> Result<Option<T>, LabelProblem> {
        let label = self.find_label(key).unwrap_or_default();
        self.take(key).map(parse).transpose().map_err(|cause| describe_invalid(label, &cause))
    }

    pub(super) fn parse_flag(&mut self, key: &str) -> Result<bool, LabelProblem> {
        Ok(self.parse(key, parse_flag)?.unwrap_or(false))
    }

    pub(super) fn require<T>(
        &mut self,
        key: &str,
        parse: impl Fn(&str) -> Result<T>,
    ) -> Result<T, LabelProblem> {
        self.parse(key, parse)?.ok_or_else(|| self.describe_missing(key))
    }

    pub(super) fn describe_missing(&self, key: &str) -> LabelProblem {
        LabelProblem::new(
            self.any_label,
            format!("needs a value for {key}"),
            "add it, or check the variable in it",
        )
    }

    /// Removes and parses a list. It can be written as `key=a,b`, or as `key[0]=a` and `key[1]=b`.
    pub(super) fn parse_list<T>(
        &mut self,
        key: &str,
        parse: impl Fn(&str) -> Result<T>,
    ) -> Result<Vec<T>, LabelProblem> {
        let mut numbered: Vec<_> = self.take_prefixed(&format!("{key}[")).labels.into_iter().collect();
        // The keys are in alphabetical order, so a stable sort by length puts `10]` after `9]`.
        numbered.sort_by_key(|(index, _)| index.len());
        let lists = self.labels.remove(key).into_iter().chain(numbered.into_iter().map(|(_, label)| label));
        let mut items = Vec::new();
        for (label, list) in lists {
            // Settings from Traefik's files have no prefix `traefik.`. There, a numbered item is a single
            // value, which may contain commas.
            let is_single_value = label.ends_with(']') && !is_traefik_label(label);
            let is_separator = |character: char| character == ',' && !is_single_value;
            for item in list.split(is_separator).map(str::trim).filter(|item| !item.is_empty()) {
                items.push(parse(item).map_err(|cause| describe_invalid(label, &cause))?);
            }
        }
        Ok(items)
    }

    /// Like [`Options::parse_list`], for a list that must not be empty.
    pub(super) fn require_list<T>(
        &mut self,
        key: &str,
        parse: impl Fn(&str) -> Result<T>,
    ) -> Result<Vec<T>, LabelProblem> {
        Some(self.parse_list(key, parse)?)
            .filter(|items| !items.is_empty())
            .ok_or_else(|| self.describe_missing(key))
    }

    /// Removes the labels that begin with a prefix, and returns them without it.
    pub(super) fn take_prefixed(&mut self, prefix: &str) -> Options<'a> {
        let keys = self
            .labels
            .range(prefix.to_owned()..)
            .map(|(key, _)| key)
            .take_while(|key| key.starts_with(prefix));
        let keys: Vec<String> = keys.cloned().collect();
        let taken =
            keys.iter().filter_map(|key| Some((key[prefix.len()..].to_owned(), self.labels.remove(key)?)));
        let labels: BTreeMap<_, _> = taken.collect();
        Options {
            any_label: labels.values().next().map_or(self.any_label, |(label, _)| label),
            labels,
            warnings: Vec::new(),
        }
    }

    /// Removes the labels that begin with a prefix, and groups them by the next part of their names.
    pub(super) fn take_groups(&mut self, prefix: &str) -> BTreeMap<String, Options<'a>> {
        let mut groups: BTreeMap<String, Options<'a>> = BTreeMap::new();
        for (key, (label, value)) in self.take_prefixed(prefix).labels {
            let (name, rest) = key.split_once('.').unwrap_or((&key, ""));
            let group = groups
                .entry(name.to_owned())
                .or_insert_with(|| Options { any_label: label, ..Options::default() });
            group.labels.insert(rest.to_owned(), (label, value));
        }
        groups
    }

    pub(super) fn is_empty(&self) -> bool {
        self.labels.is_empty()
    }

    /// Returns the rest of the name and the full name of each label that was not taken.
    pub(super) fn list_rest(&self) -> impl Iterator<Item = (&str, &'a str)> {
        self.labels.iter().map(|(key, (label, _))| (key.as_str(), *label))
    }

    /// Returns the labels as names and values of headers.
    pub(super) fn into_headers(self) -> Result<Vec<(String, String)>, LabelProblem> {
        let convert = |(name, (label, value)): (String, (&str, &str))| {
            let header = parse_header_name(&name).and_then(|name| Ok((name, parse_header_value(value)?)));
            header.map_err(|cause| describe_invalid(label, &cause))
        };
        self.labels.into_iter().map(convert).collect()
    }

    /// Reports the labels that were not taken.
    pub(super) fn report_rest(&self, problems: &mut Vec<LabelProblem>) {
        problems.extend(self.warnings.iter().cloned());
        problems.extend(self.list_rest().map(|(_, label)| describe_ineffective(label)));
    }

    /// Fails if this label is set, because it would protect a route.
    pub(super) fn refuse(&self, key: &str) -> Result<(), LabelProblem> {
        self.labels.get(key).map_or(Ok(()), |(label, _)| Err(describe_unsupported(label)))
    }

    /// Fails if a label was not taken. This is for labels that may protect a route.
    pub(super) fn refuse_rest(&self) -> Result<(), LabelProblem> {
        self.list_rest().next().map_or(Ok(()), |(_, label)| Err(describe_unsupported(label)))
    }
}

pub(super) fn describe_unsupported(label: &str) -> LabelProblem {
    LabelProblem::new(
        label,
        "is not supported",
        "its routes answer with 503 in Wharf's proxy until you remove it",
    )
}

pub(super) fn describe_ineffective(label: &str) -> LabelProblem {
    LabelProblem::new(label, "is not supported", "it has no effect on Wharf's proxy")
}

fn describe_invalid(label: &str, cause: &anyhow::Error) -> LabelProblem {
    LabelProblem::new(
        label,
        format!("is invalid: {cause:#}"),
        "correct it, so that Wharf's proxy can serve the route",
    )
}

#[allow(clippy::unnecessary_wraps, reason = "it is one of the parsers")]
pub(super) fn parse_text(text: &str) -> Result<String> {
    Ok(text.to_owned())
}

/// Parses the values that programs in Go take for true and false.
pub(super) fn parse_flag(text: &str) -> Result<bool> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Ok(true),
        "0" | "f" | "false" => Ok(false),
        _ => Err(anyhow!("{text:.80?} is neither true nor false")),
    }
}

pub(super) fn parse_number<T: std::str::FromStr>(text: &str) -> Result<T> {
    text.parse().map_err(|_| anyhow!("{text:.80?} is no suitable number"))
}

pub(super) fn parse_port(text: &str) -> Result<u16> {
    text.parse().ok().filter(|port| *port != 0).with_context(|| format!("{text:.80?} is no port"))
}

/// Parses a duration such as `1m30s`, or a number of seconds. Returns milliseconds.
pub(super) fn parse_duration(text: &str) -> Result<u64> {
    let parse = || {
        let mut total = 0u64;
        let mut rest = text;
        while !rest.is_empty() {
            let (number, tail) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
            let (unit, tail) = tail.split_at(tail.bytes().take_while(u8::is_ascii_alphabetic).count());
            let units = [("ms", 1), ("s", 1000), ("", 1000), ("m", 60_000), ("h", 3_600_000)];
            let (_, factor) = units.into_iter().find(|(name, _)| *name == unit)?;
            total = total.checked_add(number.parse::<u64>().ok()?.checked_mul(factor)?)?;
            rest = tail;
        }
        Some(total)
    };
    parse().with_context(|| format!("{text:.80?} is no duration such as 30s or 2m"))
}

pub(super) fn parse_token(text: &str) -> Result<String> {
    let is_token = !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte));
    if is_token { Ok(text.to_owned()) } else { Err(anyhow!("{text:.80?} is no name of a header or cookie")) }
}

pub(super) fn parse_header_name(text: &str) -> Result<String> {
    let name = parse_token(text)?.to_ascii_lowercase();
    // If a middleware set a wrong length, a task would take a part of the body for the next request (request
    // smuggling).
    if matches!(name.as_str(), "content-length" | "transfer-encoding") {
        bail!("only the proxy can set {text}");
    }
    Ok(name)
}

pub(super) fn parse_header_value(text: &str) -> Result<String> {
    // Long policies are often written as multi-line YAML blocks, so line breaks become spaces.
    let value = text.replace(['\r', '\n', '\t'], " ");
    if value.contains(char::is_control) { Err(anyhow!("it has a control character")) } else { Ok(value) }
}
