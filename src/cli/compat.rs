//! Messages of older hafen releases that the command line must still recognise.

/// Whether the output of `git push` comes from a cluster that does not know the special ref of a request, such as that
/// of `hafen plan --remote`. Such a cluster refuses the ref like any branch other than `main`.
pub fn is_request_ref_unsupported(git_output: &str) -> bool {
    git_output.contains("only the branch `main` is accepted")
}
