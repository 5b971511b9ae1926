//! One program for each release, which calls the Rust entry points of `src/lib.rs` as that release offered them.
//!
//! Never edit such a program: if it stops compiling, so do the programs of users. They share no code that names a type
//! of hafen, so each also compiles against its own release.

#![allow(deprecated, reason = "earlier releases had other names")]

mod fixtures;
mod release_0_1;
mod release_0_2;
mod release_0_3;
mod release_0_4;

#[cfg(feature = "mutants")]
#[expect(unused_imports, reason = "only the path is tested")]
use hafen::sim::mutants;

/// The fields of a job and the methods of the hosts were renamed in 0.3, so the earlier program cannot build them.
#[test]
fn release_0_2_runs_a_file_job_and_the_work_of_a_guest() {
    release_0_2::run_file_job(&release_0_3::file_job(), &mut release_0_3::OfflineHost);
    release_0_2::look_after_guest(&release_0_3::OfflineHost, &release_0_3::OfflineHost);
}
