//! A set of numbers as a bitmap with a summary, so that a search passes 4,096 absent numbers with each word it reads.

use std::ops::Range;

#[derive(Default)]
pub(crate) struct BitSet {
    words: Vec<u64>,
    /// A bit for each word that is not zero.
    summary: Vec<u64>,
    count: u64,
}

impl BitSet {
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    fn change_word(&mut self, index: usize, change: impl FnOnce(u64) -> u64) {
        let old = self.words.get(index).copied().unwrap_or(0);
        let new = change(old);
        if new == old {
            return;
        }
        if self.words.len() <= index {
            self.words.resize(index + 1, 0);
            self.summary.resize(index / 64 + 1, 0);
        }
        self.words[index] = new;
        self.summary[index / 64] = with_bit(self.summary[index / 64], index as u64, new != 0);
        self.count = self.count + u64::from(new.count_ones()) - u64::from(old.count_ones());
    }

    pub(crate) fn set(&mut self, number: u64, is_member: bool) {
        self.change_word((number / 64) as usize, |word| with_bit(word, number, is_member));
    }

    pub(crate) fn insert_range(&mut self, numbers: Range<u64>) {
        let mut first = numbers.start;
        while first < numbers.end {
            let count = (64 - first % 64).min(numbers.end - first);
            self.change_word((first / 64) as usize, |word| word | u64::MAX >> (64 - count) << (first % 64));
            first += count;
        }
    }

    /// The lowest member from `from` on, or else the lowest of all.
    pub(crate) fn next_wrapping(&self, from: u64) -> Option<u64> {
        if self.count == 0 {
            return None;
        }
        self.next(from).or_else(|| self.next(0))
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        self.words.get((number / 64) as usize).is_some_and(|word| word >> (number % 64) & 1 == 1)
    }

    /// The lowest member from `from` on.
    pub(crate) fn next(&self, from: u64) -> Option<u64> {
        let rest = self.words.get((from / 64) as usize)? >> (from % 64);
        if rest != 0 {
            return Some(from + u64::from(rest.trailing_zeros()));
        }
        let word = first_bit(&self.summary, from / 64 + 1)?;
        first_bit(&self.words, word * 64)
    }
}

fn with_bit(word: u64, number: u64, is_set: bool) -> u64 {
    word & !(1 << (number % 64)) | u64::from(is_set) << (number % 64)
}

fn first_bit(words: &[u64], from: u64) -> Option<u64> {
    let mut mask = u64::MAX << (from % 64);
    (from / 64..words.len() as u64).find_map(|index| {
        let word = words[index as usize] & std::mem::replace(&mut mask, u64::MAX);
        (word != 0).then(|| index * 64 + u64::from(word.trailing_zeros()))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn it_finds_what_an_ordered_set_finds() {
        let mut random = random::Random(1);
        let mut bits = BitSet::default();
        let mut model = BTreeSet::new();
        for _ in 0..20_000 {
            let number = random.below(30_000);
            let next = model.range(number..).next().or(model.first()).copied();
            assert_eq!((bits.next_wrapping(number), bits.count()), (next, model.len() as u64));
            if random.chance(1) {
                let range = number..number + random.below(200);
                bits.insert_range(range.clone());
                model.extend(range);
            } else if let Some(next) = next {
                bits.set(next, false);
                model.remove(&next);
            }
        }
    }
}
