//! Detects and describes problems with the connections between nodes: lag behind the log, and a missing leader.
//!
//! Heartbeats come over UDP and the log over TCP, so the two together tell the causes apart:
//!
//! | TCP port | heartbeats arrive | no heartbeats |
//! |---|---|---|
//! | answers | overloaded, if it lags | UDP is blocked |
//! | accepts, but does not answer | overloaded | overloaded |
//! | refuses | closed port | the daemon does not run |
//! | times out | overloaded, or dropped by a firewall | dead host |
//! | unreachable | closed port | dead host |

use super::ProblemDetector;
use super::pair::describe_lost_peer;
use crate::types::{NoLeaderCause, NodeLag, NodeView, PortFinding, PortView, Problem, ProblemKind};

impl ProblemDetector<'_> {
    /// Why this node has no leader. None if it has one, or if it hears too few voters to have one.
    pub(super) fn missing_leader(&self) -> Option<Problem> {
        if self.input.leadership.leader.is_some() {
            return None;
        }
        Some(ProblemKind::NoLeader { node: self.input.node.to_string(), cause: self.missing_leader_cause()? }.into())
    }

    fn missing_leader_cause(&self) -> Option<NoLeaderCause> {
        let this_node = self.input.node.as_str();
        let local_state = self.input.unreplicated_state;
        if local_state.is_excluded {
            return Some(NoLeaderCause::Excluded);
        }
        if local_state.are_both_alone {
            return Some(NoLeaderCause::BothAlone);
        }
        if let Some(peer) = &local_state.refusing_peer {
            return Some(NoLeaderCause::KeysRefused { peer: peer.clone() });
        }
        if let Some(cause) = self.lost_peer_cause() {
            return Some(cause);
        }
        let voters = &self.input.leadership.voters;
        let is_voter = |node: &&NodeView| voters.iter().any(|voter| voter.as_str() == node.name);
        let heard_voters: Vec<&NodeView> =
            self.nodes.iter().filter(is_voter).filter(|node| node.is_heard(this_node)).collect();
        if heard_voters.len() <= voters.len() / 2 {
            return None;
        }
        // A lag is counted only while a majority follows a leader.
        if let Some(own_lag) = local_state.lags.iter().find(|lag| lag.node == this_node) {
            return Some(NoLeaderCause::NotFollowing { port: own_lag.port });
        }
        let mut faulty_ports: Vec<PortFinding> =
            heard_voters.iter().filter_map(|node| self.port_finding(node)).collect();
        faulty_ports.retain(|finding| finding.state != PortView::Open);
        let silent_voters = self.nodes.iter().filter(is_voter).filter(|node| !node.is_heard(this_node));
        let silent_voters = silent_voters.map(|node| node.name.clone()).collect();
        Some(NoLeaderCause::NotElected { silent_voters, faulty_ports })
    }

    pub(super) fn lagging_nodes(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for lag in &self.input.unreplicated_state.lags {
            let to_node = self.nodes.iter().find(|node| node.name == lag.to_node);
            let finding = to_node.and_then(|node| self.port_finding(node));
            // A port that is open to this node may still be closed to the node that needs it.
            let port =
                finding.filter(|finding| finding.state != PortView::Open || lag.from_node == self.input.node.as_str());
            problems.push(Problem { port, ..ProblemKind::NodeLagging(lag.clone()).into() });
        }
        problems
    }

    /// What the probe of a lost node says. None if the node is heard and answers, because it is then suspect for
    /// another reason, such as a failed stop.
    pub(super) fn port_finding_of_lost_node(&self, node: &NodeView) -> Option<PortFinding> {
        let finding = self.port_finding(node)?;
        let is_expected = finding.state == PortView::Open && (finding.is_heard || node.left_behind);
        if is_expected { None } else { Some(finding) }
    }

    /// The result on the link on which the node shows most signs of life. None if no link was probed.
    fn port_finding(&self, node: &NodeView) -> Option<PortFinding> {
        Some(PortFinding {
            node: node.name.clone(),
            port: self.input.state.nodes.get(node.name.as_str())?.port,
            state: node.links.iter().filter_map(|link| link.tcp).min()?,
            is_heard: node.is_heard(self.input.node.as_str()),
        })
    }
}

/// A cause, and what an operator can do about it.
pub(crate) struct CauseAndStep {
    pub cause: String,
    pub step: String,
}

