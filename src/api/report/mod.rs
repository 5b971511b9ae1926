//! Reports: what hafen tells people about a state. Pure.

pub mod guests;
pub mod history;
pub mod overview;
pub mod planned;
pub mod status;
pub mod text;
pub mod verdicts;
pub mod why;
