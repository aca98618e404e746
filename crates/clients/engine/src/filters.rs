//! The parameter `filters` of requests for lists in Docker's API. It is a JSON object in one of two forms:
//! `{"label": {"a": true}}` (Go) or `{"label": ["a"]}` (docker-py and docker-java).

use std::collections::{BTreeMap, BTreeSet};

use regex::{Regex, RegexBuilder};
use serde_json::Value;

use crate::{call::Call, error::ApiError};

/// Largest size of a compiled pattern in bytes.
const MAX_PATTERN_SIZE: usize = 1 << 20;
/// Filters whose values are regular expressions.
const PATTERN_FILTERS: [&str; 2] = ["id", "name"];

/// Filters of a request. A filter that is absent matches everything.
#[derive(Clone, Debug, Default)]
pub(crate) struct Filters {
    values: BTreeMap<String, BTreeSet<String>>,
    /// Compiled values of [`PATTERN_FILTERS`], without invalid ones.
    patterns: BTreeMap<String, Vec<Regex>>,
}

impl Filters {
    /// Returns the filters of a request.
    ///
    /// # Errors
    /// If the parameter has neither form.
    pub(crate) fn of(call: &Call) -> Result<Self, ApiError> {
        call.param("filters").map_or_else(|| Ok(Filters::default()), Filters::parse)
    }

    /// Parses the value of the parameter.
    pub(crate) fn parse(text: &str) -> Result<Self, ApiError> {
        let invalid = |reason: &str| ApiError::invalid(format!("invalid filters {text:?}: {reason}"));
        let parsed: Value = serde_json::from_str(text).map_err(|error| invalid(&error.to_string()))?;
        let fields = match parsed {
            Value::Object(fields) => fields,
            Value::Null => return Ok(Filters::default()),
            _ => return Err(invalid("expected an object")),
        };
        let mut filters = Filters::default();
        for (name, values) in fields {
            let values = read_values(values).ok_or_else(|| invalid("values must be texts"))?;
            if values.is_empty() {
                continue;
            }
            if PATTERN_FILTERS.contains(&name.as_str()) {
                let compile = |value| RegexBuilder::new(value).size_limit(MAX_PATTERN_SIZE).build().ok();
                filters
                    .patterns
                    .insert(name.clone(), values.iter().filter_map(|value| compile(value)).collect());
            }
            filters.values.insert(name, values);
        }
        Ok(filters)
    }

    /// Rejects filters that the request does not support, so that none is ignored.
    pub(crate) fn check(&self, supported: &[&str]) -> Result<(), ApiError> {
        match self.values.keys().find(|name| !supported.contains(&name.as_str())) {
            None => Ok(()),
            Some(name) => Err(ApiError::invalid(format!("invalid filter '{name}'"))),
        }
    }

    /// Returns the values of a filter.
    pub(crate) fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.values.get(name).into_iter().flatten().map(String::as_str)
    }

    /// Returns whether the request has a filter.
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// Returns whether one of the filter's values is equal to `value`, or the filter is absent.
    pub(crate) fn matches(&self, name: &str, value: &str) -> bool {
        self.values.get(name).is_none_or(|values| values.contains(value))
    }

    /// Returns whether one of the values of the filter `id` or `name` is equal to `text`, or is a regular
    /// expression that matches a part of it.
    pub(crate) fn matches_pattern(&self, name: &str, text: &str) -> bool {
        self.matches_any_pattern(name, &[text])
    }

    /// Returns whether one of the filter's values matches one of `texts`, as in [`Filters::matches_pattern`].
    pub(crate) fn matches_any_pattern(&self, name: &str, texts: &[&str]) -> bool {
        let Some(values) = self.values.get(name) else { return true };
        let mut patterns = self.patterns.get(name).into_iter().flatten();
        texts.iter().any(|text| values.contains(*text))
            || patterns.any(|pattern| texts.iter().any(|text| pattern.is_match(text)))
    }

    /// Returns whether the labels match all values of the filters `label` (`KEY` or `KEY=VALUE`) and none of
    /// `label!`.
    pub(crate) fn matches_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        let has = |wanted: &str| has_label(labels, wanted);
        self.values("label").all(has) && !self.values("label!").any(has)
    }

    /// Returns the value of a filter that is true or false, such as `dangling`.
    ///
    /// # Errors
    /// If its value is neither.
    pub(crate) fn flag(&self, name: &str) -> Result<Option<bool>, ApiError> {
        let values: Vec<&str> = self.values(name).collect();
        match values.iter().map(|value| value.to_ascii_lowercase()).collect::<Vec<_>>().as_slice() {
            [] => Ok(None),
            [value] if matches!(value.as_str(), "1" | "true" | "t") => Ok(Some(true)),
            [value] if matches!(value.as_str(), "0" | "false" | "f") => Ok(Some(false)),
            _ => Err(ApiError::invalid(format!("invalid filter '{name}=[{}]'", values.join(" ")))),
        }
    }
}