pub(super) fn describe_port(finding: &PortFinding) -> CauseAndStep {
    let PortFinding { node, port, state, is_heard } = finding;
    let (cause, step) = match (state, is_heard) {
        (PortView::Open, true) => {
            (format!("TCP port {port} is open, so {node} is overloaded or its disk is slow"), check_load_step(node))
        }
        (PortView::Open, false) => (
            format!("TCP port {port} of {node} is open, but its UDP heartbeats do not arrive"),
            format!("open UDP port {port} between the nodes"),
        ),
        (PortView::NoAnswer | PortView::Other, _) => {
            (format!("{node} is overloaded or hung (it accepts connections, but they time out)"), check_load_step(node))
        }
        (PortView::Refused | PortView::Unreachable, true) => {
            (format!("TCP port {port} of {node} is closed"), format!("open TCP port {port} in the firewall of {node}"))
        }
        (PortView::Refused, false) => (
            format!("the host is up, but TCP port {port} of {node} is closed"),
            format!(
                "run `systemctl start hafen` on {node}; if hafen is already running, open port {port} for TCP and UDP"
            ),
        ),
        (PortView::TimedOut, true) => (
            format!(
                "connections to TCP port {port} of {node} time out, so {node} is overloaded or a firewall drops them"
            ),
            format!("{}, and that TCP port {port} is open", check_load_step(node)),
        ),
        (PortView::TimedOut | PortView::Unreachable, false) => (
            "it is powered off, or the network from this node to it is down".to_owned(),
            format!("check the power and the network of {node}"),
        ),
    };
    CauseAndStep { cause, step }
}

/// The possible causes of a lag, if this node cannot probe the connection that matters.
pub(super) fn describe_unprobed_lag(lag: &NodeLag) -> CauseAndStep {
    let NodeLag { port, from_node, to_node, .. } = lag;
    CauseAndStep {
        cause: format!("{to_node} is overloaded, or TCP port {port} is closed from {from_node} to {to_node}"),
        step: format!("run `hafen status` on {from_node} in a few seconds to find the cause"),
    }
}

pub(super) fn describe_missing_leader(node: &str, cause: &NoLeaderCause) -> CauseAndStep {
    match cause {
        NoLeaderCause::Excluded => CauseAndStep {
            cause: format!("{node} is no longer a member of the cluster"),
            step: format!("stop hafen on {node}, move its data directory away, and run `hafen join` with a new token"),
        },
        NoLeaderCause::BothAlone => CauseAndStep {
            cause: "both nodes have continued alone, and have stopped their services".to_owned(),
            step: "choose the node whose data you keep, and see `hafen recover --help` there".to_owned(),
        },
        NoLeaderCause::KeysRefused { peer } => CauseAndStep {
            cause: format!(
                "{node} and {peer} do not accept each other's keys, so one of them was removed or replaced, or has a \
                 data directory from before `hafen keys --renew`"
            ),
            step: "on that machine, run `systemctl stop hafen`, and then `hafen join` with a new token".to_owned(),
        },
        NoLeaderCause::PeerLost { peer, obstacle } => describe_lost_peer(node, peer, obstacle.as_ref()),
        NoLeaderCause::NotFollowing { port } => CauseAndStep {
            cause: format!("the other voters have a leader, but {node} is overloaded or its TCP port {port} is closed"),
            step: "run `hafen status` on another node to find the cause".to_owned(),
        },
        NoLeaderCause::NotElected { silent_voters, faulty_ports } => {
            let mut cause = format!("{node} reaches a majority of the voters, but no election has succeeded");
            let mut descriptions: Vec<CauseAndStep> = faulty_ports.iter().map(describe_port).collect();
            if !silent_voters.is_empty() {
                let names = silent_voters.join(", ");
                descriptions.push(CauseAndStep {
                    cause: format!("it cannot reach {names}"),
                    step: format!("wait a few seconds for an election, then check the network from {node} to {names}"),
                });
            }
            if descriptions.is_empty() {
                let step = "wait a few seconds; if no leader is elected, check the load and the disks of the voters with \
                            `uptime` and `journalctl -u hafen`";
                return CauseAndStep { cause, step: step.to_owned() };
            }
            let (causes, steps): (Vec<String>, Vec<String>) =
                descriptions.into_iter().map(|description| (description.cause, description.step)).unzip();
            cause += &format!(": {}", causes.join("; "));
            CauseAndStep { cause, step: steps.join("; ") }
        }
    }
}

fn check_load_step(node: &str) -> String {
    format!("check the load on {node} with `uptime`")
}

#[cfg(test)]
mod tests {
    use crate::report::overview::overview;
    use crate::report::status::tests::{DEFAULT_CONTEXT, StatusContext, healthy_state, link_to_n2, status_of};
    use crate::types::{LinkView, NoLeaderCause, NodeLag, PortView, ProblemKind};
    use expect_test::expect;

    const PORT_STATES: [Option<PortView>; 6] = [
        None,
        Some(PortView::Open),
        Some(PortView::NoAnswer),
        Some(PortView::Refused),
        Some(PortView::TimedOut),
        Some(PortView::Unreachable),
    ];

