//! Tests of virtual machines. The module `life` is part of every test run. The slow module `faults` runs only with
//! `make guest-test`.

mod faults;
mod life;
