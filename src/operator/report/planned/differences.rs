//! Compares two trees of manifests, document by document and field by field.
//!
//! The comparison takes two [`ManifestListing`]s, and hides secrets in the differences that it returns. This module
//! does no I/O.
//!
//! A redacted listing has `(hidden)` in the place of each secret. Such a field cannot be compared, so it is listed as
//! not compared, and not as equal. The `plan` crate, not this module, predicts what a difference would do to the
//! cluster.

use crate::types::{Change, ChangeKind, DiffView, FieldChange};
use hafen_model::text::redact::REDACTED;
use hafen_model::{ListedDocument, ListedField, ManifestListing};
use std::collections::{BTreeMap, BTreeSet};

/// The changes from `old` to `new`. The caller must fill in the revisions `from` and `to` of the result.
pub fn differences(old: &ManifestListing, new: &ManifestListing) -> DiffView {
    let mut view = DiffView::default();
    let old_redacted_listing = old.redacted();
    let new_redacted_listing = new.redacted();
    for kind in hafen_model::Kind::ALL {
        let documents_of_both_trees = old.objects.get(&kind).into_iter().chain(new.objects.get(&kind));
        let names: BTreeSet<&String> = documents_of_both_trees.flat_map(BTreeMap::keys).collect();
        for name in names {
            let document_id = format!("{kind}/{name}");
            let old_side = ManifestDiffSide {
                document: old.get(kind, name),
                redacted_document: old_redacted_listing.get(kind, name),
            };
            let new_side = ManifestDiffSide {
                document: new.get(kind, name),
                redacted_document: new_redacted_listing.get(kind, name),
            };
            let fields = field_changes(old_side, new_side, &document_id, &mut view.not_compared);
            let change = ChangeKind::between(old_side.document, new_side.document);
            if change != ChangeKind::Changed || !fields.is_empty() {
                view.changes.push(Change {
                    change,
                    object: document_id,
                    at: new_side.location(),
                    was_at: old_side.location(),
                    fields,
                });
            }
        }
    }
    view
}

/// One side (old or new) of the comparison of a manifest: the document itself, and the document with its secrets
/// hidden.
#[derive(Clone, Copy)]
struct ManifestDiffSide<'a> {
    document: Option<&'a ListedDocument>,
    redacted_document: Option<&'a ListedDocument>,
}

impl<'a> ManifestDiffSide<'a> {
    fn location(self) -> Option<String> {
        self.document.map(|document| document.origin.to_string())
    }

    fn field(self, path: &str) -> Option<&'a ListedField> {
        self.document?.fields.get(path)
    }

    fn redacted_value(self, path: &str) -> Option<&'a str> {
        self.redacted_document?.fields.get(path).map(|field| field.value.as_str())
    }

    fn paths(self) -> impl Iterator<Item = &'a String> {
        self.document.into_iter().flat_map(|document| document.fields.keys())
    }
}

