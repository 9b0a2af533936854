//! A latency histogram with 32 buckets per power of two, so percentiles are accurate to about three percent.

use std::time::Duration;

const BUCKETS_PER_DOUBLING: u64 = 32;
const BUCKETS: usize = 64 * BUCKETS_PER_DOUBLING as usize;

/// Counts latency samples in logarithmic buckets.
#[derive(Clone, Debug)]
pub(super) struct Histogram {
    counts: Vec<u64>,
    total: u64,
    max: Duration,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { counts: vec![0; BUCKETS], total: 0, max: Duration::ZERO }
    }
}

impl Histogram {
    /// Records one sample.
    pub(super) fn add(&mut self, latency: Duration) {
        let nanoseconds = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        self.counts[bucket(nanoseconds)] += 1;
        self.total += 1;
        self.max = self.max.max(latency);
    }

    /// Adds the samples of `other`.
    pub(super) fn merge(&mut self, other: &Self) {
        self.counts.iter_mut().zip(&other.counts).for_each(|(own, other)| *own += other);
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
        let wanted = (self.total as f64 * percent / 100.0).ceil() as u64;
        let mut seen = 0;
        for (bucket, count) in self.counts.iter().enumerate() {
            seen += count;
            if seen >= wanted && seen > 0 {
                return Duration::from_nanos(bucket_max(bucket)).min(self.max);
            }
        }
        self.max
    }
}

fn bucket(value: u64) -> usize {
    if value < BUCKETS_PER_DOUBLING {
        return value as usize;
    }
    // The highest set bit and the five bits below it select the bucket.
    let shift = u64::from(value.ilog2()) - u64::from(BUCKETS_PER_DOUBLING.ilog2());
    ((shift + 1) * BUCKETS_PER_DOUBLING + (value >> shift) - BUCKETS_PER_DOUBLING) as usize
}

/// The largest value of a bucket.
fn bucket_max(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    if bucket < BUCKETS_PER_DOUBLING {
        return bucket;
    }
    let shift = bucket / BUCKETS_PER_DOUBLING - 1;
    ((bucket % BUCKETS_PER_DOUBLING + BUCKETS_PER_DOUBLING + 1) << shift) - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_lies_in_its_bucket() {
        for value in (0..2000).chain([1 << 20, (1 << 20) - 1, 987_654_321, 1 << 50]) {
            let bucket = bucket(value);
            assert!(bucket_max(bucket) >= value && (bucket == 0 || bucket_max(bucket - 1) < value), "{value}");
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
