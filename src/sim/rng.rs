//! The random numbers of a schedule: a small and fast generator with the same results on every machine.

/// The SplitMix64 generator.
#[derive(Debug, Clone)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator. Neighbouring seeds give unrelated sequences.
    pub fn new(seed: u64) -> Self {
        let mut rng = Self(seed.wrapping_mul(0x2545_F491_4F6C_DD1D));
        rng.next_u64();
        rng
    }
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed_bits = self.0;
        mixed_bits = (mixed_bits ^ (mixed_bits >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed_bits = (mixed_bits ^ (mixed_bits >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed_bits ^ (mixed_bits >> 31)
    }
    /// A random number from `low` up to, but not including, `high`.
    pub fn range(&mut self, low: u64, high: u64) -> u64 {
        low + self.next_u64() % (high - low).max(1)
    }
    /// A random index into a list of `length` elements.
    pub fn index_below(&mut self, length: usize) -> usize {
        self.range(0, length as u64) as usize
    }
    /// True with a probability of one in `sides`.
    pub fn one_in(&mut self, sides: u64) -> bool {
        self.next_u64().is_multiple_of(sides)
    }
    /// True with this probability in percent.
    pub fn chance_percent(&mut self, probability: u64) -> bool {
        self.range(0, 100) < probability
    }
    pub fn pick<'a, T>(&mut self, list: &'a [T]) -> &'a T {
        &list[self.index_below(list.len())]
    }
}
