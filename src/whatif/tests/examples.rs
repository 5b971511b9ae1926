//! Checks the examples of `hafen explain CODE`. This test is here because some findings need a simulation.

use hafen_manifest::codes::Code;
use hafen_manifest::examples::{Example, ExampleKind, find};
use hafen_manifest::testing::source_tree;
use hafen_manifest::{SourceFile, agent_snapshot, load_source_tree, referenced_agents};
use hafen_model::{AgentCatalogue, Diagnostic};

/// The manifests that surround each example: three voters and a fencing device. They cause no findings themselves.
const BASE_CLUSTER: &str = "\
apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: prod }
spec: {}
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n1, labels: { rack: a } }
spec: { addresses: [192.0.2.1], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n2, labels: { rack: b } }
spec: { addresses: [192.0.2.2], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n3, labels: { rack: b } }
spec: { addresses: [192.0.2.3], fencing: [[pdu]] }
---
apiVersion: hafen/v1alpha1
kind: FencingDevice
metadata: { name: pdu }
spec:
  agent: fence_apc
  params: { ip: 192.0.2.100, username: admin }
  secrets: { password: { file: /etc/hafen/secrets/pdu } }
";

/// A SOPS file for the examples. No test has its key.
const SOPS_FILE: &str = "\
pdu:
    user_unencrypted: admin
    password: ENC[AES256_GCM,data:bcdflqWiRMkm8jc3TQ==,iv:AA==,tag:AA==,type:str]
sops:
    age:
        - recipient: age1frq62f25t6wargvat2n6q8a99tmlcnt47qmmehu2vt7stmt0peuqtqrm4k
          enc: nobody's
    lastmodified: \"2026-11-23T01:38:22Z\"
    mac: ENC[AES256_GCM,data:AA==,iv:AA==,tag:AA==,type:str]
    version: 3.11.0
";

fn findings(example: Example) -> Vec<Diagnostic> {
    let repetition_count: usize =
        example.option("times").map_or(1, |repetition_count| repetition_count.parse().unwrap());
    let text = example.text.replace("\\t", "\t");
    let numbered_text = |number: usize| match number {
        0 => format!("{text}\n"),
        _ => format!("---\n{}\n", text.replace("name: web", &format!("name: web{number}"))),
    };
    let mut bytes: Vec<u8> = (0..repetition_count).map(numbered_text).collect::<String>().into_bytes();
    if let Some(offset) = bytes.windows(4).position(|window| window == b"\\xe9") {
        bytes.splice(offset..offset + 4, [0xe9]);
    }
    let file_header_path = |line: &[u8]| -> Option<String> {
        let path = std::str::from_utf8(line).ok()?.strip_prefix("# ")?.trim_end().strip_suffix(':')?;
        [".yaml", ".yaml.txt", ".j2"].iter().any(|ending| path.ends_with(ending)).then(|| path.to_owned())
    };
    let mut files = vec![SourceFile { path: "example.yaml".into(), bytes: Vec::new() }];
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        match file_header_path(line) {
            Some(path) => files.push(SourceFile { path, bytes: Vec::new() }),
            None => files.last_mut().unwrap().bytes.extend(line),
        }
    }
    if example.option("alone").is_none() {
        files.push(SourceFile { path: "around.yaml".into(), bytes: BASE_CLUSTER.into() });
        files.push(SourceFile { path: "secrets.enc.yaml".into(), bytes: SOPS_FILE.into() });
    }
    let installed_names = example.option("here").map(str::to_owned).into_iter().collect();
    let installed_agents = AgentCatalogue { installed: installed_names, ..AgentCatalogue::default() };
    let catalogue = agent_snapshot::complete(installed_agents, &referenced_agents(&files));
    let mut loaded_manifests = load_source_tree(&source_tree(files), &catalogue);
    crate::check_availability_requirements(&mut loaded_manifests, &crate::run_sequentially);
    loaded_manifests.diagnostics
}

#[test]
fn every_code_has_a_wrong_example_that_yields_it_and_a_right_one_without_findings() {
    let mut problems = String::new();
    for code in Code::ALL {
        let (Some(wrong), Some(right)) = (find(*code, ExampleKind::Wrong), find(*code, ExampleKind::Right)) else {
            problems += &format!("{code} has no examples\n");
            continue;
        };
        let (wrong, right) = (findings(wrong), findings(right));
        if !wrong.iter().any(|diagnostic| diagnostic.code == code.to_string()) {
            problems += &format!("{code}: the wrong example yields {wrong:#?}\n");
        }
        if !right.is_empty() {
            problems += &format!("{code}: the right example yields {right:#?}\n");
        }
    }
    assert!(problems.is_empty(), "{problems}");
}
