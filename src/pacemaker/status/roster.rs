//! Finds a configured primitive by its name, to compare it with histories.
//!
//! Input: the primitives and their definitions. Output: a [`Roster`].
//!
//! The histories of all nodes name the same thousands of primitives in the same order. So the roster remembers which
//! primitive was looked up after which, and tries that one first.

use crate::config::resources::{Prim, Services};
use hafen_model::{Clone as CloneSpec, Digest, Resource, ResourceId};
use hafen_state::State;
use std::cell::Cell;
use std::collections::BTreeMap;

/// One primitive, with everything that was read about it.
pub(crate) struct Listed<'s, 'a> {
    pub id: ResourceId,
    pub prim: &'s Prim<'a>,
    pub resource: &'s Resource,
    /// The clone that it belongs to.
    pub clone: Option<&'s CloneSpec>,
    /// The digest of its definition.
    pub digest: Digest,
    pub identity: Digest,
    /// It runs inside another resource, or is the connection to a remote node.
    pub mended_around: bool,
}

impl Listed<'_, '_> {
    pub fn is_unique(&self) -> bool {
        self.clone.is_some_and(|clone| clone.globally_unique)
    }

    pub fn is_promotable(&self) -> bool {
        self.clone.is_some_and(|clone| clone.promotable.is_some())
    }
}

pub(crate) struct Roster<'s, 'a> {
    /// In order of name.
    names: Vec<&'a str>,
    listed: Vec<Listed<'s, 'a>>,
    /// By primitive: the index of the one that was looked up after it last time.
    follows: Vec<Cell<usize>>,
    last: Cell<usize>,
}

impl<'s, 'a> Roster<'s, 'a> {
    /// `state` must contain the definitions of `resources`.
    pub fn new(resources: &'s BTreeMap<ResourceId, Resource>, services: &'s Services<'a>, state: &State) -> Self {
        let (mut names, mut listed) = (Vec::new(), Vec::new());
        let connection = crate::config::resources::connection();
        for (name, prim) in &services.prims {
            let known = resources.get_key_value(*name).zip(state.current.get(*name));
            let Some(((id, resource), digest)) = known else { continue };
            let Some(definition) = state.definitions.get(digest) else { continue };
            names.push(*name);
            listed.push(Listed {
                id: id.clone(),
                prim,
                resource,
                clone: prim.clone.and_then(|clone| services.clones.get(clone)),
                digest: *digest,
                identity: State::identity(definition),
                mended_around: resource.inside.is_some() || resource.agent == connection,
            });
        }
        let follows = (0..names.len()).map(|number| Cell::new(number + 1)).collect();
        Self { names, listed, follows, last: Cell::new(0) }
    }

    pub fn get(&self, name: &str) -> Option<&Listed<'s, 'a>> {
        self.number(name).map(|number| &self.listed[number])
    }

    /// The index of a primitive, in order of name.
    pub fn number(&self, name: &str) -> Option<usize> {
        let hint = self.follows.get(self.last.get())?;
        if self.names.get(hint.get()) != Some(&name) {
            hint.set(self.names.binary_search(&name).ok()?);
        }
        self.last.set(hint.get());
        Some(hint.get())
    }
}

impl<'s, 'a> std::ops::Index<usize> for Roster<'s, 'a> {
    type Output = Listed<'s, 'a>;
    fn index(&self, number: usize) -> &Self::Output {
        &self.listed[number]
    }
}
