//! Compares two trees of manifests, document by document and field by field.
//!
//! Input → output: two [`ManifestListing`]s → their differences, with secrets hidden. Pure.
//!
//! A redacted listing has `(hidden)` in the place of each secret. Such a field cannot be compared, so it is listed as
//! not compared, and not as equal. Deliberately absent: the effects of a difference (`plan`).

use crate::types::{Change, ChangeKind, DiffView, FieldChange};
use hafen_model::text::redact::REDACTED;
use hafen_model::{ListedField, ListedObject, ManifestListing};
use std::collections::BTreeMap;

/// The changes from `old` to `new`. The caller fills in `from` and `to` of the view.
pub fn differences(old: &ManifestListing, new: &ManifestListing) -> DiffView {
    let mut view = DiffView::default();
    let (old_redacted, new_redacted) = (old.redacted(), new.redacted());
    let empty = BTreeMap::new();
    for kind in hafen_model::Kind::ALL {
        let (old_objects, new_objects) =
            (old.objects.get(&kind).unwrap_or(&empty), new.objects.get(&kind).unwrap_or(&empty));
        let mut names: Vec<&String> = old_objects.keys().chain(new_objects.keys()).collect();
        names.sort_unstable();
        names.dedup();
        for name in names {
            let object = format!("{kind}/{name}");
            let (old_object, new_object) = (old_objects.get(name), new_objects.get(name));
            let old = DiffSide { object: old_object, redacted: old_redacted.get(kind, name) };
            let new = DiffSide { object: new_object, redacted: new_redacted.get(kind, name) };
            let fields = field_changes(old, new, &object, &mut view.not_compared);
            let Some(change) = change_kind(old_object.is_some(), new_object.is_some(), !fields.is_empty()) else {
                continue;
            };
            let location = |side: Option<&ListedObject>| side.map(|object| object.at.to_string());
            view.changes.push(Change {
                change,
                object,
                at: location(new_object),
                was_at: location(old_object),
                fields,
            });
        }
    }
    view
}

fn change_kind(in_old: bool, in_new: bool, differs: bool) -> Option<ChangeKind> {
    match (in_old, in_new) {
        (false, true) => Some(ChangeKind::Added),
        (true, false) => Some(ChangeKind::Removed),
        (true, true) if differs => Some(ChangeKind::Changed),
        (true, true) | (false, false) => None,
    }
}

/// A document of one tree, and the same document without its secrets.
#[derive(Clone, Copy)]
struct DiffSide<'a> {
    object: Option<&'a ListedObject>,
    redacted: Option<&'a ListedObject>,
}

impl<'a> DiffSide<'a> {
    fn field(self, path: &str) -> Option<&'a ListedField> {
        self.object?.fields.get(path)
    }
    fn redacted_value(self, path: &str) -> Option<&'a str> {
        self.redacted?.fields.get(path).map(|field| field.value.as_str())
    }
    fn paths(self) -> impl Iterator<Item = &'a String> {
        self.object.into_iter().flat_map(|object| object.fields.keys())
    }
}

fn field_changes(
    old: DiffSide<'_>,
    new: DiffSide<'_>,
    object: &str,
    not_compared: &mut Vec<String>,
) -> Vec<FieldChange> {
    let mut paths: Vec<&String> = old.paths().chain(new.paths()).collect();
    paths.sort_unstable();
    paths.dedup();
    let mut changes = Vec::new();
    for path in paths {
        let (old_field, new_field) = (old.field(path), new.field(path));
        let differs = old_field.map(|field| &field.value) != new_field.map(|field| &field.value);
        // Apart from hidden secrets both values are equal.
        let is_incomparable = old_field.is_some_and(|old_field| {
            old_field.value.contains(REDACTED) && new.redacted_value(path) == Some(&old_field.value)
        });
        if differs && is_incomparable {
            not_compared.push(format!("{object} {path}"));
            continue;
        }
        let Some(change) = change_kind(old_field.is_some(), new_field.is_some(), differs) else { continue };
        let redacted_text = |side: DiffSide<'_>| side.redacted_value(path).map(str::to_owned);
        let location = |side: Option<&ListedField>| side.map(|field| field.at.to_string());
        let (path, from, to) = (path.clone(), redacted_text(old), redacted_text(new));
        changes.push(FieldChange { change, path, from, to, at: location(new_field), was_at: location(old_field) });
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_manifest::{SourceFile, listing};

    fn listing_of(text: &str) -> ManifestListing {
        listing(&[SourceFile { path: "a.yaml".into(), bytes: text.as_bytes().to_vec() }])
    }

    fn resource(name: &str, params: &str) -> String {
        format!("---\nkind: Resource\nmetadata: {{ name: {name} }}\nspec:\n  params: {{ {params} }}\n")
    }

    fn diff_lines(old: &ManifestListing, new: &ManifestListing) -> Vec<String> {
        let view = differences(old, new);
        let fields = |change: &Change| {
            let describe =
                |f: &FieldChange| format!("{}: {:?} {:?} -> {:?} {:?}", f.path, f.was_at, f.from, f.to, f.at);
            change.fields.iter().map(describe).collect::<Vec<_>>().join("; ")
        };
        let changes = view.changes.iter().map(|c| format!("{:?} {} {}", c.change, c.object, fields(c)));
        changes.chain(view.not_compared.iter().map(|field| format!("? {field}"))).collect()
    }

    #[test]
    fn added_changed_and_removed_fields_are_reported_with_both_locations() {
        let old = listing_of(&(resource("a", "x: y") + &resource("b", "ip: one, gone: z")));
        let new = listing_of(&(resource("b", "ip: two") + &resource("c", "x: y")));
        assert_eq!(
            diff_lines(&old, &new),
            [
                "Removed Resource/a params.x: Some(\"a.yaml:5:16\") Some(\"y\") -> None None",
                "Changed Resource/b params.gone: Some(\"a.yaml:10:28\") Some(\"z\") -> None None; \
                 params.ip: Some(\"a.yaml:10:17\") Some(\"one\") -> Some(\"two\") Some(\"a.yaml:5:17\")",
                "Added Resource/c params.x: None None -> Some(\"y\") Some(\"a.yaml:10:16\")",
            ]
        );
        assert_eq!(diff_lines(&new, &new), Vec::<String>::new());
    }

    #[test]
    fn a_secret_is_compared_but_never_shown() {
        let (old, new) =
            (listing_of(&resource("a", "password: s3cret1")), listing_of(&resource("a", "password: s3cret2")));
        let lines = diff_lines(&old, &new);
        assert_eq!(lines.len(), 1, "it differs");
        assert!(
            lines[0].contains("Some(\"(hidden)\") -> Some(\"(hidden)\")") && !lines[0].contains("s3cret"),
            "{lines:?}"
        );
    }

    #[test]
    fn fields_redacted_on_the_old_side_are_listed_as_not_compared() {
        let text = "password: s3cret, options: \"user=a,password=s3cret\", ip: one";
        let old = listing_of(&resource("a", text)).redacted();
        assert_eq!(
            diff_lines(&old, &listing_of(&resource("a", text))),
            ["? Resource/a params.options", "? Resource/a params.password"]
        );
        let other = diff_lines(&old, &listing_of(&resource("a", &text.replace("user=a", "user=b"))));
        assert!(other[0].contains("password=(hidden)\") -> Some(\"user=b,password=(hidden)"), "{other:?}");
    }
}
