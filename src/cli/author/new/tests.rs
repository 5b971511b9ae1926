//! Tests the generated manifests without a cluster. `make recipe-test` runs them with the real services.

use super::adopted_files::literal_template;
use super::recipes::{Recipe, Settings};
use super::storage::StorageArgs;
use super::{cluster, service, text_file};
use crate::author::secret::store::{self, Recipients};
use clap::ValueEnum;
use expect_test::expect;
use hafen_api::types::{MemberView, MembersView};
use hafen_files::{RenderContext, Renderer, secret_placeholders};
use hafen_manifest::{LoadedManifests, SourceFile, stored_secret};
use hafen_model::{AgentCatalogue, NodeId, Role};
use std::sync::Arc;

const RECIPIENT: &str = "age1frq62f25t6wargvat2n6q8a99tmlcnt47qmmehu2vt7stmt0peuqtqrm4k";

fn cluster_files(names: &[&str]) -> Vec<SourceFile> {
    let mut members = MembersView { cluster: "prod".into(), ..MembersView::default() };
    for (index, name) in names.iter().enumerate() {
        let addresses = [format!("192.0.2.{}", index + 1), format!("2001:db8::{}", index + 1)];
        let addresses = addresses.iter().map(|address| address.parse().unwrap()).collect();
        members.members.push(MemberView {
            name: (*name).to_owned(),
            addresses,
            recipient: None,
            distribution: Vec::new(),
        });
    }
    cluster::cluster_files(&members)
}

fn load(files: &[SourceFile]) -> LoadedManifests {
    hafen_manifest::load(files, &AgentCatalogue::default())
}

fn finding_codes(files: &[SourceFile]) -> Vec<String> {
    load(files).diagnostics.into_iter().map(|finding| format!("{}: {}", finding.code, finding.message)).collect()
}

