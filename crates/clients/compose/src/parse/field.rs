//! Typed access to the values of a parsed Compose file. Methods report a value of the wrong type and return
//! `None` or an empty value.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::scalars::convert_scalar;
use crate::report::{Pos, Report};
use crate::schema::{find_similar, join_path};
use crate::tree::{Map, Node, Scalar, Style, Value, is_bool};

/// Keys whose errors quote a text without the values of its variables.
const KEYS_WITH_PASSWORDS: [&str; 6] =
    ["annotations", "args", "driver_opts", "environment", "labels", "options"];

/// Mapping with its path from the root.
pub(super) struct Object<'a> {
    map: &'a Map,
    path: String,
    pos: Pos,
}

/// Value with its path from the root.
pub(super) struct Field<'a> {
    node: &'a Node,
    path: String,
}

impl<'a> Object<'a> {
    pub(super) fn root(map: &'a Map) -> Self {
        let pos = map.values().next().map_or(Pos::UNKNOWN, |entry| entry.key_pos);
        Object { map, path: String::new(), pos }
    }

    pub(super) fn pos(&self) -> Pos {
        self.pos
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// Returns the value of a key. Returns `None` if the value is absent, null or an empty string, which can
    /// result from a variable without a value.
    pub(super) fn field(&self, key: &str) -> Option<Field<'a>> {
        self.raw_field(key).filter(|field| !field.is_blank())
    }

    /// Returns the value of a key for which an empty string is meaningful.
    pub(super) fn raw_field(&self, key: &str) -> Option<Field<'a>> {
        let node = &self.map.get(key)?.value;
        (!node.is_null()).then(|| Field { node, path: join_path(&self.path, key) })
    }

    /// Parses the value of a key. An absent key has the default of its type.
    pub(super) fn parse<T: Default>(
        &self,
        key: &str,
        report: &mut Report,
        parse: impl FnOnce(&Field<'a>, &mut Report) -> T,
    ) -> T {
        self.field(key).map(|field| parse(&field, report)).unwrap_or_default()
    }

    /// Parses a boolean key, which is `false` if it is absent or invalid.
    pub(super) fn parse_flag(&self, key: &str, report: &mut Report) -> bool {
        self.parse(key, report, Field::parse_boolean).unwrap_or(false)
    }

    /// Returns all keys with their positions and values, including nulls.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&'a str, Pos, Field<'a>)> {
        self.map.iter().map(|(key, entry)| {
            (key.as_str(), entry.key_pos, Field { node: &entry.value, path: join_path(&self.path, key) })
        })
    }
}

