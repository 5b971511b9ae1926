//! Rolling updates in the simulated world: their health checks, and what must hold in them.

mod checks;
pub mod symptoms;
#[cfg(test)]
mod tests;

pub use checks::UpdateTurns;
