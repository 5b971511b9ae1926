//! The certificates that the nodes have installed for a Balancer, and when they need a person.

use crate::format::format_timestamp;
use crate::report::text::join_names;
use crate::types::{CertificateView, ProblemKind, Warning};
use hafen_model::{Balancer, ProxyReports, ResourceId};

/// ACME clients renew when a third of the life is left, or half of a short one. So with a sixth left, that has failed.
const WARNED_FRACTION_OF_LIFE: u64 = 6;
/// For the certificates of nodes that do not say when they began.
const ASSUMED_LIFE_MS: u64 = 90 * 24 * 3_600_000;

pub(super) fn certificate_views(balancer: &ResourceId, reports: &ProxyReports) -> Vec<CertificateView> {
    let mut views: Vec<CertificateView> = Vec::new();
    for (node, node_reports) in reports {
        let Some(report) = node_reports.get(balancer) else { continue };
        let first = report.certificate_expires_ms.map(|expires_ms| (0, expires_ms));
        for (index, expires_ms) in first.into_iter().chain(report.other_certificates_expire_ms.clone()) {
            let begins_ms = report.certificates_begin_ms.get(&index).copied();
            match views.iter_mut().find(|view| view.index == index && view.expires_ms == expires_ms) {
                Some(view) => {
                    view.nodes.push(node.to_string());
                    view.begins_ms = view.begins_ms.or(begins_ms);
                }
                None => views.push(CertificateView { index, nodes: vec![node.to_string()], begins_ms, expires_ms }),
            }
        }
    }
    views.sort_by_key(|view| (view.index, view.expires_ms));
    views
}

pub(super) fn certificate_problems(balancer: &ResourceId, reports: &ProxyReports, now_ms: u64) -> Vec<ProblemKind> {
    let mut problems = Vec::new();
    for CertificateView { index, nodes, begins_ms, expires_ms } in certificate_views(balancer, reports) {
        let life_ms = begins_ms.map_or(ASSUMED_LIFE_MS, |begins_ms| expires_ms.saturating_sub(begins_ms));
        if expires_ms <= now_ms {
            problems.push(ProblemKind::CertificateExpired { balancer: balancer.clone(), index, nodes, expires_ms });
        } else if expires_ms - now_ms < life_ms / WARNED_FRACTION_OF_LIFE {
            let certificate = Balancer::describe_certificate(balancer.as_str(), index);
            let nodes = join_names(&Vec::from_iter(nodes.iter().map(String::as_str)));
            let time = format_timestamp(expires_ms);
            problems.push(ProblemKind::Warning(Warning {
                subject: format!("certificate {balancer} {}", index + 1),
                message: format!("{certificate} on {nodes} expires at {time}; renew its secret"),
            }));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::ProxyReport;

    const DAY_MS: u64 = 24 * 3_600_000;

    fn first_day_with_warning(life_days: u64, says_when_it_began: bool) -> Option<u64> {
        let mut report = ProxyReport { certificate_expires_ms: Some(life_days * DAY_MS), ..ProxyReport::default() };
        if says_when_it_began {
            report.certificates_begin_ms.insert(0, 0);
        }
        let reports = ProxyReports::from([("n1".into(), [("shop".into(), report)].into())]);
        (0..life_days).find(|day| !certificate_problems(&"shop".into(), &reports, day * DAY_MS + 1).is_empty())
    }

    #[test]
    fn a_certificate_gets_a_warning_in_the_last_sixth_of_its_life() {
        assert_eq!([6, 90, 360].map(|days| first_day_with_warning(days, true)), [Some(5), Some(75), Some(300)]);
        assert_eq!(first_day_with_warning(360, false), Some(345));
    }
}
