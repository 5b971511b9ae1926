//! What operators do and see.

mod advice;
mod commands;
mod console;
mod errors;
mod routine;
