//! Converts the fields of one section from and to JSON.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

pub(super) trait StoredValue {
    fn is_default(&self) -> bool;
    fn to_json(&self) -> String;
    fn read_json(&mut self, json: &[u8]) -> serde_json::Result<()>;
}

impl<T: Default + PartialEq + Serialize + DeserializeOwned> StoredValue for T {
    fn is_default(&self) -> bool {
        *self == T::default()
    }

    fn to_json(&self) -> String {
        serde_json::to_string(self).expect("plain data always serialises")
    }

    fn read_json(&mut self, json: &[u8]) -> serde_json::Result<()> {
        *self = serde_json::from_slice(json)?;
        Ok(())
    }
}

pub(super) enum Contents<'a> {
    Value(&'a mut dyn StoredValue),
    /// A JSON object. The order of its fields is part of the stored bytes.
    Fields(Vec<Field<'a>>),
}

pub(super) struct Field<'a> {
    name: &'static str,
    value: &'a mut dyn StoredValue,
    is_default_omitted: bool,
}

pub(super) fn field<'a>(name: &'static str, value: &'a mut dyn StoredValue) -> Field<'a> {
    Field { name, value, is_default_omitted: false }
}

pub(super) fn optional_field<'a>(name: &'static str, value: &'a mut dyn StoredValue) -> Field<'a> {
    Field { name, value, is_default_omitted: true }
}

impl Contents<'_> {
    pub fn is_default(&self) -> bool {
        match self {
            Self::Value(value) => value.is_default(),
            Self::Fields(fields) => fields.iter().all(|field| field.value.is_default()),
        }
    }

    pub fn to_json(&self) -> String {
        let fields = match self {
            Self::Value(value) => return value.to_json(),
            Self::Fields(fields) => fields,
        };
        let mut members = Vec::new();
        for field in fields {
            if !(field.is_default_omitted && field.value.is_default()) {
                members.push(format!("\"{}\":{}", field.name, field.value.to_json()));
            }
        }
        format!("{{{}}}", members.join(","))
    }

    /// A field that the JSON lacks keeps its value.
    pub fn read_json(&mut self, json: &[u8]) -> serde_json::Result<()> {
        let fields = match self {
            Self::Value(value) => return value.read_json(json),
            Self::Fields(fields) => fields,
        };
        let members: BTreeMap<String, &RawValue> = serde_json::from_slice(json)?;
        for field in fields {
            if let Some(member) = members.get(field.name) {
                field.value.read_json(member.get().as_bytes())?;
            }
        }
        Ok(())
    }
}
