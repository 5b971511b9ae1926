//! What operators do and see.

mod advice;
mod commands;
mod console;
mod console_pages;
mod errors;
mod routine;