/// Reads the values of one filter. Returns `None` if a list has an element that is not a string, number or
/// Boolean.
fn read_values(values: Value) -> Option<BTreeSet<String>> {
    match values {
        // Go's form is a set: `{"a": true, "b": false}` has the value `a`.
        Value::Object(values) => {
            let enabled = values.into_iter().filter(|(_, is_set)| *is_set != Value::Bool(false));
            Some(enabled.map(|(value, _)| value).collect())
        }
        Value::Array(values) => values.into_iter().map(value_text).collect(),
        Value::Null => Some(BTreeSet::new()),
        // Some scripts send a single value without a list.
        value => Some(BTreeSet::from([value_text(value)?])),
    }
}

fn value_text(value: Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text),
        Value::Bool(flag) => Some(flag.to_string()),
        Value::Number(number) => Some(number.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Returns whether labels contain `KEY` or `KEY=VALUE`.
pub(crate) fn has_label(labels: &BTreeMap<String, String>, wanted: &str) -> bool {
    match wanted.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|label| label == value),
        None => labels.contains_key(wanted),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn labels(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn both_forms_have_the_same_meaning() {
        let go = Filters::parse(r#"{"label":{"a=1":true,"b":true},"name":{}}"#).unwrap();
        let python = Filters::parse(r#"{"label":["a=1","b"],"name":null}"#).unwrap();
        assert_eq!(go.values, python.values);
        assert!(go.matches_labels(&labels(&[("a", "1"), ("b", "x")])));
        assert!(!go.matches_labels(&labels(&[("a", "2"), ("b", "x")])), "all labels must match");
        assert!(!go.matches_labels(&labels(&[("a", "1")])));
        assert!(go.matches("name", "anything") && !go.contains("name"));
    }

    #[test]
    fn names_are_patterns() {
        let filters = Filters::parse(r#"{"name":["^/web$","db","["]}"#).unwrap();
        assert!(filters.matches_any_pattern("name", &["/web", "web"]));
        assert!(!filters.matches_any_pattern("name", &["/web2", "web2"]));
        assert!(filters.matches_pattern("name", "mydb1"));
        assert!(filters.matches_pattern("name", "["), "an invalid pattern matches itself");
        assert!(filters.matches_pattern("id", "x"), "an absent filter matches everything");
    }

    #[test]
    fn unknown_filters_and_wrong_flags_are_rejected() {
        let filters = Filters::parse(r#"{"dangling":["true"],"x":["maybe"],"y":["1","0"]}"#).unwrap();
        assert_eq!(filters.flag("dangling").unwrap(), Some(true));
        assert_eq!(filters.flag("absent").unwrap(), None);
        assert_eq!(filters.flag("x").unwrap_err().message, "invalid filter 'x=[maybe]'");
        assert!(filters.flag("y").is_err());
        assert!(filters.check(&["dangling", "x", "y"]).is_ok());
        assert_eq!(filters.check(&["dangling", "x"]).unwrap_err().message, "invalid filter 'y'");
        for text in ["", "[]", "1", "{", r#"{"a":[[]]}"#] {
            assert!(Filters::parse(text).is_err(), "{text}");
        }
        assert!(Filters::parse("null").unwrap().values.is_empty());
    }

    #[test]
    fn excluded_labels_do_not_match() {
        let filters = Filters::parse(r#"{"label!":["keep"]}"#).unwrap();
        assert!(filters.matches_labels(&labels(&[("other", "")])));
        assert!(!filters.matches_labels(&labels(&[("keep", "1")])));
    }

    proptest! {
        #[test]
        fn any_text_is_parsed_without_a_panic(text in "\\PC{0,60}", value in "\\PC{0,30}") {
            let _ = Filters::parse(&text);
            let filters = Filters::parse(&serde_json::json!({ "name": [value] }).to_string()).unwrap();
            prop_assert!(filters.matches_pattern("name", &value));
        }
    }
}
