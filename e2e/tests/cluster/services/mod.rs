//! The kinds of services, with real agents and programs.

mod addresses;
mod clones;
mod containers;
mod databases;
mod external;
mod files;
mod jobs;
mod logs;
mod migration;
mod mounts;
mod notify;
mod own_service;
mod recipes;
mod reload;
mod relocatable;
mod replication;
mod shared_storage;
mod systemd;
mod volumes;
