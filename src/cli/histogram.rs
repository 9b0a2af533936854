//! A latency histogram with 32 buckets per power of two, so percentiles are accurate to about three percent.

use std::time::Duration;

/// Each power of two has 2^5 buckets.
const GROUPING_POWER: u8 = 5;

/// The buckets cover every 64-bit number of nanoseconds.
const VALUE_BITS: u8 = 64;

/// Counts latency samples in logarithmic buckets.
#[derive(Clone, Debug)]
pub(super) struct Histogram {
    buckets: histogram::Histogram,
    total: u64,
    max: Duration,
}

impl Default for Histogram {
    fn default() -> Self {
        let buckets = histogram::Histogram::new(GROUPING_POWER, VALUE_BITS).expect("the constants are valid");
        Self { buckets, total: 0, max: Duration::ZERO }
    }
}

impl Histogram {
    /// Records one sample.
    pub(super) fn add(&mut self, latency: Duration) {
        let nanoseconds = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        self.buckets.increment(nanoseconds).expect("every value has a bucket");
        self.total += 1;
        self.max = self.max.max(latency);
    }

    /// Adds the samples of `other`.
    pub(super) fn merge(&mut self, other: &Self) {
        self.buckets.checked_add_assign(&other.buckets).expect("all histograms have the same buckets");
        self.total += other.total;
        self.max = self.max.max(other.max);
    }

    /// Returns the number of samples.
    pub(super) fn total(&self) -> u64 {
        self.total
    }

    /// Returns the largest sample.
    pub(super) fn max(&self) -> Duration {
        self.max
    }

    /// Returns the latency that `percent` percent of the samples did not exceed.
    pub(super) fn percentile(&self, percent: f64) -> Duration {
        let bucket = self.buckets.quantile_bucket(percent / 100.0).ok().flatten();
        bucket.map_or(self.max, |bucket| Duration::from_nanos(bucket.end()).min(self.max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_is_the_end_of_its_bucket() {
        for (value, end) in
            [(0, 0), (63, 63), (64, 65), (1000, 1007), ((1 << 20) - 1, (1 << 20) - 1), (1 << 50, (33 << 45) - 1)]
        {
            let mut histogram = Histogram::default();
            let mut slow = Histogram::default();
            assert_eq!(histogram.percentile(50.0), Duration::ZERO);
            histogram.add(Duration::from_nanos(value));
            slow.add(Duration::MAX);
            histogram.merge(&slow);
            assert_eq!((histogram.total(), histogram.percentile(50.0)), (2, Duration::from_nanos(end)), "{value}");
        }
    }

    #[test]
    fn percentiles_are_right_to_three_percent() {
        let mut histogram = Histogram::default();
        (1..=1000).for_each(|micros| histogram.add(Duration::from_micros(micros)));
        for percent in [1.0, 50.0, 99.0, 99.9] {
            let found = histogram.percentile(percent).as_micros() as f64;
            assert!((found / (percent * 10.0) - 1.0).abs() < 0.04, "{percent}: {found}");
        }
        assert_eq!(histogram.percentile(100.0), Duration::from_millis(1));
    }
}
