//! Rules of Location documents as written: conditions on labels, attributes and the time.
//!
//! As in `raw`, unknown fields are refused, the doc comments become descriptions in the schema, and defaults are not
//! filled in.

use super::raw::{RawRange, RawString, RawTimestamp, documents};
use hafen_model::{CompareAs, Operator};
use schemars::JsonSchema;
use serde::Deserialize;

documents! {
    /// A condition in one of these forms: `all`, `any`, `key` with `operator` and `value`, `between`, `after`,
    /// `before`, `calendar`.
    struct RawRule {
        /// True if all of these conditions are true.
        all: Option<Vec<RawRule>>,
        /// True if at least one of these conditions is true.
        any: Option<Vec<RawRule>>,
        /// The name of a label, or of an attribute that agents set. `#uname` is the node's name, `#kind` is cluster,
        /// remote or container, and `#is_dc` says whether the node is the leader.
        key: Option<String>,
        operator: Option<Operator>,
        /// The value to compare with. Not for Exists and DoesNotExist.
        value: Option<RawString>,
        /// The type used to compare the two values. By default Equal and NotEqual compare text and ignore case; the
        /// other operators compare numbers if both values are numbers, otherwise text.
        #[serde(rename = "as")]
        compare_as: Option<CompareAs>,
        /// True from the time `from` to the time `until`, both included.
        between: Option<RawBetween>,
        /// True after this time, such as 2026-11-22T12:00:00Z.
        after: Option<RawTimestamp>,
        /// True before this time.
        before: Option<RawTimestamp>,
        /// True if every given field matches the current time in UTC.
        calendar: Option<RawCalendar>,
    }

    struct RawBetween {
        from: Option<RawTimestamp>,
        until: Option<RawTimestamp>,
    }

    /// A condition on the date and time. Each field is a range such as `5`, `5-7`, `5-` or `-7`.
    struct RawCalendar {
        seconds: Option<RawRange>,
        minutes: Option<RawRange>,
        hours: Option<RawRange>,
        /// The day of the month, 1 to 31.
        monthdays: Option<RawRange>,
        /// The day of the week, 1 (Monday) to 7.
        weekdays: Option<RawRange>,
        /// The day of the year, 1 to 366.
        yeardays: Option<RawRange>,
        months: Option<RawRange>,
        /// The week of the year (ISO 8601).
        weeks: Option<RawRange>,
        years: Option<RawRange>,
        /// The year to which the ISO week belongs.
        weekyears: Option<RawRange>,
    }
}
