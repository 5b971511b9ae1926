//! `hafen metrics`: prints the metrics of this node, and the alert rules and the dashboard that read them.

mod dashboard;

use crate::CliContext;
use crate::error::{CliError, Exit};
use crate::print::term;
use hafen_api::endpoints;

const ALERT_RULES: &str = include_str!("rules.yaml");

/// Print the metrics, alert rules for Prometheus, or a dashboard for Grafana
///
/// Every node serves the same metrics at `/metrics`. `--rules` and `--dashboard` need no cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen metrics
  hafen metrics --rules > /etc/prometheus/hafen.rules.yml
  hafen metrics --dashboard > hafen.json")]
pub struct MetricsArgs {
    /// Print alert rules for Prometheus
    #[arg(long)]
    rules: bool,
    /// Print a dashboard for Grafana
    #[arg(long, conflicts_with = "rules")]
    dashboard: bool,
}

pub async fn run(args: &MetricsArgs, context: &CliContext) -> Result<Exit, CliError> {
    if args.rules {
        term::print(ALERT_RULES)?;
    } else if args.dashboard {
        term::print_json(&dashboard::dashboard())?;
    } else {
        term::print(&String::from_utf8_lossy(&context.client()?.bytes(endpoints::METRICS.path()).await?))?;
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_api::report::metrics::FAMILIES;

    #[test]
    fn the_rules_and_the_dashboard_read_only_metrics_that_exist() {
        let text = format!("{ALERT_RULES} {}", dashboard::dashboard());
        for name in text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| word.starts_with("hafen_")) {
            assert!(FAMILIES.iter().any(|family| family.name == name), "{name}");
        }
    }

    #[test]
    fn every_alert_names_a_valid_command() {
        for alert in ALERT_RULES.split("- alert: ").skip(1) {
            let commands: Vec<&str> = alert.split('`').skip(1).step_by(2).collect();
            assert!(!commands.is_empty(), "{alert}");
            for command in commands.iter().filter(|command| command.starts_with("hafen ")) {
                let command = command.replace("{{ $labels.level }}", "1").replace("{{ $labels.", "").replace(" }}", "");
                crate::parse(command.split(' ').map(Into::into), None).expect(&command);
            }
        }
    }
}
