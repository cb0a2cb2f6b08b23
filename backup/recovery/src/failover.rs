//! The marker that stops the original cluster, and the choice of its last backup (H98).

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use ogel_api::storage::restore::{NewestCopy, TAKEN_OVER, TakenOver};
use ogel_object_store::{Opening, StoreError, StoreMetrics};

/// Between two looks for the original's last copy.
const WAIT_PAUSE: Duration = Duration::from_secs(1);

/// The outcome of [`leave_marker`].
pub enum Marker {
    Written,
    /// The marker was certainly not written, for this reason.
    Refused(String),
}

/// A copy is final only for the marker that it came after. An earlier stop may have been taken back (H98).
pub fn since(number_before: u64, copy: NewestCopy) -> NewestCopy {
    NewestCopy { is_final: copy.is_final && copy.number > number_before, ..copy }
}

/// The error message for a repository that has another marker.
pub fn taken_already(url: &str, marker: &TakenOver) -> String {
    format!(
        "{} has already taken over from {url} at {}; nothing was changed here; hint: use that cluster or finish its \
         failover; if it is permanently lost, run `ogel restore {url}`",
        marker.by, marker.at
    )
}

/// Of two takeovers, the store lets only one create it. After an error, the outcome is unknown.
pub async fn leave_marker(opening: &Opening, own: &TakenOver) -> anyhow::Result<Marker> {
    let (store, url) = (opening.open(StoreMetrics::default())?, opening.url());
    let Err(error) = store.put_new(TAKEN_OVER, serde_json::to_vec(own)?).await else { return Ok(Marker::Written) };
    let unknown = "could not determine whether the failover marker was written to the backup repository; hint: repeat \
         the command";
    // A lock may refuse where the object is there already.
    let refusal = match store.get(TAKEN_OVER, 64 << 10).await {
        Ok(text) => match serde_json::from_slice::<TakenOver>(&text) {
            Ok(marker) if marker == *own => return Ok(Marker::Written),
            Ok(marker) => taken_already(url, &marker),
            Err(_) => format!(
                "{url} already contains a failover marker ({TAKEN_OVER}) from another cluster; nothing was changed \
                 here"
            ),
        },
        Err(StoreError::NotFound { .. }) if matches!(error, StoreError::Refused { .. }) => format!(
            "could not write the failover marker that stops the original cluster (nothing was changed): {error}; \
             hint: set OGEL_SECOND_… to credentials that can create objects, or stop the original cluster \
             manually and use `ogel restore`"
        ),
        Err(_) => return Err(error).context(unknown),
    };
    Ok(Marker::Refused(refusal))
}

/// The newest copy, now that the marker is there. With `wait_s` it is the original's last one, if that comes in time.
pub async fn last_copy(
    newest: impl AsyncFn(u64) -> anyhow::Result<NewestCopy>,
    number_before: u64,
    wait_s: Option<u64>,
    say: fn(&str),
) -> anyhow::Result<NewestCopy> {
    let (began, mut copy) = (Instant::now(), since(number_before, newest(0).await?));
    let Some(wait_s) = wait_s.filter(|_| !copy.is_final) else { return Ok(copy) };
    say("waiting for the original cluster to stop and take its final backup");
    while !copy.is_final {
        ensure!(
            began.elapsed().as_secs() < wait_s,
            "the original cluster did not take a final backup within {wait_s} s; it will still stop when it reads \
             the failover marker; hint: repeat the command to wait longer, or omit --wait to use the latest backup"
        );
        tokio::time::sleep(WAIT_PAUSE).await;
        copy = since(number_before, newest(copy.number).await?);
    }
    Ok(copy)
}
