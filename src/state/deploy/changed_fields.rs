//! Names what a commit has changed for a resource, so that the message about a failure can point to its likely cause.

use crate::State;
use hafen_model::compat::{QUOTED_OUTPUT_SEPARATOR, split_quoted_output};
use hafen_model::text::names::join_first_names;
use hafen_model::{Dependencies, FileSetPart, FileSource, ParamValue, ResourceId, Spec};
use std::collections::{BTreeMap, BTreeSet};

/// A longer word is more likely data than the name of a setting.
const MAX_SETTING_NAME_CHARS: usize = 32;

/// `fields` is the result of [`State::changed_fields`].
pub fn with_changed_fields(failure: &str, fields: &[String]) -> String {
    let Some(fields) = join_first_names(fields) else { return failure.to_owned() };
    match split_quoted_output(failure) {
        (summary, Some(output)) => {
            format!("{summary}; the commit has changed {fields}{QUOTED_OUTPUT_SEPARATOR} {output}")
        }
        (summary, None) => format!("{summary}; the commit has changed {fields}"),
    }
}

impl State {
    /// Like [`Self::changed_fields`], while the commit has yet to show that it works for this resource.
    pub fn changed_fields_on_trial(&self, resource: &ResourceId) -> Vec<String> {
        let is_on_trial = self.rollout.excused().is_some_and(|excused| !excused.contains(resource));
        if is_on_trial { self.changed_fields(resource) } else { Vec::new() }
    }

    /// The fields and files of a resource, and of those that it needs, that differ from the last good revision. For a
    /// resource that the commit has not changed, the resources that it has changed or removed instead.
    pub fn changed_fields(&self, resource: &ResourceId) -> Vec<String> {
        let (Some(spec), Some(last_good)) = (self.spec(), self.last_good_spec()) else { return Vec::new() };
        let mut fields = Vec::new();
        let prerequisites = Dependencies::of(spec).prerequisites_of(resource);
        if last_good.resources.contains_key(resource) {
            let previous_prerequisites = Dependencies::of(last_good).prerequisites_of(resource);
            for other in prerequisites.symmetric_difference(&previous_prerequisites) {
                if spec.resources.contains_key(*other) && last_good.resources.contains_key(*other) {
                    fields.push(format!("whether {resource} depends on {other}"));
                }
            }
        }
        for name in [resource].into_iter().chain(prerequisites) {
            if let Some(previous_name) = self.name_in_last_good(name) {
                let previous = ResourceVersion { spec: last_good, name: previous_name };
                fields.extend(ResourceVersion { spec, name }.fields_changed_since(previous));
            }
        }
        if fields.is_empty() && spec.runs_resource_identically(last_good, resource) {
            let changed_names =
                last_good.resources.keys().filter(|name| !spec.runs_resource_identically(last_good, name));
            fields.extend(changed_names.map(ToString::to_string));
        }
        fields
    }
}

/// A resource as one commit defines it.
#[derive(Clone, Copy)]
struct ResourceVersion<'a> {
    spec: &'a Spec,
    name: &'a ResourceId,
}

#[derive(PartialEq)]
struct FileDefinition<'a> {
    template: &'a str,
    /// Without the path of the template, whose move changes no file.
    settings: FileSource,
}

impl FileDefinition<'_> {
    /// Names no values, because people who may not read the manifests see these messages.
    fn fields_changed_since(&self, previous: &Self, path: &str) -> Vec<String> {
        let mut fields = Vec::new();
        for statement in statements(self.template).symmetric_difference(&statements(previous.template)) {
            fields.extend(setting_name(statement).map(|name| format!("`{name}` in {path}")));
        }
        if self.settings.mode != previous.settings.mode {
            fields.push(format!("the mode of {path}"));
        }
        if self.settings.owner != previous.settings.owner || self.settings.group != previous.settings.group {
            fields.push(format!("the owner of {path}"));
        }
        fields.dedup();
        fields
    }
}

/// Splits a config file where most formats end a setting.
fn statements(text: &str) -> BTreeSet<&str> {
    text.split(['\n', ';', ',', '{', '}']).map(str::trim).collect()
}

/// The name in `name value`, `name=value` or `"name": value`.
fn setting_name(statement: &str) -> Option<&str> {
    let (name, value) = statement.split_once([' ', '\t', '=', ':'])?;
    let name = name.trim_matches('"');
    let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.len() <= MAX_SETTING_NAME_CHARS
        && name.chars().all(|c| c.is_ascii_alphabetic() || "_-.".contains(c));
    (is_name && !value.trim_matches('=').is_empty()).then_some(name)
}

