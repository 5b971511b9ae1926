//! What operators do and see.

mod commands;
mod console;
mod errors;
mod routine;