/// The fields of a document that differ. Those that cannot be compared are added to `not_compared` instead.
fn field_changes(
    old: ManifestDiffSide<'_>,
    new: ManifestDiffSide<'_>,
    document_id: &str,
    not_compared: &mut Vec<String>,
) -> Vec<FieldChange> {
    let paths: BTreeSet<&String> = old.paths().chain(new.paths()).collect();
    let mut changes = Vec::new();
    for path in paths {
        let old_field = old.field(path);
        let new_field = new.field(path);
        if old_field.map(|field| &field.value) == new_field.map(|field| &field.value) {
            continue;
        }
        // If the values differ only where the old one hides a secret, it is unknown whether the field has changed.
        if let Some(old_field) = old_field
            && old_field.value.contains(REDACTED)
            && new.redacted_value(path) == Some(&old_field.value)
        {
            not_compared.push(format!("{document_id} {path}"));
            continue;
        }
        changes.push(FieldChange {
            change: ChangeKind::between(old_field, new_field),
            path: path.clone(),
            from: old.redacted_value(path).map(str::to_owned),
            to: new.redacted_value(path).map(str::to_owned),
            at: new_field.map(|field| field.origin.to_string()),
            was_at: old_field.map(|field| field.origin.to_string()),
        });
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use hafen_manifest::{SourceFile, listing};

    fn listing_of(text: &str) -> ManifestListing {
        listing(&[SourceFile { path: "a.yaml".into(), bytes: text.as_bytes().to_vec() }])
    }

    fn resource(name: &str, params: &str) -> String {
        format!("---\nkind: Resource\nmetadata: {{ name: {name} }}\nspec:\n  params: {{ {params} }}\n")
    }

    fn diff_lines(old: &ManifestListing, new: &ManifestListing) -> Vec<String> {
        let view = differences(old, new);
        let describe_fields = |change: &Change| {
            let describe_field = |field: &FieldChange| {
                format!("{}: {:?} {:?} -> {:?} {:?}", field.path, field.was_at, field.from, field.to, field.at)
            };
            change.fields.iter().map(describe_field).collect::<Vec<_>>().join("; ")
        };
        let changes = view
            .changes
            .iter()
            .map(|change| format!("{:?} {} {}", change.change, change.object, describe_fields(change)));
        changes.chain(view.not_compared.iter().map(|field| format!("? {field}"))).collect()
    }

    #[test]
    fn added_changed_and_removed_fields_are_reported_with_both_locations() {
        let old_listing = listing_of(&(resource("a", "x: y") + &resource("b", "ip: one, gone: z")));
        let new_listing = listing_of(&(resource("b", "ip: two") + &resource("c", "x: y")));
        assert_eq!(
            diff_lines(&old_listing, &new_listing),
            [
                "Removed Resource/a params.x: Some(\"a.yaml:5:16\") Some(\"y\") -> None None",
                "Changed Resource/b params.gone: Some(\"a.yaml:10:28\") Some(\"z\") -> None None; \
                 params.ip: Some(\"a.yaml:10:17\") Some(\"one\") -> Some(\"two\") Some(\"a.yaml:5:17\")",
                "Added Resource/c params.x: None None -> Some(\"y\") Some(\"a.yaml:10:16\")",
            ]
        );
        assert_eq!(diff_lines(&new_listing, &new_listing), Vec::<String>::new());
    }

    #[test]
    fn a_secret_is_compared_but_never_shown() {
        let old_listing = listing_of(&resource("a", "password: s3cret1"));
        let new_listing = listing_of(&resource("a", "password: s3cret2"));
        let lines = diff_lines(&old_listing, &new_listing);
        assert_eq!(lines.len(), 1, "it differs");
        assert!(
            lines[0].contains(&format!("Some({REDACTED:?}) -> Some({REDACTED:?})")) && !lines[0].contains("s3cret"),
            "{lines:?}"
        );
    }

    #[test]
    fn the_urls_of_receivers_are_never_shown() {
        let listing = listing_of(
            "kind: Cluster\nmetadata: { name: c }\nspec:\n  deadMansSwitch: { url: 'https://s3cret.example' }\n  \
             notify: [{ url: 'https://a/s3cret', body: s3cret, headers: { A: s3cret } }, \
             { command: [curl, 'https://a/s3cret'], env: { A: 'http://s3cret' } }]",
        );
        let text = diff_lines(&ManifestListing::default(), &listing).concat();
        assert!(text.contains("curl") && !text.contains("s3cret"), "{text}");
    }

    #[test]
    fn fields_redacted_on_the_old_side_are_listed_as_not_compared() {
        let text = "password: s3cret, options: \"user=a,password=s3cret\", ip: one";
        let old_listing = listing_of(&resource("a", text)).redacted();
        assert_eq!(
            diff_lines(&old_listing, &listing_of(&resource("a", text))),
            ["? Resource/a params.options", "? Resource/a params.password"]
        );
        let lines = diff_lines(&old_listing, &listing_of(&resource("a", &text.replace("user=a", "user=b"))));
        expect![[r#"
            Changed Resource/a params.options: Some("a.yaml:5:40") Some("user=a,password=(hidden)") -> Some("user=b,password=(hidden)") Some("a.yaml:5:40")
            ? Resource/a params.password"#]].assert_eq(&lines.join("\n"));
    }
}
