//! Virtual machines. `life` runs with all tests, and `faults` with `make guest-test`.

mod faults;
mod life;
