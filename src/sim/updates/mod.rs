//! Rolling updates in the simulated world: their health checks, and what must hold in them.

mod checks;
mod symptoms;
#[cfg(test)]
mod tests;

pub use checks::UpdateTurns;