    fn context_with_link(up: bool, tcp: Option<PortView>) -> StatusContext {
        let links = vec![LinkView { tcp, ..link_to_n2(0, up, Some(9)) }];
        StatusContext { links, voters: &["n1", "n2"], ..DEFAULT_CONTEXT }
    }

    fn lag(node: &str, from_node: &str) -> NodeLag {
        let description = format!("{node} lags");
        NodeLag { node: node.into(), description, port: 7443, from_node: from_node.into(), to_node: node.into() }
    }

    #[test]
    fn a_silent_node_is_dead_overloaded_or_without_its_daemon() {
        let lines = PORT_STATES.map(|tcp| status_of(&healthy_state(), context_with_link(false, tcp)).problems.concat());
        expect![[r#"
            n2 does not respond. Next: check the power and the network of n2
            n2 does not respond: TCP port 7443 of n2 is open, but its UDP heartbeats do not arrive. Next: open UDP port 7443 between the nodes
            n2 does not respond: n2 is overloaded or hung (it accepts connections, but they time out). Next: check the load on n2 with `uptime`
            n2 does not respond: the host is up, but TCP port 7443 of n2 is closed. Next: run `systemctl start hafen` on n2; if hafen is already running, open port 7443 for TCP and UDP
            n2 does not respond: it is powered off, or the network from this node to it is down. Next: check the power and the network of n2
            n2 does not respond: it is powered off, or the network from this node to it is down. Next: check the power and the network of n2"#]].assert_eq(&lines.join("\n"));
    }

    #[test]
    fn a_lagging_node_is_overloaded_or_behind_a_closed_port() {
        let line = |tcp, from_node| {
            let mut context = context_with_link(true, tcp);
            context.unreplicated_state.lags.push(lag("n2", from_node));
            status_of(&healthy_state(), context).problems.concat()
        };
        expect![[r#"
            n2 lags: n2 is overloaded, or TCP port 7443 is closed from n1 to n2. Next: run `hafen status` on n1 in a few seconds to find the cause
            n2 lags: TCP port 7443 is open, so n2 is overloaded or its disk is slow. Next: check the load on n2 with `uptime`
            n2 lags: n2 is overloaded or hung (it accepts connections, but they time out). Next: check the load on n2 with `uptime`
            n2 lags: TCP port 7443 of n2 is closed. Next: open TCP port 7443 in the firewall of n2
            n2 lags: connections to TCP port 7443 of n2 time out, so n2 is overloaded or a firewall drops them. Next: check the load on n2 with `uptime`, and that TCP port 7443 is open
            n2 lags: TCP port 7443 of n2 is closed. Next: open TCP port 7443 in the firewall of n2"#]].assert_eq(&PORT_STATES.map(|tcp| line(tcp, "n1")).join("\n"));
        assert_eq!(line(Some(PortView::Open), "n3"), line(None, "n3"), "n1 cannot probe the way from n3");
    }

    #[test]
    fn voters_that_are_heard_are_not_blamed_for_a_missing_leader() {
        let state = healthy_state();
        let without_leader = |up, tcp| StatusContext { leader: None, ..context_with_link(up, tcp) };
        let summaries = [PortView::Open, PortView::NoAnswer, PortView::Refused]
            .map(|tcp| status_of(&state, without_leader(true, Some(tcp))).summary);
        expect![[r#"
            no quorum: n1 reaches a majority of the voters, but no election has succeeded. Next: wait a few seconds; if no leader is elected, check the load and the disks of the voters with `uptime` and `journalctl -u hafen`
            no quorum: n1 reaches a majority of the voters, but no election has succeeded: n2 is overloaded or hung (it accepts connections, but they time out). Next: check the load on n2 with `uptime`
            no quorum: n1 reaches a majority of the voters, but no election has succeeded: TCP port 7443 of n2 is closed. Next: open TCP port 7443 in the firewall of n2"#]].assert_eq(&summaries.join("\n"));
        let view = overview(&state, &status_of(&state, without_leader(true, None)), &|_| None);
        expect!["n1 has no leader: n1 reaches a majority of the voters, but no election has succeeded"]
            .assert_eq(&format!("{}: {}", view.verdict, view.problems[0].what));

        let cause_in = |context| match status_of(&state, context).detected_problems.remove(0).kind {
            ProblemKind::NoLeader { cause, .. } => Some(cause),
            _ => None,
        };
        assert_eq!(cause_in(without_leader(false, None)), None);
        let mut context = without_leader(true, None);
        context.unreplicated_state.lags.push(lag("n1", "the others"));
        assert_eq!(cause_in(context), Some(NoLeaderCause::NotFollowing { port: 7443 }));
        let mut context = without_leader(false, None);
        context.unreplicated_state.is_excluded = true;
        assert_eq!(cause_in(context), Some(NoLeaderCause::Excluded));
    }
}