impl<'a> Field<'a> {
    pub(super) fn pos(&self) -> Pos {
        self.node.pos
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    pub(super) fn is_null(&self) -> bool {
        self.node.is_null()
    }

    /// Returns whether this is an empty string that does not result from a reported error.
    fn is_blank(&self) -> bool {
        matches!(&self.node.value, Value::Scalar(scalar) if scalar.text.is_empty() && scalar.style != Style::Invalid)
    }

    /// Returns whether the value is equivalent to an absent key: an empty mapping, list or text, or `false`.
    pub(super) fn is_empty_value(&self) -> bool {
        match &self.node.value {
            Value::Null => true,
            Value::Scalar(scalar) => matches!(scalar.text.as_str(), "" | "false"),
            Value::List(items) => items.is_empty(),
            Value::Map(map) => map.is_empty(),
        }
    }

    /// Returns whether the text was quoted, is a block scalar or results from interpolation.
    pub(super) fn is_quoted(&self) -> bool {
        matches!(&self.node.value, Value::Scalar(scalar) if scalar.style == Style::Text)
    }

    pub(super) fn is_empty_mapping(&self) -> bool {
        self.node.as_map().is_some_and(Map::is_empty)
    }

    /// Returns whether the value is a list. Some keys accept either a list or a single string.
    pub(super) fn is_list(&self) -> bool {
        matches!(self.node.value, Value::List(_))
    }

    pub(super) fn is_map(&self) -> bool {
        matches!(self.node.value, Value::Map(_))
    }

    pub(super) fn error(&self, report: &mut Report, message: impl Display) {
        report.error(self.node.pos, format!("{}: {message:#}", self.path));
    }

    pub(super) fn error_hint(&self, report: &mut Report, message: impl Display, hint: impl Into<String>) {
        report.error_hint(self.node.pos, format!("{}: {message:#}", self.path), hint);
    }

    /// Reports an error, and returns the result of a parser that has failed.
    pub(super) fn reject<T>(&self, report: &mut Report, message: impl Display) -> Option<T> {
        self.error(report, message);
        None
    }

    pub(super) fn reject_with_hint<T>(
        &self,
        report: &mut Report,
        message: impl Display,
        hint: impl Into<String>,
    ) -> Option<T> {
        self.error_hint(report, message, hint);
        None
    }

    /// Warns about this key. The same warning about several keys is printed once.
    pub(super) fn warn(&self, report: &mut Report, message: &str, hint: impl Into<String>) {
        report.warn_about(self.node.pos, &self.path, message, Some(hint.into()));
    }

    /// Reports a list that is an item of another list. Usually it is a YAML alias whose items should be
    /// added.
    fn report_nested_list(&self, report: &mut Report) {
        let hint = "YAML cannot merge lists: write out the entries";
        self.error_hint(report, "is a list inside a list", hint);
    }

    fn report_unexpected(&self, report: &mut Report, expected: impl Display) {
        let may_be_secret = self.path.split(['.', '[']).any(|key| KEYS_WITH_PASSWORDS.contains(&key));
        let found = match report.find_written(self.node.pos, "") {
            written if may_be_secret && !written.is_empty() => format!("the string {written:?}"),
            _ => self.node.describe(),
        };
        self.error(report, format_args!("expected {expected}, found {found}"));
    }

    pub(super) fn parse_object(&self, report: &mut Report) -> Option<Object<'a>> {
        match &self.node.value {
            Value::Map(map) => Some(Object { map, path: self.path.clone(), pos: self.node.pos }),
            // The path of a list item ends in `]`.
            Value::List(_) if self.path.ends_with(']') => {
                self.report_nested_list(report);
                None
            }
            Value::Null | Value::Scalar(_) | Value::List(_) => {
                self.report_unexpected(report, "a mapping");
                None
            }
        }
    }

