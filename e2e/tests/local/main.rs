//! Tests of the program and the repository that need no root.

mod bmc;
mod ci;
mod rootless;
mod tree;
mod validate;
