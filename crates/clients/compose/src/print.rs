//! Prints a project in the format of `docker compose config`.
//!
//! `$` is written as `$$`, so that the output loads to the same project.

mod csi;
mod deploy;
mod project;
mod service;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;
use wharf_model::ids::Millis;

use anyhow::Context;
use indexmap::IndexMap;
use serde::Serialize;
use wharf_units::format_duration;

use crate::model::Project;

/// Formats the project as YAML.
pub fn to_yaml(project: &Project) -> anyhow::Result<String> {
    let mut text = serde_saphyr::to_string(&project.print()).context("cannot print the project as yaml")?;
    if !text.ends_with('\n') {
        text.push('\n');
    }
    Ok(text)
}

/// Formats the project as indented JSON.
pub fn to_json(project: &Project) -> anyhow::Result<String> {
    serde_json::to_string_pretty(&project.print()).context("cannot print the project as json")
}

/// Value in a Compose file. Mappings keep the order of their keys.
#[derive(Clone, Serialize)]
#[serde(untagged)]
pub(crate) enum Value {
    Null,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(String),
    List(Vec<Value>),
    Map(Mapping),
}

/// Part of a project that has a form in Compose files.
pub(crate) trait Print {
    fn print(&self) -> Value;
}

/// Mapping in a Compose file, with the keys in the order in which they were added.
#[derive(Clone, Default, Serialize)]
pub(crate) struct Mapping(IndexMap<String, Value>);

impl From<Mapping> for Value {
    fn from(mapping: Mapping) -> Value {
        Value::Map(mapping)
    }
}

impl Mapping {
    /// Adds a key, unless its value is `None`.
    pub(crate) fn with(mut self, key: &str, value: &(impl Print + ?Sized)) -> Self {
        match value.print() {
            Value::Null => {}
            value => {
                self.0.insert(key.to_owned(), value);
            }
        }
        self
    }

    /// Adds a key, unless its value is the default, such as `false`, 0 or an empty list.
    pub(crate) fn with_set<T: Print + Default + PartialEq>(self, key: &str, value: &T) -> Self {
        if *value == T::default() { self } else { self.with(key, value) }
    }

    /// Adds a key whose value is printed as text, unless the value is `None`.
    pub(crate) fn with_text(self, key: &str, value: Option<impl Display>) -> Self {
        self.with(key, &value.map(|value| value.to_string()))
    }

    /// Adds a key whose value is printed as text, such as a keyword or a size, unless the value is the
    /// default.
    pub(crate) fn with_set_text<T: Display + Default + PartialEq>(self, key: &str, value: &T) -> Self {
        if *value == T::default() { self } else { self.with_text(key, Some(value)) }
    }

    /// Adds a key with a mapping, unless the mapping is empty.
    pub(crate) fn with_section(self, key: &str, section: &Mapping) -> Self {
        if section.0.is_empty() { self } else { self.with(key, section) }
    }

    /// Adds the keys of another mapping.
    fn with_all(mut self, other: Mapping) -> Self {
        self.0.extend(other.0);
        self
    }
}

/// Implements [`Print`] for a type by converting it to a value that already implements the trait.
macro_rules! print_as {
    ($type:ty, |$value:ident| $form:expr) => {
        impl Print for $type {
            fn print(&self) -> Value {
                let $value = self;
                $form.print()
            }
        }
    };
}
use print_as;

impl Print for Value {
    fn print(&self) -> Value {
        self.clone()
    }
}

print_as!(Mapping, |mapping| Value::Map(mapping.clone()));
print_as!(str, |text| Value::Text(text.replace('$', "$$")));
print_as!(String, |text| text.as_str());
print_as!(bool, |flag| Value::Bool(*flag));
print_as!(u64, |number| Value::Unsigned(*number));
print_as!(u32, |number| u64::from(*number));
print_as!(u16, |number| u64::from(*number));
print_as!(u8, |number| u64::from(*number));
print_as!(i64, |number| Value::Signed(*number));
print_as!(i32, |number| i64::from(*number));
print_as!(i16, |number| i64::from(*number));
print_as!(f64, |number| Value::Float(*number));
print_as!(Duration, |duration| format_duration(*duration));
print_as!(Millis, |millis| format_duration(millis.to_duration()));

impl<T: Print> Print for Option<T> {
    fn print(&self) -> Value {
        self.as_ref().map_or(Value::Null, Print::print)
    }
}

impl<T: Print> Print for Vec<T> {
    fn print(&self) -> Value {
        Value::List(self.iter().map(Print::print).collect())
    }
}

impl<T: Print> Print for BTreeMap<String, T> {
    fn print(&self) -> Value {
        print_entries(self)
    }
}

impl<T: Print> Print for IndexMap<String, T> {
    fn print(&self) -> Value {
        print_entries(self)
    }
}

fn print_entries<'a, T: Print + 'a>(entries: impl IntoIterator<Item = (&'a String, &'a T)>) -> Value {
    Value::Map(Mapping(entries.into_iter().map(|(key, value)| (key.clone(), value.print())).collect()))
}
