//! Tests how the role in a Node document affects a node, and that `join` alone gives a node no role.

use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::manifests::{Manifests, base_manifests, dummy, remove_node};
use serde_json::Value;

/// The base manifests, with n3 in this role or without a document for n3. The resource `d0` prefers n3.
fn manifests_with_role(n3_role: Option<&str>) -> Manifests {
    let mut manifests = base_manifests();
    match n3_role {
        Some(role) => {
            for text in manifests.values_mut() {
                *text =
                    text.replace("  addresses: [10.77.0.13,", &format!("  role: {role}\n  addresses: [10.77.0.13,"));
            }
        }
        None => remove_node(&mut manifests, "n3"),
    }
    let preference_for_n3 = "apiVersion: hafen/v1alpha1\nkind: Location\nmetadata: { name: d0-on-n3 }\n\
                   spec: { resource: d0, nodes: [n3], strength: Preferred }\n---\n";
    let location_manifest = if matches!(n3_role, Some("Voter" | "Agent")) { preference_for_n3 } else { "" };
    manifests.insert("d.yaml".into(), dummy("d0", "/run/d0", "") + location_manifest);
    manifests
}

fn node(status: &Value, name: &str) -> Value {
    let nodes = status["nodes"].as_array().cloned().unwrap_or_default();
    nodes.into_iter().find(|node| node["name"] == name).unwrap_or_default()
}

#[test]
fn a_document_says_what_a_node_is_for_and_join_alone_gives_it_nothing() {
    let cluster = Cluster::new(3);
    let wait_for_voters = |expected: &[&str]| {
        cluster.lab.wait_until(WAIT_TIMEOUT, "the voters are those of the documents", || {
            cluster.status("n1").is_some_and(|status| status["voters"] == serde_json::json!(expected))
        });
    };
    let wait_for_d0_on_n3 = |expected: bool| {
        cluster.lab.wait_until(WAIT_TIMEOUT, if expected { "d0 runs on n3" } else { "d0 runs elsewhere" }, || {
            cluster.find_file("/run/d0").is_some_and(|(node, _)| (node == "n3") == expected)
        });
        cluster.settle();
    };
    // n3 has joined but has no document. n4 has a document but never joined.
    let mut first_manifests = manifests_with_role(None);
    let absent_node_document = "apiVersion: hafen/v1alpha1\nkind: Node\nmetadata: { name: n4 }\nspec:\n  \
                  addresses: [10.77.0.14, 10.78.0.14]\n  fencing: [[pdu]]\n---\n";
    first_manifests.insert("n4.yaml".into(), absent_node_document.into());
    cluster.push("n1", &first_manifests, "").ok();
    wait_for_d0_on_n3(false);
    wait_for_voters(&["n1", "n2"]);
    let status = cluster.status("n1").expect("answers");
    assert!(node(&status, "n3")["notes"].to_string().contains("not in the manifests"), "{status:#}");
    assert_eq!(node(&status, "n4")["membership"], "Absent");
    assert_eq!(status["fencing"], serde_json::json!([]), "nobody is fenced");

    // Role Agent: the node has no vote, but it runs resources and is fenced like other nodes.
    cluster.push("n1", &manifests_with_role(Some("Agent")), "").ok();
    wait_for_d0_on_n3(true);
    wait_for_voters(&["n1", "n2"]);
    cluster.lab.node("n3").off();
    cluster.lab.wait_until(WAIT_TIMEOUT, "d0 is taken over", || {
        cluster.find_file("/run/d0").is_some_and(|(node, _)| node != "n3")
    });
    let fencing_attempts = cluster.status("n1").expect("answers")["fencing"].to_string();
    assert!(fencing_attempts.contains("n3"), "{fencing_attempts}");
    cluster.lab.wait_until(WAIT_TIMEOUT, "n3 is back", || cluster.online_nodes("n1").len() == 3);
    wait_for_d0_on_n3(true);

    // Role Witness: the node has a vote, but runs no resources.
    cluster.push("n1", &manifests_with_role(Some("Witness")), "").ok();
    wait_for_d0_on_n3(false);
    wait_for_voters(&["n1", "n2", "n3"]);
    cluster.push("n1", &manifests_with_role(Some("Voter")), "").ok();
    wait_for_d0_on_n3(true);
    wait_for_voters(&["n1", "n2", "n3"]);

    // Without its document, the node runs nothing and loses its vote. With the document, it gets both back.
    cluster.push("n1", &manifests_with_role(None), "").ok();
    wait_for_d0_on_n3(false);
    wait_for_voters(&["n1", "n2"]);
    let status = cluster.status("n1").expect("answers");
    assert!(node(&status, "n3")["notes"].to_string().contains("leaving"), "{status:#}");
    cluster.push("n2", &manifests_with_role(Some("Voter")), "").ok();
    wait_for_d0_on_n3(true);
    wait_for_voters(&["n1", "n2", "n3"]);
    // If the document is removed while the node is off, the node is fenced and then removed from the cluster.
    cluster.lab.node("n3").sh("rm -f /srv/shared/.lab/n3.stack").ok();
    cluster.lab.node("n3").off();
    cluster.push("n1", &manifests_with_role(None), "").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "d0 is taken over", || {
        cluster.find_file("/run/d0").is_some_and(|(node, _)| node != "n3")
    });
    cluster.lab.wait_until(WAIT_TIMEOUT, "n3 is forgotten", || {
        cluster.status("n1").is_some_and(|status| node(&status, "n3").is_null())
    });
}
