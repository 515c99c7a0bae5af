//! A large set of the names of objects, and which of them a listing has shown.

use blake3::Hash;

/// The names in use, by their first 8 bytes: enough to keep all of them, and hardly ever one too many.
#[derive(Default)]
pub(crate) struct Used {
    names: Vec<u64>,
    /// Which of them were seen.
    seen: Vec<bool>,
}

pub(crate) fn short(name: &Hash) -> u64 {
    u64::from_le_bytes(*name.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

impl Used {
    /// Ends the additions, and returns how many names there are.
    pub(crate) fn close(&mut self) -> usize {
        self.sort();
        self.seen = vec![false; self.names.len()];
        self.names.len()
    }

    pub(crate) fn was_seen(&self, name: &Hash) -> bool {
        self.names.binary_search(&short(name)).is_ok_and(|at| self.seen[at])
    }

    pub(crate) fn add(&mut self, names: &[Hash]) {
        // Lists of one volume have most of their names in common.
        if self.names.len() + names.len() > self.names.capacity() {
            self.sort();
            self.names.reserve(self.names.len() + names.len());
        }
        self.names.extend(names.iter().map(short));
    }

    fn sort(&mut self) {
        self.names.sort_unstable();
        self.names.dedup();
    }

    /// True if the object is needed.
    pub(crate) fn has(&self, name: &Hash) -> bool {
        self.names.binary_search(&short(name)).is_ok()
    }

    /// The same of an object that is there.
    pub(crate) fn see(&mut self, name: &Hash, is_whole: bool) -> bool {
        let found = self.names.binary_search(&short(name));
        found.is_ok_and(|at| {
            self.seen[at] |= is_whole;
            true
        })
    }

    pub(crate) fn are_all_seen(&self) -> bool {
        self.seen.iter().all(|seen| *seen)
    }
}
