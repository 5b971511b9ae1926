//! The check that `make release` applies to its programs.

use hafen_harness::paths::repository_path;
use std::process::Command;

#[test]
fn a_search_path_a_library_or_a_newer_glibc_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("main.c"), "int main(void) { return 0; }").unwrap();
    for (option, glibc, error) in [
        ("-O0", "2.100", ""),
        ("-O0", "2.1", "which is newer than 2.1"),
        ("-Wl,-rpath,/build", "2.100", "has an RPATH"),
        ("-Wl,--no-as-needed,-lresolv", "2.100", "needs libresolv"),
    ] {
        assert!(Command::new("cc").args(["main.c", option]).current_dir(&dir).status().unwrap().success());
        let output = Command::new(repository_path("dist/check-portable.sh"))
            .args(["a.out", glibc])
            .current_dir(&dir)
            .output()
            .unwrap();
        assert_eq!(output.status.success(), error.is_empty(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(error), "{output:?}");
    }
}
