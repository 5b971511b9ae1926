//! Tests that span several modules.

mod examples;
