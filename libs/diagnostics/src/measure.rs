//! Measures a service's volume and its network paths.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use axum::Json;
use ogel_service::http::described::{Routes, post};
use serde::{Deserialize, Serialize};
use tokio::{
    net::{TcpStream, lookup_host},
    sync::Mutex,
    time::timeout,
};
use utoipa::ToSchema;

use crate::release;

/// The path at which [`Targets::routes`] measures.
pub const PATH: &str = "/v1/measurements";

const SAMPLES: usize = 9;
/// The size of a WAL page.
const WRITE_BYTES: usize = 8192;
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
const FILE_NAME: &str = "flush-test";

/// Concurrent measurements would share the file and distort each other's results.
static MEASURING: Mutex<()> = Mutex::const_new(());

/// What a service measures.
#[derive(Debug, Clone, Default)]
pub struct Targets {
    /// The data directory, if the service flushes data to it.
    pub volume: Option<PathBuf>,
    /// The addresses (`HOST:PORT`) with which the service exchanges WAL or pages.
    pub peers: Vec<String>,
}

/// The latencies that a service has measured.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Measurements {
    /// The time to write and flush 8 kB in the data directory; null if the service has no volume.
    pub flush: Option<Latency>,
    /// The time to open a TCP connection to each peer, which takes one round trip.
    pub round_trips: Vec<Latency>,
}

/// The result of one measurement.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Latency {
    /// The directory or address that was measured.
    pub target: String,
    /// The median in microseconds; null if the measurement failed.
    pub median_us: Option<u64>,
    /// Why the measurement failed.
    pub error: Option<String>,
}

impl Latency {
    /// Summarizes `samples`.
    pub fn new(target: String, samples: io::Result<Vec<Duration>>) -> Self {
        match samples {
            Ok(mut samples) => {
                samples.sort();
                let median_us = samples.get(samples.len() / 2).and_then(|time| u64::try_from(time.as_micros()).ok());
                Self { target, median_us, error: None }
            }
            Err(error) => Self { target, median_us: None, error: Some(error.to_string()) },
        }
    }
}

impl Targets {
    /// `GET /v1/release` and `POST /v1/measurements`. The service must put them behind its authentication.
    pub fn routes(self) -> Routes {
        self.volume.clone().into_iter().for_each(crate::health::watch_volume);
        let measure = move || {
            let targets = self.clone();
            async move { Json(targets.measure().await) }
        };
        release::route().at(PATH, post("Measure the flush latency and the round-trip times to peers.", measure))
    }

    /// Measures one target after the other.
    pub async fn measure(self) -> Measurements {
        let _exclusive = MEASURING.lock().await;
        let mut measurements = Measurements::default();
        if let Some(volume) = self.volume {
            let target = volume.display().to_string();
            let samples = ogel_service::task::spawn_blocking(move || flush_times(&volume)).await;
            measurements.flush = Some(Latency::new(target, samples.unwrap_or_else(|error| Err(error.into()))));
        }
        for peer in self.peers {
            let samples = timeout(PEER_TIMEOUT, connect_times(&peer)).await;
            measurements.round_trips.push(Latency::new(peer, samples.unwrap_or_else(|error| Err(error.into()))));
        }
        measurements
    }
}

/// Overwrites allocated blocks, so that no sample includes a metadata update.
fn flush_times(directory: &Path) -> io::Result<Vec<Duration>> {
    let path = directory.join(FILE_NAME);
    let file = File::create(&path)?;
    // The open file remains usable, and a crash leaves nothing behind.
    fs::remove_file(&path)?;
    file.write_all_at(&vec![0; SAMPLES * WRITE_BYTES], 0)?;
    file.sync_all()?;
    let sample = |number| {
        let start = Instant::now();
        file.write_all_at(&[1; WRITE_BYTES], (number * WRITE_BYTES) as u64)?;
        file.sync_data()?;
        Ok(start.elapsed())
    };
    (0..SAMPLES).map(sample).collect()
}

/// Finds the reachable address first, so that no sample includes a DNS lookup.
async fn connect_times(peer: &str) -> io::Result<Vec<Duration>> {
    let addresses: Vec<_> = lookup_host(peer).await?.collect();
    let address = TcpStream::connect(addresses.as_slice()).await?.peer_addr()?;
    let mut samples = Vec::new();
    for _ in 0..SAMPLES {
        let start = Instant::now();
        let _connection = TcpStream::connect(address).await?;
        samples.push(start.elapsed());
    }
    Ok(samples)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_target_has_a_median_or_an_error() {
        let directory = tempfile::tempdir().expect("a directory");
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let peers = vec![listener.local_addr().expect("an address").to_string(), "no port".into()];
        let measured = Targets { volume: Some(directory.path().into()), peers }.measure().await;
        let missing = Targets { volume: Some(directory.path().join("missing")), peers: Vec::new() }.measure().await;
        let all = measured.flush.iter().chain(&measured.round_trips).chain(&missing.flush);
        let outcomes: Vec<_> = all.map(|one| (one.median_us.is_some(), one.error.is_some())).collect();
        assert_eq!(outcomes, [(true, false), (true, false), (false, true), (false, true)]);
        assert_eq!(fs::read_dir(directory.path()).expect("a listing").count(), 0);
    }
}
