//! What the program `hafen` does when the daemon starts it as a child process.

pub mod limits;
pub mod safe_paths;
