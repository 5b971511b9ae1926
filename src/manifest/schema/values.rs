//! Scalar types with their own syntax, such as durations, names, addresses and weights.
//!
//! Each type can be deserialized from a scalar, and has a JSON Schema. The `format` in that schema tells the module
//! `structure` which syntax to check.
//!
//! Deliberately absent: the documents that contain these values (`raw`).

use super::formats::{parse_host, parse_route_path, parse_thumbprint};
use crate::names::NAME_PATTERN;
use hafen_model::spec::guest::SizeMib;
use hafen_model::spec::window;
use hafen_model::{CalendarRange, Score, UnixTime, duration};
use schemars::json_schema;
use serde::{Deserialize, Deserializer};
use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

/// Implements `JsonSchema` with a schema that is given explicitly and inlined wherever the type is used.
macro_rules! inline_schema {
    ($name:ident, $schema:expr) => {
        impl schemars::JsonSchema for $name {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($name).into()
            }

            fn inline_schema() -> bool {
                true
            }

            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                $schema
            }
        }
    };
}
pub(crate) use inline_schema;

/// Defines a newtype that is parsed from a string. The `format` in its JSON Schema names the syntax, which `structure`
/// checks.
macro_rules! parsed_string_type {
    ($(#[$meta:meta])* $name:ident($inner:ty), $format:literal, $pattern:expr, $parse:expr) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
        pub struct $name(pub $inner);

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                $parse(&text).map($name).map_err(serde::de::Error::custom)
            }
        }
        inline_schema!($name, json_schema!({ "type": "string", "format": $format, "pattern": $pattern }));
    };
}

parsed_string_type!(
    #[derive(Copy)]
    RawDuration(Duration),
    "hafen-duration",
    "^([0-9]+(ms|s|m|h|d))+$",
    duration::parse
);
parsed_string_type!(
    #[derive(Copy)]
    RawSize(SizeMib),
    "hafen-size",
    "^[0-9]+(MiB|GiB|TiB)$",
    str::parse
);
parsed_string_type!(RawName(String), "hafen-name", NAME_PATTERN, parse_as_unchanged_string);
parsed_string_type!(RawAddress(IpAddr), "hafen-address", "^[0-9A-Fa-f:.]+$", str::parse);
parsed_string_type!(RawString(String), "hafen-param", "^", parse_as_unchanged_string);
parsed_string_type!(RawHost(String), "hafen-host", "^(\\*\\.)?[A-Za-z0-9_][A-Za-z0-9_.-]*$", parse_host);
parsed_string_type!(RawRoutePath(String), "hafen-route-path", "^/", parse_route_path);
parsed_string_type!(RawThumbprint(String), "hafen-thumbprint", "^[A-Za-z0-9_-]{43}$", parse_thumbprint);

parsed_string_type!(
    #[derive(Copy)]
    RawTimestamp(UnixTime),
    "hafen-moment",
    "^[0-9]{4}-[0-9]{2}-[0-9]{2}T",
    str::parse
);
parsed_string_type!(
    #[derive(Copy)]
    TimeOfDay(u16),
    "hafen-time-of-day",
    "^[0-9]{2}:[0-9]{2}$",
    window::parse_time_of_day
);
parsed_string_type!(
    TimeZoneName(String),
    "hafen-time-zone",
    "^(UTC|[A-Za-z_]+/[A-Za-z0-9_+/-]+)$",
    window::parse_time_zone
);

/// The schema of a parameter that may have any type. The module `params` reads its value.
pub struct AnyParam;
inline_schema!(AnyParam, json_schema!({ "format": "hafen-typed-param" }));

/// The parser for types that hold their text unchanged.
fn parse_as_unchanged_string(text: &str) -> Result<String, Infallible> {
    Ok(text.to_owned())
}

/// A whole number, or a string that contains one: the capacity that a node has or a resource needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RawQuantity(pub i64);

impl<'de> Deserialize<'de> for RawQuantity {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = serde_json::Value::deserialize(deserializer)?;
        let number = match &value {
            serde_json::Value::String(text) => text.parse().ok(),
            other => other.as_i64(),
        };
        number.map(RawQuantity).ok_or_else(|| serde::de::Error::custom("not a whole number"))
    }
}
inline_schema!(
    RawQuantity,
    json_schema!({ "anyOf": [
            { "type": "string", "format": "hafen-integer", "pattern": "^[0-9]{1,18}$" },
            { "type": "integer", "minimum": 0, "maximum": 999_999_999_999_999_999_u64 }    ] })
);

/// A range of whole numbers: `5-7`, `5-`, `-7`. A single number needs no quotes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RawRange(pub CalendarRange);

impl<'de> Deserialize<'de> for RawRange {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = match serde_json::Value::deserialize(deserializer)? {
            serde_json::Value::String(text) => text,
            // YAML reads `-7` without quotes as a number.
            other => other.to_string(),
        };
        text.parse().map(RawRange).map_err(serde::de::Error::custom)
    }
}
inline_schema!(
    RawRange,
    json_schema!({ "anyOf": [
            { "type": "string", "format": "hafen-range", "pattern": "^[0-9]*(-[0-9]*)?$" },
            { "type": "integer" }    ] })
);

/// The weight of a constraint: a number, or the word `Infinite`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RawWeight(pub u32);

/// The keyword for the highest weight of a constraint. Only a constraint that forbids the node takes precedence over
/// this weight.
const INFINITE_WEIGHT_KEYWORD: &str = "Infinite";

impl<'de> Deserialize<'de> for RawWeight {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = serde_json::Value::deserialize(deserializer)?;
        let number = match &value {
            serde_json::Value::String(text) => {
                (text == INFINITE_WEIGHT_KEYWORD).then_some(Score::INFINITY.value() as u32)
            }
            other => other.as_u64().and_then(|number| u32::try_from(number).ok()),
        };
        number.map(RawWeight).ok_or_else(|| serde::de::Error::custom("not a weight"))
    }
}
inline_schema!(
    RawWeight,
    json_schema!({ "anyOf": [
            { "type": "integer", "minimum": 0, "maximum": 999_999 },
            { "type": "string", "enum": [INFINITE_WEIGHT_KEYWORD] }    ] })
);
