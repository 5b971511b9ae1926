//! hafen: a declarative, git-driven high-availability reconciler.
//!
//! ARCHITECTURE.md has the code map: what each module answers, and which modules it may import.

pub mod agent;
pub mod api;
pub mod cli;
pub mod console;
pub mod daemon;
pub mod files;
pub mod forge;
#[doc(hidden)]
pub mod fuzzing;
pub mod guest;
pub mod heartbeat;
pub mod log;
pub mod manifest;
pub mod model;
pub mod net;
pub mod pacemaker;
pub mod plan;
pub mod reconcile;
pub mod sim;
pub mod source;
pub mod state;
pub mod whatif;
