//! The databases that hafen's own programs control. A client writes during each test, and must lose no row.

mod faults;
mod histories;
mod mariadb;
mod peers;
mod postgresql;
mod previous_recipes;
mod privileges;
mod refused_settings;
mod total_loss;
mod waiting_commits;
