//! Reads JSON as Go does, because clients rely on it: names of fields are case-insensitive, unknown fields
//! are ignored, and `null` stands for an absent field, or for the default value in lists and maps.

use std::{borrow::Cow, vec::IntoIter};

use serde::{
    Deserialize,
    de::{
        DeserializeOwned, DeserializeSeed, Deserializer, Error as _, IntoDeserializer, MapAccess, SeqAccess,
        Visitor,
    },
    forward_to_deserialize_any,
};
use serde_json::{Error, Map, Value};

use crate::error::ApiError;

/// Parses a JSON document.
///
/// # Errors
/// If it is not valid, or a field has a wrong type. The message names the field.
pub(crate) fn parse<T: DeserializeOwned>(document: &[u8]) -> Result<T, ApiError> {
    let parsed = serde_json::from_slice::<Value>(document).and_then(|value| T::deserialize(GoValue(value)));
    parsed.map_err(|error| ApiError::invalid(format!("invalid JSON: {error}")))
}

/// Deserializes a list of words, which clients may also send as a single text.
pub(crate) fn deserialize_words<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<String>>, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::Null => Ok(None),
        Value::String(word) => Ok(Some(vec![word])),
        Value::Array(words) => {
            let word = |word| match word {
                Value::String(word) => Ok(word),
                Value::Null => Ok(String::new()),
                _ => Err(D::Error::custom("expected a list of texts")),
            };
            words.into_iter().map(word).collect::<Result<_, _>>().map(Some)
        }
        _ => Err(D::Error::custom("expected a text or a list of texts")),
    }
}

/// Returns whether a setting has its default value, which Go omits in many objects.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Defines objects of Docker's API that omit every field with its default value.
macro_rules! omit_defaults {
    ($($(#[$note:meta])* $scope:vis struct $name:ident {
        $($(#[$field_note:meta])* $field_scope:vis $field:ident: $type:ty,)*
    })*) => {$(
        $(#[$note])*
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(default, rename_all = "PascalCase")]
        $scope struct $name {$(
            $(#[$field_note])*
            #[serde(skip_serializing_if = "crate::json::is_default")]
            $field_scope $field: $type,
        )*}
    )*};
}
pub(crate) use omit_defaults;

/// Wraps a parsed JSON value as a serde deserializer with Go's rules. Nested values are wrapped again, so
/// that the rules apply on all levels.
struct GoValue(Value);

/// Implements methods of `Deserializer` that read `null` as a default value. `deserialize_bool =>
/// visit_bool(false)` reads `null` as `false`, and passes other values to `serde_json`.
macro_rules! default_for_null {
    ($($method:ident => $visit:ident($default:expr)),+ $(,)?) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match self.0 {
                Value::Null => visitor.$visit($default),
                value => value.$method(visitor),
            }
        })+
    };
}

impl<'de> Deserializer<'de> for GoValue {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(items) => visitor.visit_seq(Items(items.into_iter())),
            Value::Object(fields) => visitor.visit_map(Fields::all(fields)),
            value => value.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() {
            visitor.visit_seq(Items(Vec::new().into_iter()))
        } else {
            self.deserialize_any(visitor)
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() {
            visitor.visit_map(Fields::all(Map::new()))
        } else {
            self.deserialize_any(visitor)
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_map(Fields::all(Map::new())),
            Value::Object(values) => visitor.visit_map(Fields::named(values, fields)),
            _ => Err(Error::custom("expected an object")),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_enum(name, variants, visitor)
    }

    default_for_null!(
        deserialize_bool => visit_bool(false),
        deserialize_i8 => visit_i64(0),
        deserialize_i16 => visit_i64(0),
        deserialize_i32 => visit_i64(0),
        deserialize_i64 => visit_i64(0),
        deserialize_u8 => visit_u64(0),
        deserialize_u16 => visit_u64(0),
        deserialize_u32 => visit_u64(0),
        deserialize_u64 => visit_u64(0),
        deserialize_f32 => visit_f64(0.0),
        deserialize_f64 => visit_f64(0.0),
        deserialize_str => visit_str(""),
        deserialize_string => visit_str(""),
    );

    forward_to_deserialize_any!(
        i128 u128 char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    );
}

/// Items of a list.
struct Items(IntoIter<Value>);

impl<'de> SeqAccess<'de> for Items {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        self.0.next().map(|item| seed.deserialize(GoValue(item))).transpose()
    }
}

