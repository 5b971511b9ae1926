//! `hafen status -o nagios`: the status as a check for Nagios, Icinga and Checkmk.

use crate::CliContext;
use crate::error::{CliError, Exit};
use crate::print::term;
use hafen_api::types::{Health, MembershipView, OverviewView, StatusView};
use hafen_api::{endpoints, single_line};

// Monitoring systems give the exit codes their own meanings.
const WARNING: Exit = Exit::NegativeResult;
const CRITICAL: Exit = Exit::ResultUnknown;

pub async fn run(context: &CliContext, denies_warnings: bool) -> Result<Exit, CliError> {
    // Monitoring systems read only stdout, so an error goes there too.
    let (exit, text) = match read_status(context).await {
        Ok((status, down_resources)) => check(&status, &down_resources, denies_warnings),
        Err(error) => (Exit::NagiosUnknown, format!("HAFEN UNKNOWN - {}\n", plain_line(&error.message))),
    };
    term::print(&text)?;
    Ok(exit)
}

/// Returns the status, and the names of the resources that are down.
async fn read_status(context: &CliContext) -> Result<(StatusView, Vec<String>), CliError> {
    let client = context.client()?;
    let status = client.call(endpoints::STATUS).await?;
    let overview: OverviewView = client.call(endpoints::OVERVIEW).await?;
    Ok((status, overview.map.rows.into_iter().filter(|row| row.is_down()).map(|row| row.name).collect()))
}

fn check(status: &StatusView, down_resources: &[String], denies_warnings: bool) -> (Exit, String) {
    let down_count = down_resources.len();
    let (exit, label) = match status.health {
        _ if down_count > 0 => (CRITICAL, "CRITICAL"),
        Health::Healthy | Health::Converging | Health::Unconfigured
            if denies_warnings && !status.warnings.is_empty() =>
        {
            (WARNING, "WARNING")
        }
        Health::Healthy | Health::Converging | Health::Unconfigured => (Exit::Ok, "OK"),
        Health::Degraded => (WARNING, "WARNING"),
        Health::NoQuorum => (CRITICAL, "CRITICAL"),
        Health::Other => (Exit::NagiosUnknown, "UNKNOWN"),
    };
    let online_nodes =
        status.nodes.iter().filter(|node| node.membership == MembershipView::Online && node.last_known_ms.is_none());
    // Without a leader, this node does not learn what runs on the others.
    let condition = if status.leader.is_some() { "down" } else { "not known to be up" };
    // The summary names the worst problem, which need not be about these resources.
    let mut summary = match down_resources {
        [] => status.summary.clone(),
        [name] => format!("{name} is {condition}; {}", status.summary),
        [name, others @ ..] => format!("{name} and {} more are {condition}; {}", others.len(), status.summary),
    };
    if let Some(warning) = status.warnings.first()
        && status.problems.is_empty()
    {
        summary += &format!("; warning: {warning}");
    }
    let mut text = format!(
        "HAFEN {label} - {} | nodes_online={};;;0;{} resources_down={down_count} problems={} warnings={}\n",
        plain_line(&summary),
        online_nodes.count(),
        status.nodes.len(),
        status.problems.len(),
        status.warnings.len()
    );
    for problem in status.problems.iter().chain(&status.warnings) {
        text += &format!("{}\n", plain_line(problem));
    }
    (exit, text)
}

/// A vertical bar would begin the performance data.
fn plain_line(text: &str) -> String {
    single_line(text).replace('|', "¦")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::status::tests::healthy_status;
    use expect_test::expect;

    #[test]
    fn a_degraded_cluster_is_critical_only_if_a_resource_is_down() {
        let names = ["db".to_owned()];
        let exit =
            |health, down_count| check(&StatusView { health, ..healthy_status() }, &names[..down_count], false).0;
        assert_eq!(exit(Health::Converging, 0), Exit::Ok);
        assert_eq!(exit(Health::Converging, 1), CRITICAL);
        assert_eq!(exit(Health::Degraded, 0), WARNING);
        assert_eq!(exit(Health::Degraded, 1), CRITICAL);
        assert_eq!(exit(Health::NoQuorum, 0), CRITICAL);
    }

    #[test]
    fn a_warning_is_in_the_first_line_and_changes_the_exit_code_only_on_request() {
        let status = StatusView { warnings: vec!["the job has failed".into()], ..healthy_status() };
        let (exit, text) = check(&status, &[], false);
        assert!(text.contains("running; warning: the job has failed | ") && text.contains(" warnings=1\n"), "{text}");
        assert_eq!([exit, check(&status, &[], true).0], [Exit::Ok, WARNING]);
    }

    #[test]
    fn a_node_without_a_leader_does_not_claim_that_a_resource_is_down() {
        let status = StatusView { health: Health::NoQuorum, leader: None, ..healthy_status() };
        let (_, text) = check(&status, &["db".to_owned()], false);
        assert!(text.starts_with("HAFEN CRITICAL - db is not known to be up; "), "{text}");
    }

    #[test]
    fn the_output_of_an_agent_is_no_performance_data() {
        let problem = "db failed: a | b=1\nc".to_owned();
        let status = StatusView {
            health: Health::Degraded,
            summary: problem.clone(),
            problems: vec![problem],
            ..healthy_status()
        };
        expect![[r#"
            HAFEN CRITICAL - db is down; db failed: a ¦ b=1 c | nodes_online=2;;;0;2 resources_down=1 problems=1 warnings=0
            db failed: a ¦ b=1 c
        "#]]
        .assert_eq(&check(&status, &["db".into()], false).1);
    }
}
