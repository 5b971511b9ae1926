//! Reports: what hafen tells people about a state. Pure.

pub mod guests;
pub mod history;
pub mod overview;
pub mod planned;
pub mod sentences;
pub mod status;
pub mod why;
pub mod words;
