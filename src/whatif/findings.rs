//! Checks the availability requirements in the manifests: `survive` of the Cluster and `maxOutage` of resources.
//!
//! The spec must be valid. The findings have the same form as those of the crate `manifest`. These checks need the
//! planner, which `manifest` does not use. So code that checks manifests must call both crates.

use crate::healthy::healthy_state;
use crate::outage::{OutageBound, worst_case_outages};
use crate::survey::{ClusterComponent, JobRunner, SurveyOptions, survey};
use crate::unplaced::UnplacedResource;
use hafen_manifest::codes::Code;
use hafen_manifest::{LoadedManifests, Waived};
use hafen_model::{Diagnostic, FailureDetection, Kind, LeaseTiming, Origin, ResourceId, Severity, Spec, duration};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of component losses that the findings list. One loss that the cluster does not survive is enough
/// to refuse the manifests, and `hafen simulate` lists all of them.
const MAX_LOSSES_LISTED: usize = 10;

/// Checks `survive` and `maxOutage`, and adds a finding to `loaded_manifests` for each violation. If a finding is an
/// error, `loaded_manifests.spec` becomes None.
pub fn check_availability_requirements(loaded_manifests: &mut LoadedManifests, runner: JobRunner<'_>) {
    let Some(spec) = &loaded_manifests.spec else { return };
    let diagnostics =
        check_requirements(spec, &loaded_manifests.survive_check_waivers, &mut loaded_manifests.waived, runner);
    if diagnostics.iter().any(|finding| finding.severity == Severity::Error) {
        loaded_manifests.spec = None;
    }
    loaded_manifests.diagnostics.extend(diagnostics);
}

/// Returns a finding for each violation of `survive` or `maxOutage` in a spec. Waivers are ignored. Nothing is
/// simulated for a spec that sets neither field.
pub fn find_availability_violations(spec: &Spec, runner: JobRunner<'_>) -> Vec<Diagnostic> {
    check_requirements(spec, &BTreeMap::new(), &mut Vec::new(), runner)
}

/// Checks `maxOutage`, and then `survive` if the spec sets it.
fn check_requirements(
    spec: &Spec,
    waivers: &BTreeMap<ResourceId, String>,
    waived: &mut Vec<Waived>,
    runner: JobRunner<'_>,
) -> Vec<Diagnostic> {
    let mut diagnostics = check_max_outages(spec);
    if spec.cluster.survive > 0 {
        diagnostics.extend(check_survive_setting(spec, waivers, waived, runner));
    }
    diagnostics
}

/// Checks `survive`. Findings about the resources in `waivers` go to `waived`, one for each resource.
fn check_survive_setting(
    spec: &Spec,
    waivers: &BTreeMap<ResourceId, String>,
    waived: &mut Vec<Waived>,
    runner: JobRunner<'_>,
) -> Vec<Diagnostic> {
    let options = SurveyOptions::all_kinds(usize::from(spec.cluster.survive));
    let mut report = match survey(spec, &healthy_state(spec), &options, runner) {
        Ok(report) => report,
        Err(error) => return vec![cluster_survive_finding(spec, error.to_string())],
    };
    let mut diagnostics = Vec::new();
    if !report.quorum_losses.is_empty() {
        diagnostics.push(quorum_finding(spec, &report.quorum_losses));
    }

    let mut unused_waivers = waivers.clone();
    for loss in &mut report.harmful_losses {
        for unplaced in loss.unplaced.extract_if(.., |unplaced| waivers.contains_key(&unplaced.resource)) {
            let Some(reason) = unused_waivers.remove(&unplaced.resource) else { continue };
            let loss_suffix = format!(" after the loss of {}", describe_loss(&loss.lost_components));
            waived.push(Waived { diagnostic: unplaced_finding(spec, &unplaced, &loss_suffix), reason });
        }
    }
    report.harmful_losses.retain(|loss| !loss.unplaced.is_empty());
    report.already_unplaced.retain(|unplaced| !waivers.contains_key(&unplaced.resource));

    for unplaced in report.already_unplaced.iter().take(MAX_LOSSES_LISTED) {
        diagnostics.push(unplaced_finding(spec, unplaced, ", even when nothing has failed"));
    }
    for loss in report.harmful_losses.iter().take(MAX_LOSSES_LISTED) {
        let others_suffix = match loss.equivalent_losses.len() {
            0 => String::new(),
            1 => " (and in 1 similar case)".to_owned(),
            count => format!(" (and in {count} similar cases)"),
        };
        let loss_suffix = format!(" after the loss of {}{others_suffix}", describe_loss(&loss.lost_components));
        diagnostics.extend(loss.unplaced.iter().map(|unplaced| unplaced_finding(spec, unplaced, &loss_suffix)));
    }
    diagnostics
}

