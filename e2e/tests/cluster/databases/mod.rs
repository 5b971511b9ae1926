//! The databases that hafen's own programs control. A client writes during each test, and must lose no row.

mod faults;
mod histories;
mod manual;
mod mariadb;
mod peers;
mod postgresql;
mod previous_recipes;
mod privileges;
mod refused_settings;
mod replicas;
mod routine;
mod total_loss;
mod unhealthy_primaries;
mod waiting_commits;
mod without_fencing;
