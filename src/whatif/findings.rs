//! Checks what the manifests promise about failures: `survive` of the Cluster and `maxOutage` of resources.
//!
//! Input: a valid spec. Output: findings in the same form as those of `manifest`. These checks need the planner, which
//! `manifest` does not use. So code that checks manifests must call both.

use super::homes::Homeless;
use super::outage::{Worst, outages};
use super::survey::{Found, Part, Runner, Terms, survey};
use hafen_manifest::codes::Code;
use hafen_manifest::{Loaded, Waived};
use hafen_model::{Diagnostic, Kind, Origin, ResourceId, Severity, Spec, duration};
use std::collections::BTreeMap;

/// The most losses to name in findings. One is enough to refuse the manifests, and `hafen simulate` lists all.
const MOST_TOLD: usize = 10;

/// Adds the promises that do not hold to the findings of loaded manifests. If there are any, the spec is dropped.
pub fn check_promises(loaded: &mut Loaded, run: Runner<'_>) {
    let Some(spec) = &loaded.spec else { return };
    let mut found = too_long(spec);
    if spec.cluster.survive > 0 {
        found.extend(does_not_survive(spec, &loaded.survive_waivers, &mut loaded.waived, run));
    }
    if found.iter().any(|finding| finding.severity == Severity::Error) {
        loaded.spec = None;
    }
    loaded.diagnostics.extend(found);
}

/// The promises in a spec that do not hold, without regard to waivers. Without promises there is no work to do.
pub fn findings(spec: &Spec, run: Runner<'_>) -> Vec<Diagnostic> {
    let mut found = too_long(spec);
    if spec.cluster.survive > 0 {
        found.extend(does_not_survive(spec, &BTreeMap::new(), &mut Vec::new(), run));
    }
    found
}

/// Findings about the resources in `waivers` go to `waived`, one for each resource.
fn does_not_survive(
    spec: &Spec,
    waivers: &BTreeMap<ResourceId, String>,
    waived: &mut Vec<Waived>,
    run: Runner<'_>,
) -> Vec<Diagnostic> {
    let losses = usize::from(spec.cluster.survive);
    let cluster = spec.origin(Kind::Cluster, &spec.cluster.name);
    let help = || Some(format!("`hafen simulate --survive {losses}` shows every loss; or promise less: `survive`"));
    let mut told = match survey(spec, &super::healthy(spec), &Terms::any(losses), run) {
        Ok(told) => told,
        Err(error) => {
            return vec![finding(Code::DoesNotSurvive, cluster, &spec.cluster.name, error.to_string(), help())];
        }
    };
    let mut found = Vec::new();
    if !told.without_quorum.is_empty() {
        let first: Vec<String> = told.without_quorum.iter().take(MOST_TOLD).map(|lost| words(lost)).collect();
        let more = told.without_quorum.len() - first.len();
        let more = if more > 0 { format!(", and {more} more") } else { String::new() };
        let message =
            format!("`survive: {losses}` does not hold: there is no quorum without {}{more}", first.join(", or "));
        found.push(finding(Code::DoesNotSurvive, cluster, &spec.cluster.name, message, help()));
    }
    let homeless_finding = |one: &Homeless, when: &str| {
        let name = one.resource.as_str();
        let message = format!("`survive: {losses}` does not hold: {name} has no home{when}{}", one.reasons());
        finding(Code::DoesNotSurvive, spec.origin(Kind::Resource, name).or(cluster), name, message, help())
    };
    let mut unused = waivers.clone();
    for Found { lost, homeless, .. } in &mut told.found {
        for one in homeless.extract_if(.., |one| waivers.contains_key(&one.resource)) {
            let Some(reason) = unused.remove(&one.resource) else { continue };
            waived.push(Waived { diagnostic: homeless_finding(&one, &format!(" without {}", words(lost))), reason });
        }
    }
    told.found.retain(|found| !found.homeless.is_empty());
    told.before.retain(|one| !waivers.contains_key(&one.resource));
    found.extend(told.before.iter().take(MOST_TOLD).map(|one| homeless_finding(one, ", although nothing is lost")));
    for Found { lost, same, homeless } in told.found.iter().take(MOST_TOLD) {
        let also = match same.len() {
            0 => String::new(),
            1 => " (and one other loss)".to_owned(),
            many => format!(" (and {many} other losses)"),
        };
        let when = format!(" without {}{also}", words(lost));
        found.extend(homeless.iter().map(|one| homeless_finding(one, &when)));
    }
    found
}

