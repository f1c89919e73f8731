//! Deduplicates the causes of an outage, so that each is logged once, with its own remedy.

/// Maximum causes of an outage that are logged. Some errors have a different text each time.
const MAX_CAUSES: usize = 16;

/// The logged causes of an outage.
#[derive(Debug, Default)]
pub(crate) struct Causes(Vec<String>);

impl Causes {
    /// Whether a cause still has to be logged.
    pub(crate) fn needs_logging(&self, cause: &str) -> bool {
        self.0.len() < MAX_CAUSES && !self.0.iter().any(|known| known == cause)
    }

    /// Adds a cause. True if the caller has to log it.
    pub(crate) fn add(&mut self, cause: &str) -> bool {
        let is_new = self.needs_logging(cause);
        if is_new {
            self.0.push(cause.to_owned());
        }
        is_new
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_deduplicated_and_bounded() {
        let mut causes = Causes::default();
        assert!(causes.is_empty());
        let logged = ["away", "away", "no queue", "away"].map(|cause| causes.add(cause));
        assert_eq!(logged, [true, false, true, false]);
        let others = (0..1000).filter(|number: &u32| causes.add(&number.to_string()));
        assert_eq!(others.count(), MAX_CAUSES - 2);
    }
}
