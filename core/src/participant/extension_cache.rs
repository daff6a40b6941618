//! Extensions that a link has carried. A later request can name one by its digest and need not
//! repeat its bytes.

use std::collections::VecDeque;

use crate::privval::Extension;

/// Most extensions kept for one link: those of a few open sessions.
const MOST_CACHED: usize = 4;
/// Most bytes kept for one link: two extensions of the greatest length, with both kinds of bytes.
const MOST_CACHED_BYTES: usize = 4 << 20;

/// The extensions that one link has carried lately, oldest first. Dropped with the link.
#[derive(Default)]
pub(super) struct ExtensionCache(VecDeque<Extension>);

impl ExtensionCache {
    /// Keeps an extension, and drops the oldest ones over the limits.
    pub(super) fn insert(&mut self, extension: &Extension) {
        if !extension.is_worth_naming() || extension.total_bytes() > MOST_CACHED_BYTES {
            return;
        }
        self.0.retain(|known| known != extension);
        self.0.push_back(extension.clone());
        while self.0.len() > MOST_CACHED || self.bytes() > MOST_CACHED_BYTES {
            self.0.pop_front();
        }
    }

    /// The extension with this digest, if it is still kept.
    pub(super) fn get(&self, digest: &[u8; 32]) -> Option<Extension> {
        self.0.iter().find(|known| known.digest() == *digest).cloned()
    }

    fn bytes(&self) -> usize {
        self.0.iter().map(Extension::total_bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_few_and_not_many_bytes() {
        let mut cache = ExtensionCache::default();
        let all: Vec<_> = (0..6_u8).map(|byte| Extension::new(vec![byte; 2000])).collect();
        all.iter().for_each(|extension| cache.insert(extension));
        let found = all.iter().map(|extension| cache.get(&extension.digest()).is_some());
        assert_eq!(found.collect::<Vec<_>>(), [false, false, true, true, true, true]);

        for byte in 0..9 {
            cache.insert(&Extension::new(vec![byte; 1 << 20]).with_non_rp(vec![byte; 1 << 20]));
            assert!(cache.bytes() <= MOST_CACHED_BYTES);
        }
        assert_eq!(cache.0.len(), 2);
    }

    #[test]
    fn one_that_is_never_named_takes_no_place() {
        let mut cache = ExtensionCache::default();
        let all: Vec<_> = (0..4_u8).map(|byte| Extension::new(vec![byte; 2000])).collect();
        all.iter().for_each(|extension| cache.insert(extension));
        cache.insert(&Extension::new("short"));
        assert_eq!(cache.0, all);
    }

    #[test]
    fn what_is_kept_again_is_the_newest() {
        let mut cache = ExtensionCache::default();
        let all: Vec<_> = (0..5_u8).map(|byte| Extension::new(vec![byte; 2000])).collect();
        for index in [0, 1, 2, 3, 0, 4] {
            cache.insert(&all[index]);
        }
        assert!(cache.get(&all[0].digest()).is_some());
        assert!(cache.get(&all[1].digest()).is_none());
    }
}