/// Fields of an object with the names that the target expects.
struct Fields {
    fields: IntoIter<(Cow<'static, str>, Value)>,
    /// Field whose name was read last.
    current: Option<(Cow<'static, str>, Value)>,
}

impl Fields {
    /// Returns all fields unchanged. This is for maps such as labels, whose keys must keep their case.
    fn all(values: Map<String, Value>) -> Self {
        let fields: Vec<_> = values.into_iter().map(|(name, value)| (Cow::Owned(name), value)).collect();
        Fields { fields: fields.into_iter(), current: None }
    }

    /// Returns the fields of a struct under the `names` that it expects. A key matches in any case, but the
    /// exact spelling has priority. Unknown fields and fields that are `null` are omitted.
    fn named(mut values: Map<String, Value>, names: &'static [&'static str]) -> Self {
        let mut fields = Vec::new();
        for name in names {
            let similar = || values.keys().find(|key| key.eq_ignore_ascii_case(name)).cloned();
            let key = if values.contains_key(*name) { Some((*name).to_owned()) } else { similar() };
            match key.and_then(|key| values.remove(&key)) {
                None | Some(Value::Null) => {}
                Some(value) => fields.push((Cow::Borrowed(*name), value)),
            }
        }
        Fields { fields: fields.into_iter(), current: None }
    }
}

impl<'de> MapAccess<'de> for Fields {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.current = self.fields.next();
        let name = self.current.as_ref().map(|(name, _)| name.clone());
        name.map(|name| seed.deserialize(name.into_deserializer())).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        let (name, value) = self.current.take().unwrap_or_default();
        seed.deserialize(GoValue(value)).map_err(|error| Error::custom(format!("{name}: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, rename_all = "PascalCase")]
    struct Outer {
        name: String,
        #[serde(deserialize_with = "deserialize_words")]
        cmd: Option<Vec<String>>,
        labels: BTreeMap<String, String>,
        size: i64,
        timeout: Option<i64>,
        inner: Nested,
        list: Vec<Nested>,
        raw: Value,
    }

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, rename_all = "PascalCase")]
    struct Nested {
        flag: bool,
    }

    fn read(text: &str) -> Result<Outer, String> {
        parse(text.as_bytes()).map_err(|error: ApiError| error.message)
    }

    #[test]
    fn names_of_fields_are_case_insensitive() {
        let text = r#"{"NAME":"a","cmd":["b"],"inner":{"FLAG":true},"labels":{"Key":"V"},"unknown":1,"raw":{"A":null}}"#;
        let expected = Outer {
            name: "a".to_owned(),
            cmd: Some(vec!["b".to_owned()]),
            labels: BTreeMap::from([("Key".to_owned(), "V".to_owned())]),
            inner: Nested { flag: true },
            raw: serde_json::json!({ "A": null }),
            ..Outer::default()
        };
        assert_eq!(read(text).unwrap(), expected);
        assert_eq!(read(r#"{"name":"b","Name":"a"}"#).unwrap().name, "a", "the exact name has priority");
    }

    #[test]
    fn null_means_absent() {
        let text =
            r#"{"Name":null,"Cmd":null,"Labels":null,"Size":null,"Timeout":null,"Inner":null,"List":null}"#;
        assert_eq!(read(text).unwrap(), Outer::default());
        let text = r#"{"Labels":{"a":null},"List":[null,{"Flag":null}],"Cmd":"sh"}"#;
        let found = read(text).unwrap();
        assert_eq!(found.labels["a"], "");
        assert_eq!((found.list.len(), found.cmd), (2, Some(vec!["sh".to_owned()])));
    }

    #[test]
    fn errors_name_the_field() {
        let message = read(r#"{"Inner":{"Flag":"yes"}}"#).unwrap_err();
        assert!(message.starts_with("invalid JSON: Inner: Flag: "), "{message}");
        assert!(read(r#"{"Size":"1"}"#).unwrap_err().contains("Size"));
        assert!(read(r#"{"Cmd":[1]}"#).unwrap_err().contains("Cmd"));
        for text in ["{} {}", "{", "[]", "1", ""] {
            assert!(read(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_parsed_without_a_panic(text in "[\\{\\}\\[\\]\",:a-zA-Z0-9 ]{0,80}") {
            let _ = read(&text);
        }
    }
}
