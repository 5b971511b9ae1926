//! Rolling updates in the simulated world: their schedules, and what must hold in them.

mod checks;
mod schedule;
mod symptoms;
#[cfg(test)]
mod tests;

pub use checks::UpdateTurns;
pub use schedule::update_schedule;
