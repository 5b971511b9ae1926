//! Tests of virtual machines. The modules `life` and `operations` are part of every test run. The slow modules `debian`
//! and `faults` run only with `make guest-test`.

mod debian;
mod faults;
mod life;
mod operations;