#[test]
fn a_new_cluster_is_valid_and_warns_of_its_fencing_stubs() {
    let files = cluster_files(&["alpha", "no", "3"]);
    assert!(load(&files).spec.is_some());
    expect![[r#"
        [
            "HA0546: the fencing device `bmc-alpha` is not filled in, so its node cannot be fenced",
            "HA0546: the fencing device `bmc-no` is not filled in, so its node cannot be fenced",
            "HA0546: the fencing device `bmc-3` is not filled in, so its node cannot be fenced",
        ]
    "#]]
    .assert_debug_eq(&finding_codes(&files));
    assert_eq!(finding_codes(&cluster_files(&["solo"])), [""; 0]);
}

/// Does what the comments in `nodes.yaml` ask for.
fn filled_in_cluster_files(names: &[&str]) -> Vec<SourceFile> {
    let mut files = cluster_files(names);
    let text = files[1].text().unwrap().replace(".invalid", ".example.org");
    let (nodes, second_device) = text.split_once("# ---").unwrap();
    let nodes = nodes.replace("\n  fencing:", "\n  # previous:").replace("# fencing:", "fencing:");
    files[1].bytes = format!("{nodes}---{}", second_device.replace("\n# ", "\n")).into_bytes();
    files
}

#[test]
fn a_new_cluster_warns_of_a_pulled_plug_until_its_second_level_is_enabled() {
    for names in [&["no", "3"][..], &["alpha", "no", "3"]] {
        let mut files = cluster_files(names);
        files[1].bytes = files[1].text().unwrap().replace(".invalid", ".example.org").into_bytes();
        assert_eq!(finding_codes(&files).iter().filter(|finding| finding.starts_with("HA0567")).count(), names.len());
        assert_eq!(finding_codes(&filled_in_cluster_files(names)), [""; 0]);
    }
}

#[test]
fn every_recipe_is_valid_for_other_names_nodes_and_addresses() {
    let base_files = filled_in_cluster_files(&["alpha", "no", "3"]);
    let recipients = Recipients { nodes: vec![RECIPIENT.to_owned()], people: Vec::new() };
    for recipe in Recipe::value_variants() {
        let all_nodes = match recipe {
            Recipe::MariadbReplicated | Recipe::Nfs => vec!["alpha", "3"],
            _ if recipe.needs_node_names() => vec!["alpha", "no", "3"],
            _ => vec![],
        };
        for (name, nodes) in [("Other_1.x".to_owned(), vec!["no", "3"]), (recipe.name(), all_nodes)] {
            let addresses = ["192.0.2.80/24", "2001:db8::80/64"].map(|address| address.parse().unwrap());
            let nodes = nodes.into_iter().map(str::to_owned).collect();
            let settings = Settings { name, addresses: addresses.into(), nodes, ..Settings::default() };
            let mut files = recipe.files(&settings);
            for file in &files {
                let text = file.text().unwrap();
                for leftover in [recipe.example().name, "10.77.", "n1", "n2", "/etc/hafen/secrets"] {
                    assert!(!text.contains(leftover), "{} still has `{leftover}`:\n{text}", file.path);
                }
            }
            if let Some(secret) = recipe.secret(&settings.name) {
                let text = store::encrypt(&secret.name, "hush", &recipients).unwrap();
                files.push(text_file(stored_secret::path(&secret.name), text));
            }
            files.extend(base_files.clone());
            assert_eq!(finding_codes(&files), [""; 0], "{recipe:?} as {}", settings.name);
        }
    }
}

#[test]
fn every_recipe_names_its_packages_and_its_lost_writes() {
    for recipe in Recipe::value_variants() {
        let description = service::description(recipe.example().manifest);
        assert!(description.contains("apt install") || description.contains("package"), "{description}");
        assert!(description.contains("Lost writes: "), "{description}");
    }
}

#[test]
fn a_unit_and_a_disk_take_the_place_of_the_examples() {
    let settings = Settings { name: "mail".into(), unit: Some("postfix@-".into()), ..Settings::default() };
    let manifest = Recipe::Unit.manifest(&settings);
    for part in ["disable --now postfix@-\n", "{ name: mail }\nspec:\n  agent: systemd:postfix@-\n  # Without"] {
        assert!(manifest.contains(part), "{manifest}");
    }
    for (disk, parameters) in [
        ("/dev/sdb1", "device: /dev/sdb1 } # hafen: ignore[HA0616]"),
        ("UUID=12-ab", "device: /dev/disk/by-uuid/12-ab }"),
        ("filer:/export/db", "source: \"filer:/export/db\", type: nfs }"),
        ("/mnt/my db", "source: \"/mnt/my db\", type: none, options: bind }"),
    ] {
        let settings = Settings {
            name: "db".into(),
            storage: StorageArgs { disk: Some(disk.into()), ..Default::default() },
            ..Settings::default()
        };
        assert!(Recipe::Mariadb.manifest(&settings).contains(parameters), "{disk}");
        let files = [Recipe::Mariadb.files(&settings), filled_in_cluster_files(&["a", "b", "c"])].concat();
        assert_eq!(finding_codes(&files), [""; 0], "{disk}");
    }
}

#[test]
fn a_volume_group_gives_a_recipe_a_volume_on_drbd() {
    for recipe in [Recipe::Mariadb, Recipe::Nfs, Recipe::Unit] {
        let storage =
            StorageArgs { volume: Some("fast".into()), data: Some("/var/lib/my app".into()), ..StorageArgs::default() };
        let settings =
            Settings { name: "db".into(), nodes: vec!["b".into(), "a".into()], storage, ..Settings::default() };
        let spec = load(&[recipe.files(&settings), filled_in_cluster_files(&["a", "b"])].concat()).spec.unwrap();
        let locations = Vec::from_iter(spec.disks().map(|(.., disk)| disk.location.to_string()));
        assert_eq!(locations, ["in fast on a and b"], "{recipe:?}");
    }
}

#[test]
fn an_adopted_file_is_rendered_as_it_was() {
    let document = "apiVersion: hafen/v1alpha1\nkind: Files\nmetadata: { name: f }\nspec: { files: { /etc/f: { template: f.j2 } } }";
    for text in [
        "a\n",
        "no newline",
        "",
        "\n\n",
        "{{{ x }}} {% y %}\n{#z#}\n${#a}\n",
        "a {\r\nb\r\n",
        "#jinja2:x\n",
        "\u{feff}a\n",
    ] {
        let mut files = cluster_files(&["solo"]);
        files.extend([text_file("f.yaml", document), text_file("f.j2", literal_template(text))]);
        let spec = load(&files).spec.unwrap_or_else(|| panic!("{text:?}: {:?}", finding_codes(&files)));
        let (id, file_set) = spec.files.sets.first_key_value().unwrap();
        let context = RenderContext {
            node: &NodeId::new("solo"),
            role: Role::Started,
            placements: &Arc::default(),
            secrets: &secret_placeholders(file_set),
        };
        assert_eq!(Renderer::new(&spec.files).render(id, context).unwrap()["/etc/f"].text, text);
    }
}
