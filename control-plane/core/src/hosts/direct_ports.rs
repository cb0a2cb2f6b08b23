//! The computes behind direct ports. Their host names them after their branches.

use std::{
    collections::{BTreeMap, HashMap},
    io::ErrorKind,
    time::Duration,
};

use control_plane_catalog::problem::Problem;
use ogel_api::{
    client,
    doors::{Door, DoorAction, Doors, WantedDoor, WantedDoors},
    host::Compute,
};
use ogel_service::http::ApiError;
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{ANSWER_TIMEOUT, Hosts};

/// A host that has just been killed closes its port within this time.
const EXIT_TIME: Duration = Duration::from_millis(50);
/// A new host responds only after the computes of the previous one have exited.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

impl Hosts {
    pub fn name_doors(&self, names: HashMap<String, String>) {
        self.doors.lock().names = names;
    }

    pub(crate) fn door_name(&self, id: &str) -> Option<String> {
        self.doors.lock().names.get(id).cloned()
    }

    /// Whether this endpoint has a direct port.
    pub fn is_door(&self, id: &str) -> bool {
        self.doors.lock().names.contains_key(id)
    }

    /// Gives a compute the ID of its endpoint. A point-in-time query has none.
    pub(super) fn with_endpoint_id(&self, compute: Compute) -> Option<Compute> {
        Some(Compute { id: self.endpoint_of_door(&compute.id)?, ..compute })
    }

    pub(super) fn endpoint_of_door(&self, name: &str) -> Option<String> {
        self.doors.lock().names.iter().find(|(_, own)| *own == name).map(|(id, _)| id.clone())
    }

    fn door_host(&self) -> &str {
        self.first.as_deref().unwrap_or_default()
    }

    /// Whether no host process exists, as opposed to one that hangs.
    pub async fn is_door_host_down(&self) -> bool {
        let connected = timeout(ANSWER_TIMEOUT, TcpStream::connect(self.door_host())).await;
        matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
    }

    /// Sends the list if it has changed or the host lacks it. Returns the computes by name; none if the host is down.
    pub async fn sync_doors(
        &self,
        wanted: &BTreeMap<String, WantedDoor>,
        has_changed: bool,
    ) -> Result<BTreeMap<String, Door>, Problem> {
        let mut result = self.try_sync_doors(wanted, has_changed).await;
        if result.is_err() {
            sleep(EXIT_TIME).await;
            result = if self.is_door_host_down().await {
                Ok(Doors::default())
            } else {
                self.try_sync_doors(wanted, true).await
            };
        }
        let reported = result?;
        self.doors.lock().change = reported.change;
        Ok(reported.doors)
    }

    pub(crate) async fn read_doors(&self, timeout: Duration) -> Result<Doors, ApiError> {
        self.http.within(timeout).get(self.door_host(), "/v1/doors").await
    }

    async fn try_sync_doors(
        &self,
        wanted: &BTreeMap<String, WantedDoor>,
        has_changed: bool,
    ) -> Result<Doors, ApiError> {
        // The list is never queued at a host that hangs, where it could overtake a later one.
        let reported = self.read_doors(LIST_TIMEOUT).await?;
        if !has_changed && reported.doors.keys().eq(wanted.keys()) {
            return Ok(reported);
        }
        self.http.put(self.door_host(), "/v1/doors", &WantedDoors { doors: wanted.clone() }).await
    }

    /// Returns when the host has started or stopped a compute since its last report; never if it does not respond.
    pub async fn until_doors_change(&self) {
        let path = format!("/v1/doors?after={}", self.doors.lock().change);
        match self.http.get::<Doors>(self.door_host(), &path).await {
            Ok(reported) => self.doors.lock().change = reported.change,
            Err(_) => std::future::pending().await,
        }
    }

    /// Acts on a compute, given the id of its endpoint or its name.
    pub async fn order_door(&self, id: &str, action: DoorAction, because: &str) -> Result<Door, Problem> {
        let name = self.door_name(id).unwrap_or_else(|| id.to_owned());
        let ordered = client::doors::order(&self.http, self.door_host(), &name, action, because).await;
        ordered.map_err(|refusal| Problem::not_now(refusal.error))
    }

    /// Deletes the kept file cache of a suspended compute that has a direct port.
    pub async fn delete_local_cache(&self, id: &str) -> Result<(), Problem> {
        let name = self.door_name(id).unwrap_or_else(|| id.to_owned());
        let path = format!("{}/{name}", ogel_api::host::KEPT_CACHES_PATH);
        Ok(self.http.delete::<serde::de::IgnoredAny>(self.door_host(), &path).await.map(drop)?)
    }
}