fn quorum_finding(spec: &Spec, losses: &[Vec<ClusterComponent>]) -> Diagnostic {
    let listed_losses: Vec<String> = losses.iter().take(MAX_LOSSES_LISTED).map(|loss| describe_loss(loss)).collect();
    let hidden_count = losses.len() - listed_losses.len();
    let more_suffix = if hidden_count > 0 { format!(", and {hidden_count} more") } else { String::new() };
    let max_losses = spec.cluster.survive;
    let listed_losses = listed_losses.join(", or ");
    cluster_survive_finding(
        spec,
        format!("`survive: {max_losses}` is not met: there is no quorum without {listed_losses}{more_suffix}"),
    )
}

/// A finding about `survive` that points to the Cluster document.
fn cluster_survive_finding(spec: &Spec, message: String) -> Diagnostic {
    let name = &spec.cluster.name;
    new_diagnostic(Code::LossNotSurvived, spec.origin(Kind::Cluster, name), name, message, survive_finding_help(spec))
}

/// A finding that a resource violates `survive`. `loss_suffix` is the part of the message that names the loss, such as
/// " after the loss of node n1".
fn unplaced_finding(spec: &Spec, unplaced: &UnplacedResource, loss_suffix: &str) -> Diagnostic {
    let name = unplaced.resource.as_str();
    let max_losses = spec.cluster.survive;
    let message =
        format!("`survive: {max_losses}` is not met: {name} cannot run{loss_suffix}{}", unplaced.blockers_text());
    let origin = spec.origin(Kind::Resource, name).or_else(|| spec.origin(Kind::Cluster, &spec.cluster.name));
    new_diagnostic(Code::LossNotSurvived, origin, name, message, survive_finding_help(spec))
}

fn survive_finding_help(spec: &Spec) -> String {
    format!("run `hafen simulate --survive {}` to see all cases, or lower `survive`", spec.cluster.survive)
}

/// The lost components as text, such as `node n1 and device pdu-n2`.
fn describe_loss(lost_components: &[ClusterComponent]) -> String {
    lost_components.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
}

fn check_max_outages(spec: &Spec) -> Vec<Diagnostic> {
    if !spec.resources.values().any(|resource| resource.max_outage.is_some()) {
        return Vec::new();
    }
    let mut diagnostics = Vec::new();
    let previous_outages = std::cell::LazyCell::new(|| worst_case_outages(&with_previous_default_timeouts(spec)));
    for (index, outage) in worst_case_outages(spec).iter().enumerate() {
        let Some(max_outage) = spec.resources.get(&outage.resource).and_then(|resource| resource.max_outage) else {
            continue;
        };
        if exceeds(outage.longest(), max_outage) {
            let was_accepted = !exceeds(previous_outages[index].longest(), max_outage);
            let name = outage.resource.as_str();
            let max_outage = duration::format(max_outage);
            let message =
                format!("{name} may be down for longer than its `maxOutage` of {max_outage}: {}", outage.longest());
            let help = "reduce the longest timeouts or intervals in the sum, or raise `maxOutage`".to_owned();
            let mut diagnostic =
                new_diagnostic(Code::MaxOutageExceeded, spec.origin(Kind::Resource, name), name, message, help);
            if was_accepted {
                diagnostic.severity = Severity::Warning;
            }
            diagnostics.push(diagnostic);
        }
    }
    diagnostics
}

fn exceeds(bound: &OutageBound, max_outage: Duration) -> bool {
    match bound {
        OutageBound::Bounded(sum) => sum.total() > max_outage,
        OutageBound::Unbounded(_) => true,
    }
}

/// The spec with the shorter defaults of releases up to 0.3.0. What they accepted must not become an error.
fn with_previous_default_timeouts(spec: &Spec) -> Spec {
    let mut spec = spec.clone();
    let cluster = &mut spec.cluster;
    if cluster.detection.suspect_after == FailureDetection::DEFAULT.suspect_after {
        cluster.detection.suspect_after = Duration::from_millis(1500);
    }
    let follows_suspect_after = cluster.detection.suspect_after > FailureDetection::DEFAULT.suspect_after
        && cluster.watchdog.lease_ttl == cluster.watchdog.min_lease_ttl();
    if cluster.watchdog.lease_ttl == LeaseTiming::DEFAULT.lease_ttl || follows_suspect_after {
        cluster.watchdog.lease_ttl = LeaseTiming::SHORT.lease_ttl;
    }
    spec
}

