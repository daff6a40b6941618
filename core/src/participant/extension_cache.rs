//! Caches the extensions that a link has carried, so that a later request can refer to one by its
//! digest instead of repeating its bytes.

use std::collections::VecDeque;

use crate::privval::Extension;

/// The maximum number of extensions cached for one link, enough for a few open sessions.
const MAX_CACHED_EXTENSIONS: usize = 4;
/// The maximum number of bytes cached for one link: two extensions of the maximum length, each with
/// and without replay protection.
const MAX_CACHED_BYTES: usize = 4 << 20;

/// The extensions that one link has recently carried, oldest first. Dropped with the link.
#[derive(Default)]
pub(super) struct ExtensionCache(VecDeque<Extension>);

impl ExtensionCache {
    /// Caches an extension, and evicts the oldest ones that exceed the limits.
    pub(super) fn insert(&mut self, extension: &Extension) {
        if !extension.should_send_digest() || extension.total_bytes() > MAX_CACHED_BYTES {
            return;
        }

        self.0.retain(|cached| cached != extension);
        self.0.push_back(extension.clone());
        while self.0.len() > MAX_CACHED_EXTENSIONS || self.bytes() > MAX_CACHED_BYTES {
            self.0.pop_front();
        }
    }

    /// The extension with this digest, if it is still cached.
    pub(super) fn get(&self, digest: &[u8; 32]) -> Option<Extension> {
        self.0.iter().find(|cached| cached.digest() == *digest).cloned()
    }

    fn bytes(&self) -> usize {
        self.0.iter().map(Extension::total_bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extension_cache_limits_entries_and_bytes() {
        let mut cache = ExtensionCache::default();
        let all: Vec<_> = (0..6_u8).map(|byte| Extension::new(vec![byte; 2000])).collect();
        all.iter().for_each(|extension| cache.insert(extension));
        let found = all.iter().map(|extension| cache.get(&extension.digest()).is_some());
        assert_eq!(found.collect::<Vec<_>>(), [false, false, true, true, true, true]);

        for byte in 0..9 {
            cache.insert(&Extension::new(vec![byte; 1 << 20]).with_non_rp(vec![byte; 1 << 20]));
            assert!(cache.bytes() <= MAX_CACHED_BYTES);
        }
        assert_eq!(cache.0.len(), 2);
    }

    #[test]
    fn extension_cache_skips_short_extensions() {
        let mut cache = ExtensionCache::default();
        let all: Vec<_> = (0..4_u8).map(|byte| Extension::new(vec![byte; 2000])).collect();
        all.iter().for_each(|extension| cache.insert(extension));
        cache.insert(&Extension::new("short"));
        assert_eq!(cache.0, all);
    }

    #[test]
    fn reinserted_extension_becomes_the_newest_cache_entry() {
        let mut cache = ExtensionCache::default();
        let all: Vec<_> = (0..5_u8).map(|byte| Extension::new(vec![byte; 2000])).collect();
        for index in [0, 1, 2, 3, 0, 4] {
            cache.insert(&all[index]);
        }
        assert!(cache.get(&all[0].digest()).is_some());
        assert!(cache.get(&all[1].digest()).is_none());
    }
}
