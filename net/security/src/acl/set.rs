//! The ACLs of a cluster: a set of bindings that is cheap to clone.
//!
//! Clones share all data. The first change after a clone copies the pointers to the bindings, and later
//! changes copy nothing. A request that adds a thousand bindings therefore costs one such copy.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};

use super::index::Index;
use super::{Binding, Filter, Operation, PatternFilter, PatternType, Permission, ResourceType};

/// All bindings of a cluster, sorted and without duplicates.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "Vec<Binding>", into = "Vec<Binding>")]
pub struct AclSet {
    bindings: Arc<BTreeSet<Arc<Binding>>>,
    /// Built for the first authorizer of this version of the set, and shared by all its clones.
    index: Arc<OnceLock<Arc<Index>>>,
}

impl AclSet {
    /// Adds a binding without validating it; call [`Binding::check`] on bindings from clients. Returns false
    /// if it was already present.
    pub fn insert(&mut self, binding: Binding) -> bool {
        let is_new = !self.contains(&binding);
        if is_new {
            self.bindings_mut().insert(Arc::new(binding));
        }
        is_new
    }

    /// Removes a binding. Returns false if it was not present.
    pub fn remove(&mut self, binding: &Binding) -> bool {
        self.contains(binding) && self.bindings_mut().remove(binding)
    }

    /// Returns whether the set contains the binding.
    #[must_use]
    pub fn contains(&self, binding: &Binding) -> bool {
        self.bindings.contains(binding)
    }

    /// All bindings, sorted.
    pub fn iter(&self) -> impl Iterator<Item = &Binding> {
        self.bindings.iter().map(|binding| &**binding)
    }

    /// Returns the number of bindings.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bindings.len()
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bindings.is_empty()
    }

    /// Returns the bindings that match a filter, sorted.
    #[must_use]
    pub fn find(&self, filter: &Filter) -> Vec<Binding> {
        let Some(name) = filter.name.as_deref().filter(|_| filter.pattern != PatternFilter::Match) else {
            return self.iter().filter(|binding| filter.matches(binding)).cloned().collect();
        };
        // Use a range lookup, because a request may contain thousands of filters that each name one binding.
        let types = ResourceType::EVERY
            .iter()
            .filter(|resource_type| filter.resource.is_none_or(|wanted| wanted == **resource_type));
        let patterns = types
            .flat_map(|resource_type| PatternType::EVERY.iter().map(|pattern| (*resource_type, *pattern)));
        let candidates =
            patterns.flat_map(|(resource, pattern)| self.bindings_with_name(resource, pattern, name));
        candidates.filter(|binding| filter.matches(binding)).cloned().collect()
    }

    /// Returns the bindings with exactly this resource type, pattern type and name.
    fn bindings_with_name(
        &self,
        resource: ResourceType,
        pattern: PatternType,
        name: &str,
    ) -> impl Iterator<Item = &Binding> {
        let lower_bound = Binding {
            resource,
            pattern,
            name: name.into(),
            principal: String::new(),
            host: String::new(),
            operation: Operation::All,
            permission: Permission::Deny,
        };
        let has_same_pattern = move |binding: &&Binding| {
            (binding.resource, binding.pattern, binding.name.as_str()) == (resource, pattern, name)
        };
        self.bindings.range(lower_bound..).map(|binding| &**binding).take_while(has_same_pattern)
    }

    /// Returns the bindings for modification, and invalidates the index.
    fn bindings_mut(&mut self) -> &mut BTreeSet<Arc<Binding>> {
        self.index = Arc::default();
        Arc::make_mut(&mut self.bindings)
    }

    pub(super) fn index(&self) -> Arc<Index> {
        Arc::clone(self.index.get_or_init(|| Arc::new(Index::new(&self.bindings))))
    }
}

impl PartialEq for AclSet {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.bindings, &other.bindings) || self.bindings == other.bindings
    }
}

impl Eq for AclSet {}

impl fmt::Debug for AclSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

impl FromIterator<Binding> for AclSet {
    fn from_iter<T: IntoIterator<Item = Binding>>(bindings: T) -> Self {
        let bindings = bindings.into_iter().map(Arc::new).collect();
        Self { bindings: Arc::new(bindings), index: Arc::default() }
    }
}

impl From<Vec<Binding>> for AclSet {
    fn from(bindings: Vec<Binding>) -> Self {
        bindings.into_iter().collect()
    }
}

impl From<AclSet> for Vec<Binding> {
    fn from(set: AclSet) -> Self {
        set.iter().cloned().collect()
    }
}
