//! hafen: a declarative, git-driven high-availability cluster manager.
//!
//! Each directory of `src` is a crate, and this package exports them all. ARCHITECTURE.md says what each one does.
//!
//! # Stable entry points
//!
//! These keep their paths in every later release:
//!
//! | to | use |
//! |---|---|
//! | talk to a cluster | [`api::Client`], [`api::types`], [`api::ApiError`], [`api::ErrorCode`] |
//! | read manifests | [`manifest::load`], [`manifest::listing()`], [`manifest::Purpose`], [`model::Spec`], [`source::Repo`] |
//! | plan | [`plan::assign`], [`plan::order()`], [`plan::transition`], [`plan::DryRun`], [`plan::situation`] |
//! | describe a plan | [`api::planned`], [`api::differences`] |
//! | simulate failures | [`whatif::survey()`] |
//! | run a node | [`reconcile::Node`], [`state::State`], [`state::port::Log`], [`files::Job`], [`guest::Work`] |
//! | handle secrets and signatures | [`agent::secrets`], [`model::secrets`], [`model::git::signing`] |
//!
//! The names that these had in earlier releases work too; CHANGELOG.md lists the exceptions. Stored types and enums
//! gain fields and variants, so use `..` and `_` with them. Everything else is internal: it is public only so that the
//! crates can use each other, and may change in any release.

#[doc(hidden)]
pub mod fuzzing;

pub use hafen_agent as agent;
pub use hafen_api as api;
pub use hafen_cli as cli;
pub use hafen_console as console;
pub use hafen_daemon as daemon;
pub use hafen_files as files;
pub use hafen_forge as forge;
pub use hafen_guest as guest;
pub use hafen_heartbeat as heartbeat;
pub use hafen_log as log;
pub use hafen_manifest as manifest;
pub use hafen_model as model;
pub use hafen_net as net;
pub use hafen_pacemaker as pacemaker;
pub use hafen_plan as plan;
pub use hafen_reconcile as reconcile;
pub use hafen_sim as sim;
pub use hafen_source as source;
pub use hafen_state as state;
pub use hafen_whatif as whatif;
