//! Clusters of two nodes with a tie-breaker. In every test, the web server never runs twice, and every acknowledged push
//! stays. `make pair-test` runs the ignored tests.

mod data;
mod disk;
mod fixture;
mod planned;
mod ties;
