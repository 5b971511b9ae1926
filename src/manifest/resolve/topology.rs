//! Finds the group, clone and bundle of each resource.
//!
//! The relations are read once from the [`DocumentTree`] into maps, so that each lookup by name takes logarithmic time.
//!
//! Deliberately absent: checks. Names without a document stay in the maps, and `check::references` reports them.

use crate::document::DocumentTree;
use crate::schema::raw::{RawBundle, RawClone};
use hafen_model::Kind;
use std::collections::BTreeMap;

/// The names of resources, groups and clones, and which of them contains which.
pub struct ResourceTopology<'a> {
    members: BTreeMap<&'a str, Vec<&'a str>>,
    group_of: BTreeMap<&'a str, &'a str>,
    clones: BTreeMap<&'a str, &'a RawClone>,
    /// The clone of a resource or group, by the name of that resource or group.
    clone_of: BTreeMap<&'a str, &'a str>,
    bundles: BTreeMap<&'a str, &'a RawBundle>,
    /// The bundle inside whose containers a resource runs, by the resource's name.
    bundle_of: BTreeMap<&'a str, &'a str>,
}

impl<'a> ResourceTopology<'a> {
    pub fn from_tree(tree: &'a DocumentTree) -> Self {
        let mut topology = Self {
            members: BTreeMap::new(),
            group_of: BTreeMap::new(),
            clones: BTreeMap::new(),
            clone_of: BTreeMap::new(),
            bundles: tree.bundles().map(|(doc, bundle)| (doc.name.as_str(), bundle)).collect(),
            bundle_of: BTreeMap::new(),
        };
        for (doc, bundle) in tree.bundles() {
            if let Some(inner) = &bundle.resource {
                topology.bundle_of.entry(&inner.0).or_insert(&doc.name);
            }
        }
        for (doc, group) in tree.groups() {
            let members: Vec<&str> = group.members.iter().map(|name| name.0.as_str()).collect();
            for member in &members {
                topology.group_of.entry(member).or_insert(&doc.name);
            }
            topology.members.entry(&doc.name).or_insert(members);
        }
        for (doc, clone) in tree.clones() {
            topology.clones.entry(&doc.name).or_insert(clone);
            // Ignore clones of clones, which are refused anyway. So a resource has at most two levels of containers
            // here: its group, and that group's clone.
            if tree
                .find(Kind::Clone, &clone.resource.0)
                .is_none_or(|cloned_resource| cloned_resource.kind != Kind::Clone)
            {
                topology.clone_of.entry(&clone.resource.0).or_insert(&doc.name);
            }
        }
        topology
    }

    pub fn groups(&self) -> impl Iterator<Item = (&'a str, &[&'a str])> {
        self.members.iter().map(|(name, members)| (*name, members.as_slice()))
    }

    pub fn clones(&self) -> impl Iterator<Item = (&'a str, &'a RawClone)> {
        self.clones.iter().map(|(name, clone)| (*name, *clone))
    }

    pub fn group_of(&self, resource: &str) -> Option<&'a str> {
        self.group_of.get(resource).copied()
    }

    /// The clone with this name, or the clone of this resource or of its group.
    pub fn enclosing_clone(&self, name: &str) -> Option<(&'a str, &'a RawClone)> {
        if let Some((name, raw)) = self.clones.get_key_value(name) {
            return Some((name, raw));
        }
        let clone = self.clone_of.get(name).or_else(|| self.clone_of.get(self.group_of(name)?))?;
        Some((clone, self.clones.get(clone)?))
    }

    /// The name of a resource, and the names of its group, clone and bundle. A constraint on any of them applies to the
    /// resource.
    pub fn resource_and_containers<'n>(&self, resource: &'n str) -> Vec<&'n str>
    where
        'a: 'n,
    {
        let clone = self.enclosing_clone(resource).map(|(name, _)| name);
        [Some(resource), self.group_of(resource), clone, self.bundle_of(resource)].into_iter().flatten().collect()
    }

    /// The name of the clone, bundle or group that contains this resource, in that order of preference. Returns `name`
    /// itself if there is none.
    pub fn outermost_container<'n>(&self, name: &'n str) -> &'n str
    where
        'a: 'n,
    {
        match self.enclosing_clone(name) {
            Some((clone, _)) => clone,
            None => self.bundle_of(name).or_else(|| self.group_of(name)).unwrap_or(name),
        }
    }

    /// The bundle inside whose containers a resource runs.
    pub fn bundle_of(&self, name: &str) -> Option<&'a str> {
        self.bundle_of.get(name).copied()
    }

    /// Whether this is a promotable clone or bundle, or a resource or group inside one.
    pub fn is_promotable(&self, name: &str) -> bool {
        let bundle = self.bundles.get(name).or_else(|| self.bundles.get(self.bundle_of(name)?));
        if let Some(bundle) = bundle {
            return bundle.container.promoted.is_some();
        }
        self.enclosing_clone(name).is_some_and(|(_, clone)| clone.promotable.is_some())
    }

    /// Whether `outer` is a group or clone that contains `inner`.
    pub fn contains(&self, outer: &str, inner: &str) -> bool {
        let cloned_resource = self.clones.get(outer).map(|clone| clone.resource.0.as_str());
        cloned_resource == Some(inner)
            || self.bundle_of(inner) == Some(outer)
            || self.group_of(inner).is_some_and(|group| group == outer || cloned_resource == Some(group))
    }
}
