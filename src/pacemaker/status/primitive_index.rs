//! Finds a configured primitive by its name, to compare it with histories.
//!
//! A [`PrimitiveIndex`] holds the configured primitives, sorted by name.
//!
//! The histories of all nodes name the same thousands of primitives in the same order. So the index remembers which
//! primitive was looked up after which, and tries that one first.

use crate::config::resources::{CibPrimitive, CibResources};
use hafen_model::{CloneSpec, Digest, Resource, ResourceId};
use hafen_state::State;
use std::cell::Cell;
use std::collections::BTreeMap;

/// A configured primitive, with its converted resource, its clone and its digests.
pub(crate) struct ConfiguredPrimitive<'s, 'a> {
    pub id: ResourceId,
    pub primitive: &'s CibPrimitive<'a>,
    pub resource: &'s Resource,
    /// The clone that contains the primitive, if any.
    pub clone: Option<&'s CloneSpec>,
    /// The digest of the primitive's stored definition, its key in `State::definitions`.
    pub digest: Digest,
    /// The result of `Resource::identity_digest`, which a probe result records to say what it has probed.
    pub identity: Digest,
    /// Whether the primitive runs inside a container resource, or is the connection to a remote node.
    pub recovers_via_container: bool,
}

impl ConfiguredPrimitive<'_, '_> {
    pub fn is_unique(&self) -> bool {
        self.clone.is_some_and(|clone| clone.globally_unique)
    }

    pub fn is_promotable(&self) -> bool {
        self.clone.is_some_and(|clone| clone.promotable.is_some())
    }
}

pub(crate) struct PrimitiveIndex<'s, 'a> {
    /// The ids of the primitives, sorted. `entries` has the same order.
    names: Vec<&'a str>,
    entries: Vec<ConfiguredPrimitive<'s, 'a>>,
    /// A lookup cache. Entry `i` is the index of the primitive that was most recently looked up right after primitive
    /// `i`.
    predicted_next_lookups: Vec<Cell<usize>>,
    last_lookup_index: Cell<usize>,
}

impl<'s, 'a> PrimitiveIndex<'s, 'a> {
    /// Builds the index. `state` must contain the definitions of `resources`.
    pub fn new(
        resources: &'s BTreeMap<ResourceId, Resource>,
        cib_resources: &'s CibResources<'a>,
        state: &State,
    ) -> Self {
        let mut names = Vec::new();
        let mut entries = Vec::new();
        let connection_agent = crate::config::resources::remote_connection_agent();
        for (name, primitive) in &cib_resources.primitives {
            let Some((id, resource)) = resources.get_key_value(*name) else { continue };
            let Some(digest) = state.current_definitions.get(*name) else { continue };
            let Some(definition) = state.definitions.get(digest) else { continue };
            names.push(*name);
            entries.push(ConfiguredPrimitive {
                id: id.clone(),
                primitive,
                resource,
                clone: primitive.clone_id.and_then(|clone| cib_resources.clones.get(clone)),
                digest: *digest,
                identity: definition.resource.identity_digest(),
                recovers_via_container: resource.inside.is_some() || resource.agent == connection_agent,
            });
        }
        let predicted_next_lookups = (0..names.len()).map(|index| Cell::new(index + 1)).collect();
        Self { names, entries, predicted_next_lookups, last_lookup_index: Cell::new(0) }
    }

    pub fn get(&self, name: &str) -> Option<&ConfiguredPrimitive<'s, 'a>> {
        self.index_of(name).map(|index| &self.entries[index])
    }

    /// The position of a primitive in the sorted list of names. `None` if it is not configured.
    pub fn index_of(&self, name: &str) -> Option<usize> {
        let predicted_index = self.predicted_next_lookups.get(self.last_lookup_index.get())?;
        if self.names.get(predicted_index.get()) != Some(&name) {
            predicted_index.set(self.names.binary_search(&name).ok()?);
        }
        self.last_lookup_index.set(predicted_index.get());
        Some(predicted_index.get())
    }
}

impl<'s, 'a> std::ops::Index<usize> for PrimitiveIndex<'s, 'a> {
    type Output = ConfiguredPrimitive<'s, 'a>;
    fn index(&self, index: usize) -> &Self::Output {
        &self.entries[index]
    }
}
