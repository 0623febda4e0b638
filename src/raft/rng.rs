//! The random numbers of a node, which its seed determines.
//!
//! Random timeouts keep members from campaigning at the same time (§5.2), and the seed makes runs
//! repeatable. `SplitMix64` is enough to spread timeouts; it is not cryptographic.

use std::hash::{Hash, Hasher};

/// A node's random number generator. Its state is left out of the node's hash: the model checker
/// tries every timeout anyway, so nodes that differ only in future random numbers must count as
/// equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rng {
    state: u64,
}

impl Hash for Rng {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Rng {
    /// The generator for `seed`. `salt` separates members with the same seed.
    pub(crate) fn new(seed: u64, salt: u64) -> Self {
        let mut rng = Self { state: seed };
        rng.state ^= rng.draw().wrapping_add(salt.wrapping_mul(0xd134_2543_de82_ef95));
        rng
    }

    /// The next 64 bits.
    pub(crate) fn draw(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number from `low` to `high`, both included.
    pub(crate) fn between(&mut self, low: u32, high: u32) -> u32 {
        assert!(low <= high, "an empty range holds no number");
        let width = u64::from(high - low) + 1;
        // Scale 32 random bits to the range by multiplying and shifting. The bias is too small to
        // need rejection sampling.
        low + (((self.draw() >> 32) * width) >> 32) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::Rng;

    #[test]
    fn random_numbers_cover_exactly_the_inclusive_range() {
        let mut rng = Rng::new(7, 1);
        let draws: Vec<u32> = (0..1000).map(|_| rng.between(3, 6)).collect();
        assert!(draws.iter().all(|draw| (3..=6).contains(draw)));
        assert!((3..=6).all(|number| draws.contains(&number)));
        assert_eq!(rng.between(5, 5), 5);
        assert!(rng.between(0, u32::MAX) > 0);
    }

    #[test]
    fn random_generator_repeats_its_sequence_for_the_same_seed_and_salt() {
        let stream = |seed, salt| {
            let mut rng = Rng::new(seed, salt);
            [rng.draw(), rng.draw(), rng.draw()]
        };
        assert_eq!(stream(1, 1), stream(1, 1));
        assert_ne!(stream(1, 1), stream(1, 2));
        assert_ne!(stream(1, 1), stream(2, 1));
    }
}
