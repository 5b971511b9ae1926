//! Reads JSON as a tree that keeps the order of the keys.
//!
//! Input → output: JSON → a [`YamlNode`]. `serde_json` limits the depth to 128.
//!
//! Deliberately absent: places in the text. Every node has the place of the file's beginning, because people do not
//! write such files by hand.

use super::tree::{SourceSpan, YamlEntry, YamlNode, YamlScalar, YamlValue};
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use std::fmt;

/// Reads one JSON value.
pub fn parse(bytes: &[u8]) -> Result<YamlNode, serde_json::Error> {
    serde_json::from_slice::<OrderedJson>(bytes).map(|ordered| ordered.0)
}

struct OrderedJson(YamlNode);

fn json_node(value: YamlValue) -> OrderedJson {
    OrderedJson(YamlNode { span: SourceSpan::FILE_START, value })
}

fn json_scalar(text: String, is_plain: bool) -> OrderedJson {
    json_node(YamlValue::Scalar(YamlScalar { text, is_plain }))
}

impl<'de> Deserialize<'de> for OrderedJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(OrderedJsonVisitor)
    }
}

struct OrderedJsonVisitor;

impl<'de> Visitor<'de> for OrderedJsonVisitor {
    type Value = OrderedJson;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }
    fn visit_unit<E>(self) -> Result<OrderedJson, E> {
        Ok(json_scalar("null".to_owned(), true))
    }
    fn visit_bool<E>(self, value: bool) -> Result<OrderedJson, E> {
        Ok(json_scalar(value.to_string(), true))
    }
    fn visit_i64<E>(self, value: i64) -> Result<OrderedJson, E> {
        Ok(json_scalar(value.to_string(), true))
    }
    fn visit_u64<E>(self, value: u64) -> Result<OrderedJson, E> {
        Ok(json_scalar(value.to_string(), true))
    }
    fn visit_f64<E>(self, value: f64) -> Result<OrderedJson, E> {
        Ok(json_scalar(value.to_string(), true))
    }
    fn visit_str<E>(self, text: &str) -> Result<OrderedJson, E> {
        Ok(json_scalar(text.to_owned(), false))
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<OrderedJson, A::Error> {
        let mut list = Vec::new();
        while let Some(OrderedJson(item)) = items.next_element()? {
            list.push(item);
        }
        Ok(json_node(YamlValue::List(list)))
    }
    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<OrderedJson, A::Error> {
        let mut entries = Vec::new();
        while let Some((text, OrderedJson(value))) = fields.next_entry::<String, OrderedJson>()? {
            entries.push(YamlEntry {
                key: YamlScalar { text, is_plain: false },
                key_span: SourceSpan::FILE_START,
                value,
            });
        }
        Ok(json_node(YamlValue::Map(entries)))
    }
}
