//! Computes medians and percentiles of repeated measurements.

/// Repeated measurements of one quantity, in ascending order.
#[derive(Debug, Clone, Default)]
pub(crate) struct SortedMeasurements(Vec<f64>);

impl SortedMeasurements {
    /// Creates a sample from `measurements`, which may be in any order.
    pub(crate) fn new(measurements: impl IntoIterator<Item = f64>) -> Self {
        let mut sorted: Vec<f64> = measurements.into_iter().collect();
        sorted.sort_by(f64::total_cmp);
        Self(sorted)
    }

    /// Returns the median, or `None` if the sample is empty.
    pub(crate) fn median(&self) -> Option<f64> {
        self.percentile(50)
    }

    /// Returns the nearest-rank percentile `percent`, or `None` if the sample is empty.
    pub(crate) fn percentile(&self, percent: usize) -> Option<f64> {
        let index = (self.0.len() * percent).div_ceil(100).max(1) - 1;
        self.0.get(index).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_the_median_and_the_99th_percentile() {
        let sample = SortedMeasurements::new((1..=200).rev().map(f64::from));
        assert_eq!((sample.median(), sample.percentile(99)), (Some(100.0), Some(198.0)));
        assert_eq!(SortedMeasurements::new([3.0]).percentile(99), Some(3.0));
        assert_eq!(SortedMeasurements::default().median(), None);
    }
}
