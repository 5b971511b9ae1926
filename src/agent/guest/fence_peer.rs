//! The script that DRBD runs as its `fence-peer` handler, and how it learns the daemon's verdict.

use super::GUEST_DRBD_PREFIX;
use hafen_guest::DrbdFencePeerVerdict;

/// The name of the script that DRBD runs as its `fence-peer` handler. It is installed next to hafen's replacements for
/// Pacemaker's tools.
pub const FENCE_PEER_HANDLER: &str = "hafen-fence-peer";

/// The environment variable in which DRBD tells a handler the name of its resource.
pub const DRBD_RESOURCE_VARIABLE: &str = "DRBD_RESOURCE";

/// The exit code with which `hafen shim hafen-fence-peer` passes a verdict to the handler script. The codes differ from
/// those of hafen's own errors, after which the script asks again.
pub fn fence_peer_exit_code(verdict: DrbdFencePeerVerdict) -> u8 {
    match verdict {
        DrbdFencePeerVerdict::ResumeWrites => 40,
        DrbdFencePeerVerdict::Refuse => 41,
        DrbdFencePeerVerdict::AskAgain => 42,
    }
}

/// The text of the script that DRBD runs as its `fence-peer` handler. Exit code 4 tells DRBD that the peer's disk is
/// outdated, so writes resume. DRBD does not know exit code 20, so writes stay blocked.
///
/// The script may outlive its resource, and Linux 6.1 crashes on exit code 4 for a resource that was taken down. So the
/// script gives up when its device is gone. A device that came up again has another inode in `/sys/block`.
pub fn fence_peer_script(binary: &str) -> String {
    script_for_devices_in("/sys/block", binary)
}

fn script_for_devices_in(devices_dir: &str, binary: &str) -> String {
    let resume_writes_code = fence_peer_exit_code(DrbdFencePeerVerdict::ResumeWrites);
    let refuse_code = fence_peer_exit_code(DrbdFencePeerVerdict::Refuse);
    format!(
        r#"#!/bin/sh
device_inode() {{ stat -L -c %i "{devices_dir}/drbd${{DRBD_MINOR%% *}}" 2>/dev/null; }}
first_inode=$(device_inode)
while :; do
  '{binary}' shim {FENCE_PEER_HANDLER} "${{DRBD_RESOURCE#{GUEST_DRBD_PREFIX}}}"
  verdict=$?
  [ "$(device_inode)" = "$first_inode" ] || exit 20
  case $verdict in {resume_writes_code}) exit 4 ;; {refuse_code}) exit 20 ;; esac
  sleep 0.3
done
"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::process::Command;

    /// The handler's exit code, if `meanwhile` happens while the daemon decides. `sh` stands in for hafen, and so runs
    /// the file `shim`.
    fn handler_exit_code(meanwhile: &str, verdict: DrbdFencePeerVerdict) -> Option<i32> {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("drbd7")).unwrap();
        fs::write(dir.path().join("shim"), format!("{meanwhile}\nexit {}", fence_peer_exit_code(verdict))).unwrap();
        let mut handler = Command::new("sh");
        handler.args(["-c", &script_for_devices_in(".", "sh")]).env("DRBD_MINOR", "7 8").current_dir(&dir);
        handler.status().unwrap().code()
    }

    #[test]
    fn a_resource_that_was_taken_down_gets_no_verdict() {
        assert_eq!(handler_exit_code("", DrbdFencePeerVerdict::ResumeWrites), Some(4));
        assert_eq!(handler_exit_code("", DrbdFencePeerVerdict::Refuse), Some(20));
        assert_eq!(handler_exit_code("rmdir drbd7", DrbdFencePeerVerdict::ResumeWrites), Some(20));
        assert_eq!(handler_exit_code("mv drbd7 old; mkdir drbd7", DrbdFencePeerVerdict::ResumeWrites), Some(20));
        assert_eq!(handler_exit_code("rmdir drbd7", DrbdFencePeerVerdict::AskAgain), Some(20));
    }
}