impl<'a> ResourceVersion<'a> {
    fn fields_changed_since(self, previous: Self) -> Vec<String> {
        let name = self.name;
        let (Some(resource), Some(previous_resource)) =
            (self.spec.resources.get(name), previous.spec.resources.get(previous.name))
        else {
            return Vec::new();
        };
        if resource.agent != previous_resource.agent {
            return vec![format!("the agent of {name}")];
        }
        let mut parameters = changed_keys(&resource.params, &previous_resource.params);
        parameters.extend(changed_keys(&self.template_parameters(), &previous.template_parameters()));
        let mut fields = Vec::new();
        for parameter in parameters {
            fields.push(format!("the parameter `{parameter}` of {name}"));
        }
        let (files, previous_files) = (self.files(), previous.files());
        for path in changed_keys(&files, &previous_files) {
            let mut settings = match (files.get(&path), previous_files.get(&path)) {
                (Some(file), Some(previous_file)) => file.fields_changed_since(previous_file, &path),
                (None, _) | (_, None) => Vec::new(),
            };
            if settings.is_empty() {
                settings.push(format!("the file {path}"));
            }
            fields.extend(settings);
        }
        if self.spec.files.health_check(name) != previous.spec.files.health_check(previous.name) {
            fields.push(format!("the health check of {name}"));
        }
        fields
    }

    fn file_set_parts(self) -> impl Iterator<Item = &'a FileSetPart> {
        let files = &self.spec.files;
        files.read_by(self.name).flat_map(move |id| &files.sets[id].parts)
    }

    fn template_parameters(self) -> BTreeMap<String, &'a ParamValue> {
        let parameters = self.file_set_parts().flat_map(|part| &part.params.0);
        parameters.map(|(key, value)| (key.clone(), value)).collect()
    }

    fn files(self) -> BTreeMap<String, FileDefinition<'a>> {
        let mut files = BTreeMap::new();
        for (path, source) in self.file_set_parts().flat_map(|part| &part.files) {
            let template = self.spec.files.templates.get(&source.template).map_or("", String::as_str);
            let settings = FileSource { template: String::new(), ..source.clone() };
            files.insert(path.clone(), FileDefinition { template, settings });
        }
        files
    }
}

/// The keys that were added or removed, or whose value differs.
fn changed_keys<T: PartialEq>(current: &BTreeMap<String, T>, previous: &BTreeMap<String, T>) -> BTreeSet<String> {
    let keys = current.keys().chain(previous.keys());
    keys.filter(|key| current.get(*key) != previous.get(*key)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::FileSet;
    use std::sync::Arc;

    fn spec_with_file(name: &ResourceId, template_path: &str, text: &str, version: i64) -> Spec {
        let mut spec = Spec::with_voters(&["n1"]);
        spec.add_resource(name.as_str()).params.clear();
        let mut part = FileSetPart::default();
        part.params.0.push(("version".into(), ParamValue::Integer(version)));
        part.files.insert("/etc/web.conf".into(), FileSource { template: template_path.into(), ..Default::default() });
        let files = Arc::make_mut(&mut spec.files);
        files.sets.insert(name.into(), FileSet { parts: vec![part], ..Default::default() });
        files.templates.insert(template_path.into(), text.into());
        spec
    }

    #[test]
    fn changed_files_and_their_parameters_are_named_also_after_a_rename() {
        let (name, previous_name) = (ResourceId::from("web"), ResourceId::from("www"));
        let previous_spec = spec_with_file(&previous_name, "web.conf", "root /srv", 1);
        let previous = ResourceVersion { spec: &previous_spec, name: &previous_name };
        for (template_path, text, version, expected) in [
            ("moved.conf", "root /srv", 1, ""),
            ("web.conf", "root /srv/public", 1, "`root` in /etc/web.conf"),
            ("web.conf", "root /srv; port=81", 1, "`port` in /etc/web.conf"),
            ("web.conf", "root /srv\n{ \"log\": true }", 1, "`log` in /etc/web.conf"),
            ("web.conf", "root /srv\n# a comment", 1, "the file /etc/web.conf"),
            ("web.conf", "root /srv\nSecretKeyInBase==", 1, "the file /etc/web.conf"),
            ("web.conf", "root /srv", 2, "the parameter `version` of web"),
        ] {
            let spec = spec_with_file(&name, template_path, text, version);
            let fields = ResourceVersion { spec: &spec, name: &name }.fields_changed_since(previous);
            assert_eq!(fields.join(", "), expected);
        }
    }
}