/// The lost parts as text: `node n1 and device pdu-n2`.
fn words(lost: &[Part]) -> String {
    lost.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
}

fn too_long(spec: &Spec) -> Vec<Diagnostic> {
    if !spec.resources.values().any(|resource| resource.max_outage.is_some()) {
        return Vec::new();
    }
    let mut found = Vec::new();
    for outage in outages(spec) {
        let Some(most) = spec.resources.get(&outage.resource).and_then(|resource| resource.max_outage) else {
            continue;
        };
        let longer = match outage.worst() {
            Worst::Within(sum) => sum.total() > most,
            Worst::Endless(_) => true,
        };
        if longer {
            let (name, most) = (outage.resource.as_str(), duration::format(most));
            let message = format!("{name} may be down for longer than its `maxOutage` of {most}: {}", outage.worst());
            let help = "shorten what is longest in the sum, or allow more".to_owned();
            found.push(finding(Code::LongOutage, spec.origin(Kind::Resource, name), name, message, Some(help)));
        }
    }
    found
}

fn finding(code: Code, at: Option<&Origin>, name: &str, message: String, help: Option<String>) -> Diagnostic {
    let (file, line, column) = at.map_or((String::new(), 0, 0), |at| (at.file.clone(), at.line, at.column));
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
        help,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_manifest::{SourceFile, load};
    use hafen_model::AgentCatalogue;

    fn document(kind: &str, name: &str, spec: &str) -> String {
        format!("apiVersion: hafen/v1alpha1\nkind: {kind}\nmetadata: {{ name: {name} }}\nspec: {{ {spec} }}\n---\n")
    }

    /// Checks these services in a cluster of three nodes that promises to survive one loss.
    fn checked(fence_agent: &str, services: &[String]) -> Loaded {
        let mut text = document("Cluster", "c", "survive: 1");
        text += &document("FencingDevice", "pdu", &format!("agent: \"{fence_agent}\""));
        for n in 1..=3 {
            let node = format!("addresses: [192.0.2.{n}, 198.51.100.{n}], fencing: [[pdu]]");
            text += &document("Node", &format!("n{n}"), &node);
        }
        let file = SourceFile { path: "all.yaml".into(), bytes: (text + &services.concat()).into() };
        let mut loaded = load(&[file], &AgentCatalogue::default());
        assert!(loaded.spec.is_some(), "{:?}", loaded.diagnostics);
        check_promises(&mut loaded, &crate::one_by_one);
        loaded.diagnostics.retain(|finding| finding.severity == Severity::Error);
        loaded
    }

    fn bound_to_n3(name: &str) -> String {
        document("Resource", name, &format!("agent: \"systemd:{name}\""))
            + &document("Location", name, &format!("resource: {name}, nodes: [n3], strength: Required"))
    }

    #[test]
    fn a_waiver_takes_one_service_out_of_the_promise() {
        let waived = format!("# hafen: ignore[HA0701] its disk is local\n{}", bound_to_n3("scratch"));
        let loaded = checked("fence_apc", std::slice::from_ref(&waived));
        assert!(loaded.spec.is_some(), "{:?}", loaded.diagnostics);
        assert_eq!(loaded.waived.iter().map(|it| it.reason.as_str()).collect::<Vec<_>>(), ["its disk is local"]);
        let loaded = checked("fence_apc", &[waived, bound_to_n3("db")]);
        let [finding] = loaded.diagnostics.as_slice() else { panic!("{:?}", loaded.diagnostics) };
        assert!(loaded.spec.is_none() && finding.message.contains("db has no home"), "{finding:?}");
    }

    #[test]
    fn the_promise_counts_on_nothing_that_a_cluster_never_runs() {
        for (fence_agent, agent, reason) in [
            ("stonith:external/sbd", "systemd:web", "hafen does not run the agent of pdu"),
            ("fence_apc", "lsb:web", "hafen does not run `lsb:web`"),
        ] {
            let loaded = checked(fence_agent, &[document("Resource", "web", &format!("agent: \"{agent}\""))]);
            assert!(loaded.diagnostics.iter().any(|it| it.message.contains(reason)), "{:?}", loaded.diagnostics);
        }
    }
}
