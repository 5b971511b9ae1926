//! `hafen shim`: stands in for Pacemaker's helper programs (`crm_attribute`, `crm_master` and others) that agents call.
//!
//! Passes the call to the daemon, prints the daemon's answer, and exits with the exit code from that answer. The
//! parameters of the agent can contain secrets, so they are not sent.

use crate::CliContext;
use crate::error::{CliError, Exit};
use hafen_api::endpoints;

use hafen_api::types::{ShimCall, ShimView};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;

/// Emulate a Pacemaker tool such as crm_attribute (internal; called by resource agents)
#[derive(Debug, clap::Args)]
pub struct ShimArgs {
    /// The daemon's socket
    #[arg(long, env = "HAFEN_SOCKET", value_name = "PATH")]
    socket: Option<PathBuf>,
    /// The name of the helper program
    name: String,
    /// The arguments of the helper program
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

/// Whether to send this environment variable to the daemon. The daemon needs the variables that identify the calling
/// resource. Resource parameters are not sent, because they can contain secrets.
fn should_forward_env_var(name: &str) -> bool {
    name.starts_with("HAFEN_")
        || name == hafen_agent::guest::DRBD_RESOURCE_VARIABLE
        || name.starts_with("OCF_RESKEY_CRM_meta_")
        || (name.starts_with("OCF_") && !name.starts_with("OCF_RESKEY_"))
}

pub async fn run(args: &ShimArgs, context: &CliContext) -> Result<Exit, CliError> {
    let client = context.client_for_socket(args.socket.clone())?;
    let environment: BTreeMap<String, String> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(name, _)| should_forward_env_var(name))
        .collect();
    let call = ShimCall { name: args.name.clone(), arguments: args.arguments.clone(), environment };
    let response: ShimView = client.call_with(endpoints::SHIM, &call).await?;
    std::io::stdout().write_all(response.stdout.as_bytes())?;
    std::io::stderr().write_all(response.stderr.as_bytes())?;
    // Exit with the code that Pacemaker's helper program would return, because resource agents check it.
    std::process::exit(i32::from(response.exit))
}

#[cfg(test)]
mod tests {
    use super::should_forward_env_var;

    #[test]
    fn parameters_of_agents_are_not_passed_on() {
        assert!(
            should_forward_env_var("OCF_RESOURCE_INSTANCE")
                && should_forward_env_var("HAFEN_EPOCH")
                && should_forward_env_var("OCF_RESKEY_CRM_meta_clone")
        );
        assert!(!should_forward_env_var("OCF_RESKEY_password") && !should_forward_env_var("PATH"));
    }
}
