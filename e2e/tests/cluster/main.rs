//! End-to-end tests with real daemons, git, agents and power cuts, on machines made of namespaces. They need root.

mod balancer;
mod clients;
mod databases;
mod failure;
mod guests;
mod lab;
mod lifecycle;
mod operate;
mod pair;
mod push;
mod services;
