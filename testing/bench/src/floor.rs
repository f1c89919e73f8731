//! The hardware floor: the latency of one forced write, and of one call between two processes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use serde::Serialize;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

use crate::figures::median;
use crate::wire::EchoRequest;
use crate::wire::probe_client::ProbeClient;

/// Samples in one measurement, of forced writes or of calls.
const SAMPLES: usize = 100;
/// Bytes in one write: about the size of one transaction's record.
const WRITE_BYTES: usize = 256;

/// The hardware floor: median latencies of a forced write and of a call, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Floor {
    /// One fdatasync after a small write into a preallocated file.
    pub fdatasync: f64,
    /// One empty unary gRPC call between two processes.
    pub echo: f64,
}

impl Floor {
    /// The lower bound of a transaction's latency, in microseconds: a forced write at the participants, one
    /// at the coordinator, and three sequential calls.
    pub(crate) fn transaction_us(self) -> f64 {
        2.0 * self.fdatasync + 3.0 * self.echo
    }
}

/// The latency of a forced write in this folder, in microseconds.
pub(crate) async fn time_fdatasync(folder: &Path) -> io::Result<f64> {
    let file = folder.join("floor");
    let written = tokio::task::spawn_blocking(move || force_writes(&file)).await;
    match written {
        Ok(times) => times.map(|times| median(times.into_iter())),
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// The latency of a call to this process, in microseconds.
pub(crate) async fn time_echo(process: Channel) -> Result<f64, Status> {
    let mut process = ProbeClient::new(process);
    let mut times = Vec::with_capacity(SAMPLES);
    for _ in 0..SAMPLES {
        let began = Instant::now();
        process.echo(EchoRequest {}).await?;
        times.push(began.elapsed().as_secs_f64() * 1e6);
    }
    Ok(median(times.into_iter()))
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