    /// Returns the mapping, or `None` for other values, without an error.
    pub(super) fn as_object(&self) -> Option<Object<'a>> {
        let map = self.node.as_map()?;
        Some(Object { map, path: self.path.clone(), pos: self.node.pos })
    }

    /// Like `parse_object`, but returns `None` for null without an error.
    pub(super) fn parse_optional_object(&self, report: &mut Report) -> Option<Object<'a>> {
        if self.is_null() { None } else { self.parse_object(report) }
    }

    /// Returns the items of a list.
    pub(super) fn parse_items(&self, report: &mut Report) -> Vec<Field<'a>> {
        match &self.node.value {
            Value::List(items) => {
                let item = |(index, node)| Field { node, path: format!("{}[{index}]", self.path) };
                items.iter().enumerate().map(item).collect()
            }
            Value::Null | Value::Scalar(_) | Value::Map(_) => {
                self.report_unexpected(report, "a list");
                Vec::new()
            }
        }
    }

    /// Returns the strings in a list.
    pub(super) fn parse_texts(&self, report: &mut Report) -> Vec<String> {
        self.parse_items(report).iter().filter_map(|item| item.parse_text(report)).collect()
    }

    /// Returns the non-empty items of a list. Variables without a value can leave empty items.
    pub(super) fn parse_non_empty_items(&self, report: &mut Report) -> Vec<Field<'a>> {
        let mut items = self.parse_items(report);
        items.retain(|item| !item.is_blank() && !item.is_null());
        items
    }

    /// Returns the text of a scalar without checking its type.
    pub(super) fn raw_text(&self) -> Option<&'a str> {
        self.node.as_text()
    }

    /// Returns a string. Numbers are accepted. Booleans are rejected, because `true` could also mean `yes` or
    /// `1`.
    pub(super) fn parse_text(&self, report: &mut Report) -> Option<String> {
        match &self.node.value {
            Value::Scalar(Scalar { text, style: Style::Plain }) if is_bool(text) => self.reject_with_hint(
                report,
                format_args!("expected a string, found the boolean {text}"),
                format!("write {text:?} in quotes to use a string"),
            ),
            Value::Scalar(scalar) => Some(scalar.text.clone()),
            Value::List(_) if self.path.ends_with(']') => {
                self.report_nested_list(report);
                None
            }
            Value::Null | Value::List(_) | Value::Map(_) => {
                self.report_unexpected(report, "a string");
                None
            }
        }
    }

    /// Returns a string that must not be empty.
    pub(super) fn parse_non_empty_text(&self, report: &mut Report) -> Option<String> {
        let text = self.parse_text(report)?;
        if text.is_empty() {
            return self.reject(report, "must not be empty");
        }
        Some(text)
    }

    pub(super) fn parse_boolean(&self, report: &mut Report) -> Option<bool> {
        match self.node.as_text() {
            Some("true" | "True" | "TRUE") => Some(true),
            Some("false" | "False" | "FALSE") => Some(false),
            Some(text) => match text.to_ascii_lowercase().as_str() {
                "yes" | "on" | "y" | "1" => {
                    self.warn(report, "is read as true", "write true, the only form in YAML 1.2");
                    Some(true)
                }
                "no" | "off" | "n" | "0" => {
                    self.warn(report, "is read as false", "write false, the only form in YAML 1.2");
                    Some(false)
                }
                _ => {
                    self.report_unexpected(report, "true or false");
                    None
                }
            },
            None => {
                self.report_unexpected(report, "true or false");
                None
            }
        }
    }

    /// Returns an integer in decimal, octal (`0` or `0o`) or hexadecimal (`0x`) notation, or one that is
    /// written as `2.0`.
    pub(super) fn parse_integer(&self, report: &mut Report, range: RangeInclusive<i64>) -> Option<i64> {
        let parse = |text| parse_integer(text).or_else(|| parse_whole_float(text));
        let Some(number) = self.node.as_text().and_then(parse) else {
            self.report_unexpected(report, "a whole number");
            return None;
        };
        if range.contains(&number) {
            return Some(number);
        }
        let from = *range.start();
        let to = *range.end();
        if to == i64::MAX {
            self.error(report, format_args!("{number} is too small: the minimum is {from}"));
        } else {
            self.error(report, format_args!("{number} is not between {from} and {to}"));
        }
        None
    }

    pub(super) fn parse_count(&self, report: &mut Report) -> Option<u32> {
        self.parse_integer(report, 0..=i64::from(u32::MAX)).and_then(|number| u32::try_from(number).ok())
    }

    /// Returns a number from 0 to 1.
    pub(super) fn parse_ratio(&self, report: &mut Report) -> Option<f64> {
        let Some(number) = self.node.as_text().and_then(|text| text.parse::<f64>().ok()) else {
            self.report_unexpected(report, "a number");
            return None;
        };
        if !(0.0..=1.0).contains(&number) {
            return self.reject(report, format_args!("{number} is not between 0 and 1"));
        }
        Some(number)
    }

    pub(super) fn parse_duration(&self, report: &mut Report) -> Option<Duration> {
        self.parse_unit(report, "a duration such as 10s", wharf_units::parse_duration)
    }

    pub(super) fn parse_bytes(&self, report: &mut Report) -> Option<u64> {
        self.parse_unit(report, "a size such as 64m", wharf_units::parse_bytes)
    }

    /// Returns a number of CPUs in billionths.
    pub(super) fn parse_cpus(&self, report: &mut Report) -> Option<u64> {
        self.parse_unit(report, "a number of cpus such as 0.5", wharf_units::parse_cpus)
    }

    fn parse_unit<T>(
        &self,
        report: &mut Report,
        expected: &str,
        parse: fn(&str) -> Result<T, wharf_units::UnitError>,
    ) -> Option<T> {
        let Some(text) = self.node.as_text() else {
            self.report_unexpected(report, expected);
            return None;
        };
        match parse(text) {
            Ok(value) => Some(value),
            Err(wharf_units::UnitError::Malformed { expected }) => {
                self.report_unexpected(report, expected);
                None
            }
            Err(error) => self.reject(report, format_args!("{text:?}: {error}")),
        }
    }

    /// Returns the value of one of several keywords.
    pub(super) fn parse_choice<T: Clone>(
        &self,
        report: &mut Report,
        choices: &[(&'static str, T)],
    ) -> Option<T> {
        let text = self.node.as_text();
        let found = text.and_then(|text| choices.iter().find(|(word, _)| *word == text));
        if let Some((_, value)) = found {
            return Some(value.clone());
        }
        let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
        let expected = match words.as_slice() {
            [only] => (*only).to_owned(),
            [first @ .., last] => format!("{} or {last}", first.join(", ")),
            [] => String::new(),
        };
        let similar = text.and_then(|text| find_similar(text, words.iter().copied()));
        let message = format!("expected {expected}, found {}", self.node.describe());
        match similar {
            Some(similar) => self.error_hint(report, message, format!("did you mean {similar:?}?")),
            None => self.error(report, message),
        }
        None
    }

    /// Returns a mapping of strings. Booleans and numbers are accepted; a missing value becomes an empty
    /// string.
    pub(super) fn parse_pairs(&self, report: &mut Report) -> BTreeMap<String, String> {
        let values = self.parse_optional_pairs(report);
        values.into_iter().map(|(key, value, _)| (key, value.unwrap_or_default())).collect()
    }

    /// Returns the key, the optional value and the position of the key for each entry of a mapping of
    /// strings. Lists of `KEY=VALUE` have been converted to mappings before.
    pub(super) fn parse_optional_pairs(&self, report: &mut Report) -> Vec<(String, Option<String>, Pos)> {
        let Value::Map(map) = &self.node.value else {
            self.report_unexpected(report, "a mapping or a list of KEY=VALUE");
            return Vec::new();
        };
        let mut pairs = Vec::with_capacity(map.len());
        for (key, entry) in map {
            let value = match &entry.value.value {
                Value::Null => None,
                Value::Scalar(Scalar { text, style: Style::Plain }) => {
                    // Docker Compose reads an unquoted number and prints it again, which can change its text.
                    let converted = convert_scalar(text);
                    if let Some(in_docker) = converted.in_docker {
                        let message =
                            format!("stays {text}, but Docker Compose changes this number to {in_docker}");
                        let hint = format!("write {text:?} in quotes to get the same text everywhere");
                        report.warn_about(entry.value.pos, &join_path(&self.path, key), &message, Some(hint));
                    }
                    Some(converted.text)
                }
                Value::Scalar(scalar) => Some(scalar.text.clone()),
                Value::List(_) | Value::Map(_) => {
                    let found = entry.value.describe();
                    let message = format!("{}.{key}: expected a string, found {found}", self.path);
                    report.error(entry.value.pos, message);
                    continue;
                }
            };
            pairs.push((key.clone(), value, entry.key_pos));
        }
        pairs
    }
}

/// Parses an integer in the notations of YAML 1.1 and 1.2.
pub(super) fn parse_integer(text: &str) -> Option<i64> {
    let (negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let (radix, digits) = if let Some(digits) = digits.strip_prefix("0x") {
        (16, digits)
    } else if let Some(digits) = digits.strip_prefix("0o") {
        (8, digits)
    } else if digits.len() > 1 && digits.starts_with('0') {
        (8, &digits[1..])
    } else {
        (10, digits)
    };
    // `from_str_radix` would accept a second sign.
    if !digits.starts_with(|c: char| c.is_digit(radix)) {
        return None;
    }
    let number = i64::from_str_radix(digits, radix).ok()?;
    Some(if negative { -number } else { number })
}

/// Parses a whole number with a point or an exponent, as programs write numbers into JSON.
fn parse_whole_float(text: &str) -> Option<i64> {
    /// Magnitude from which a float no longer tells neighbouring integers apart.
    const EXACT_LIMIT: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
    let number: f64 = text.parse().ok()?;
    let is_whole = text.contains(['.', 'e', 'E']) && number.fract() == 0.0 && number.abs() < EXACT_LIMIT;
    is_whole.then_some(number as i64)
}
