//! Messages of older hafen releases that the command line must still recognise.

/// Whether the output of `git push` comes from a cluster that predates `hafen plan --remote`. Such a cluster does not
/// know the special ref for plan requests, and refuses it like any branch other than `main`.
pub fn is_plan_ref_unsupported(git_output: &str) -> bool {
    git_output.contains("only the branch `main` is accepted")
}