fn new_diagnostic(code: Code, origin: Option<&Origin>, name: &str, message: String, help: String) -> Diagnostic {
    let (file, line, column) =
        origin.map_or((String::new(), 0, 0), |origin| (origin.file.clone(), origin.line, origin.column));
    let end_column = if line == 0 { 0 } else { column + name.chars().count() as u32 };
    Diagnostic {
        code: code.to_string(),
        severity: code.severity(),
        file,
        line,
        column,
        end_line: line,
        end_column,
        message,
        help: Some(help),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use hafen_manifest::{SourceFile, load};
    use hafen_model::AgentCatalogue;

    fn document(kind: &str, name: &str, spec: &str) -> String {
        format!("apiVersion: hafen/v1alpha1\nkind: {kind}\nmetadata: {{ name: {name} }}\nspec: {{ {spec} }}\n---\n")
    }

    /// Loads these services into a cluster of three nodes with `survive: 1`, and checks that setting. Keeps only the
    /// errors.
    fn load_and_check(fence_agent: &str, services: &[String]) -> LoadedManifests {
        let mut text = document("Cluster", "c", "survive: 1");
        text += &document("FencingDevice", "pdu", &format!("agent: \"{fence_agent}\""));
        for n in 1..=3 {
            let node = format!("addresses: [192.0.2.{n}, 198.51.100.{n}], fencing: [[pdu]]");
            text += &document("Node", &format!("n{n}"), &node);
        }
        let file = SourceFile { path: "all.yaml".into(), bytes: (text + &services.concat()).into() };
        let mut loaded_manifests = load(&[file], &AgentCatalogue::default());
        assert!(loaded_manifests.spec.is_some(), "{:?}", loaded_manifests.diagnostics);
        check_availability_requirements(&mut loaded_manifests, &crate::run_sequentially);
        loaded_manifests.diagnostics.retain(|finding| finding.severity == Severity::Error);
        loaded_manifests
    }

    /// The errors for a cluster with this fence agent and one resource with this agent, one on each line.
    fn error_messages(fence_agent: &str, agent: &str) -> String {
        let loaded_manifests =
            load_and_check(fence_agent, &[document("Resource", "web", &format!("agent: \"{agent}\""))]);
        loaded_manifests.diagnostics.into_iter().map(|finding| finding.message + "\n").collect()
    }

    fn service_required_on_n3(name: &str) -> String {
        document("Resource", name, &format!("agent: \"systemd:{name}\""))
            + &document("Location", name, &format!("resource: {name}, nodes: [n3], strength: Required"))
    }

    #[test]
    fn a_waiver_exempts_one_service_from_the_survive_check() {
        let waived_service =
            format!("# hafen: ignore[HA0701] its disk is local\n{}", service_required_on_n3("scratch"));
        let loaded_manifests = load_and_check("fence_apc", std::slice::from_ref(&waived_service));
        assert!(loaded_manifests.spec.is_some(), "{:?}", loaded_manifests.diagnostics);
        assert_eq!(
            loaded_manifests.waived.iter().map(|entry| entry.reason.as_str()).collect::<Vec<_>>(),
            ["its disk is local"]
        );
        let loaded_manifests = load_and_check("fence_apc", &[waived_service, service_required_on_n3("db")]);
        let [finding] = loaded_manifests.diagnostics.as_slice() else { panic!("{:?}", loaded_manifests.diagnostics) };
        assert!(loaded_manifests.spec.is_none());
        expect!["`survive: 1` is not met: db cannot run after the loss of node n3: Location db does not allow db on n1 (all.yaml:44:19); Location db does not allow db on n2 (all.yaml:44:19)"].assert_eq(&finding.message);
    }

    #[test]
    fn the_survive_check_does_not_rely_on_unsupported_agents() {
        expect![[r#"
            `survive: 1` is not met: web cannot run after the loss of node n1: it may still be running on n1, which cannot be fenced: hafen does not support the fence agent of pdu (all.yaml:13:19)
        "#]].assert_eq(&error_messages("stonith:external/sbd", "systemd:web"));
        expect![[r#"
            `survive: 1` is not met: web cannot run, even when nothing has failed: n1 cannot run web: this version of hafen cannot run `lsb:web` (all.yaml:13:19); n2 cannot run web: this version of hafen cannot run `lsb:web` (all.yaml:18:19); n3 cannot run web: this version of hafen cannot run `lsb:web` (all.yaml:23:19)
        "#]].assert_eq(&error_messages("fence_apc", "lsb:web"));
    }

    #[test]
    fn a_max_outage_that_only_the_longer_defaults_exceed_is_a_warning() {
        let mut spec = Spec::with_voters(&["n1", "n2", "n3"]);
        for (name, operation) in &mut spec.add_resource("db").operations {
            operation.timeout = Duration::from_millis(100);
            if *name == hafen_model::OpName::Monitor {
                operation.interval = Duration::from_millis(100);
            }
        }
        spec.cluster.detection = FailureDetection::DEFAULT;
        for (max_outage_s, severity) in [(61, Some(Severity::Error)), (62, Some(Severity::Warning)), (64, None)] {
            spec.resources.get_mut("db").unwrap().max_outage = Some(Duration::from_secs(max_outage_s));
            assert_eq!(check_max_outages(&spec).first().map(|finding| finding.severity), severity, "{max_outage_s}");
        }
    }
}
