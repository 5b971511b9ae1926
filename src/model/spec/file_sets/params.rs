//! The parameters that templates read. They keep the types and the order that they have in the manifest.
//!
//! They are stored as ordinary JSON. Released versions stored only strings, sorted by name, and such parameters still
//! get the same bytes.

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::ser::{Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;

/// A map of parameters in their written order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Params(pub Vec<(String, ParamValue)>);

#[derive(Debug, Clone, PartialEq, serde::Serialize)]
#[serde(untagged)]
pub enum ParamValue {
    Null,
    Bool(bool),
    Integer(i64),
    /// A finite number.
    Float(f64),
    Text(String),
    List(Vec<ParamValue>),
    Map(Params),
}

/// Equality is reflexive, because no parameter is NaN.
impl Eq for ParamValue {}

impl Params {
    /// Every string and integer at any depth as text, with the key under which it stands.
    pub fn scalar_fields(&self) -> Vec<(&str, String)> {
        let mut fields = Vec::new();
        let mut pending: Vec<(&str, &ParamValue)> = self.0.iter().map(|(key, value)| (key.as_str(), value)).collect();
        while let Some((key, value)) = pending.pop() {
            match value {
                ParamValue::Text(text) => fields.push((key, text.clone())),
                ParamValue::Integer(number) => fields.push((key, number.to_string())),
                ParamValue::List(items) => pending.extend(items.iter().map(|item| (key, item))),
                ParamValue::Map(map) => pending.extend(map.0.iter().map(|(key, value)| (key.as_str(), value))),
                ParamValue::Null | ParamValue::Bool(_) | ParamValue::Float(_) => {}
            }
        }
        fields
    }

    /// The parameters in the form that released versions store. None if one of them is not a string.
    pub fn to_sorted_strings(&self) -> Option<Self> {
        let mut strings = BTreeMap::new();
        for (name, value) in &self.0 {
            let ParamValue::Text(text) = value else { return None };
            strings.insert(name.clone(), text.clone());
        }
        Some(Self::from(&strings))
    }
}

impl From<&BTreeMap<String, String>> for Params {
    fn from(strings: &BTreeMap<String, String>) -> Self {
        Self(strings.iter().map(|(name, text)| (name.clone(), ParamValue::Text(text.clone()))).collect())
    }
}

impl Serialize for Params {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

impl<'de> Deserialize<'de> for Params {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match ParamValue::deserialize(deserializer)? {
            ParamValue::Map(params) => Ok(params),
            _ => Err(serde::de::Error::custom("expected a map of parameters")),
        }
    }
}

impl<'de> Deserialize<'de> for ParamValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ParamValueVisitor)
    }
}

struct ParamValueVisitor;

impl<'de> Visitor<'de> for ParamValueVisitor {
    type Value = ParamValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<ParamValue, E> {
        Ok(ParamValue::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<ParamValue, E> {
        Ok(ParamValue::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<ParamValue, E> {
        Ok(ParamValue::Integer(value))
    }

    fn visit_u64<E: serde::de::Error>(self, value: u64) -> Result<ParamValue, E> {
        i64::try_from(value).map(ParamValue::Integer).map_err(E::custom)
    }

    fn visit_f64<E>(self, value: f64) -> Result<ParamValue, E> {
        Ok(ParamValue::Float(value))
    }

    fn visit_str<E>(self, text: &str) -> Result<ParamValue, E> {
        Ok(ParamValue::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<ParamValue, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(ParamValue::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<ParamValue, A::Error> {
        let mut entries = Vec::new();
        while let Some(entry) = fields.next_entry()? {
            entries.push(entry);
        }
        Ok(ParamValue::Map(Params(entries)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_parameters_keep_their_types_and_their_order() {
        let json = r#"{"z":1,"a":[true,null,2.0,"3"],"m":{"y":-1,"b":{}}}"#;
        let params: Params = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&params).unwrap(), json);
        assert_eq!(params.to_sorted_strings(), None);
    }

    #[test]
    fn strings_have_the_bytes_that_released_versions_stored_and_hashed() {
        let strings = BTreeMap::from([("a".to_owned(), "1".to_owned()), ("b".to_owned(), String::new())]);
        let params = Params::from(&strings);
        assert_eq!(serde_json::to_vec(&params).unwrap(), serde_json::to_vec(&strings).unwrap());
        assert_eq!(postcard::to_vec(&params).unwrap(), postcard::to_vec(&strings).unwrap());
    }
}
