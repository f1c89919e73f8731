//! The latency of a forced write, which tells a disk from something that only pretends to be one.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use tokio::time::Instant;

use crate::figures::median;

/// Forced writes in one measurement.
const SAMPLES: usize = 100;
/// Bytes in one write: about the size of one transaction's record.
const WRITE_BYTES: usize = 256;

/// The latency of a forced write in this folder, in microseconds.
pub(crate) async fn time_fdatasync(folder: &Path) -> io::Result<f64> {
    let file = folder.join("floor");
    let written = tokio::task::spawn_blocking(move || force_writes(&file)).await;
    match written {
        Ok(times) => times.map(|times| median(times.into_iter())),
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

fn force_writes(path: &Path) -> io::Result<Vec<f64>> {
    let file = File::create(path)?;
    file.write_all_at(&vec![0; SAMPLES * WRITE_BYTES], 0)?;
    file.sync_all()?;
    let time = |index: usize| {
        let began = Instant::now();
        file.write_all_at(&[1; WRITE_BYTES], (index * WRITE_BYTES) as u64)?;
        file.sync_data()?;
        Ok(began.elapsed().as_secs_f64() * 1e6)
    };
    (0..SAMPLES).map(time).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_forced_write_is_timed() {
        let folder = tempfile::tempdir().unwrap();
        let times = force_writes(&folder.path().join("floor")).unwrap();
        assert_eq!(times.len(), SAMPLES);
        assert!(times.iter().all(|&time| time > 0.0));
    }
}
