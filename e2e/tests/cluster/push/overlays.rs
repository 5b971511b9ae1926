//! Tests a repository with two clusters. Each cluster follows its own folder, and takes the shared base from the same
//! commit.

use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::manifests::{Manifests, base_manifests, dummy};

const HEADER: &str = "apiVersion: hafen/v1alpha1\nkind: Overlay\n";

/// A base with one resource, whose state file is a variable, and two clusters that build on it.
fn repository_files(state_file: &str) -> Manifests {
    let mut files = Manifests::new();
    for (name, text) in base_manifests() {
        files.insert(format!("base/{name}"), text.replace("spec: {}", "spec: { source: { path: \"${folder}\" } }"));
    }
    let variables =
        "metadata: { name: base }\nspec: { variables: { folder: { type: String }, state: { type: String } } }\n---\n";
    files.insert("base/overlay.yaml".into(), format!("{HEADER}{variables}{}", dummy("d0", "\"${state}\"", "")));
    for (name, state_file) in [("prod", state_file), ("test", "/run/test")] {
        let spec = format!("spec: {{ bases: [../base], values: {{ folder: {name}, state: {state_file} }} }}\n");
        files.insert(format!("{name}/overlay.yaml"), format!("{HEADER}metadata: {{ name: {name} }}\n{spec}"));
    }
    files
}

#[test]
fn a_cluster_follows_its_folder_of_a_repository_of_several() {
    let cluster = Cluster::new(3);
    let output = cluster.push("n1", &repository_files("/run/d0"), "");
    assert!(
        output.status == Some(1) && output.stdout.contains("HA0415") && output.stdout.contains("path=DIR"),
        "{output:#?}"
    );
    let output = cluster.push("n1", &repository_files("/run/d0"), "-o path=base");
    assert!(output.status == Some(1) && output.stdout.contains("HA0411"), "a base is no cluster: {output:#?}");
    cluster.push("n1", &repository_files("/run/d0"), "-o path=prod").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "d0 runs", || cluster.find_file("/run/d0").is_some());
    cluster.settle();

    // The first push told the cluster which folder to follow, so later pushes need not name it.
    cluster.commit(cluster.lab.node("n1"), &repository_files("/run/d1"));
    let diff_output = cluster.hafen("n1", "diff /root/manifests/prod");
    for words in ["params.state: /run/d0 -> /run/d1", "/root/manifests/prod/overlay.yaml:4:"] {
        assert!(diff_output.stdout.contains(words), "no `{words}`: {diff_output:#?}");
    }
    let output = cluster.push("n1", &repository_files("/run/d1"), "-o path=test");
    assert!(
        output.status == Some(1) && output.stdout.contains("reads its manifests from the directory `prod`"),
        "{output:#?}"
    );
    cluster.push("n1", &repository_files("/run/d1"), "").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "d0 runs with the new value", || cluster.find_file("/run/d1").is_some());
    assert!(cluster.find_file("/run/d0").is_none() && cluster.find_file("/run/test").is_none());

    // An error message names the file with the error, even if that file is outside the followed folder.
    let target_before = cluster.wait_for_common_target();
    let mut files_without_base_overlay = repository_files("/run/d1");
    files_without_base_overlay.retain(|name, _| name != "base/overlay.yaml");
    let output = cluster.push("n1", &files_without_base_overlay, "");
    assert!(output.status == Some(1) && output.stdout.contains("base/cluster.yaml:"), "{output:#?}");
    let mut files_without_base = repository_files("/run/d1");
    files_without_base.retain(|name, _| !name.starts_with("base/"));
    let output = cluster.push("n1", &files_without_base, "");
    assert!(output.status == Some(1) && output.stdout.contains("HA0414"), "{output:#?}");
    assert_eq!(cluster.wait_for_common_target(), target_before);
}
