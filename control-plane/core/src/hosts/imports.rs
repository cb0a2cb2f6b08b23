//! Requests to hosts about imports.

use axum::body::Bytes;
use control_plane_catalog::problem::Problem;
use ogel_import_api::{
    UploadSize,
    job::{self, ImportOrder, JobStatus},
    masking_job::{PrepareMasking, SourceDatabases},
};

use super::Hosts;

impl Hosts {
    pub async fn order_import(&self, host: &str, id: &str, order: &ImportOrder) -> Result<JobStatus, Problem> {
        self.answer(host, self.http.put(host, &job::path(id), order)).await
    }

    pub async fn import_status(&self, host: &str, id: &str) -> Result<JobStatus, Problem> {
        self.answer(host, self.http.get(host, &job::path(id))).await
    }

    /// Creates the role that reads a temporary compute for masking.
    pub async fn prepare_masking(&self, id: &str, verifier: String) -> Result<SourceDatabases, Problem> {
        let (host, path) = self.place(id, "/prepare_masking")?;
        self.answer(&host, self.http.post(&host, &path, &PrepareMasking { verifier })).await
    }

    pub async fn upload_part(&self, host: &str, id: &str, offset: u64, part: Bytes) -> Result<UploadSize, Problem> {
        self.answer(host, self.http.put_bytes(host, &format!("{}/file?offset={offset}", job::path(id)), part)).await
    }

    /// A host that is down deletes the import's files when it starts.
    pub async fn remove_import(&self, host: &str, id: &str) {
        if let Err(problem) = self.answer(host, self.http.delete_if_found(host, &job::path(id))).await {
            tracing::warn!(host, import = id, reason = problem.message, "could not remove an import from its host");
        }
    }

    /// The given host, or another if it is lost.
    pub fn host_or_substitute(&self, host: &str) -> String {
        let (placement, now) = (self.placement.lock(), self.now());
        let available: Vec<_> =
            placement.hosts(now).into_iter().map(|(one, _)| one).filter(|one| !placement.is_lost(one, now)).collect();
        available.iter().find(|one| *one == host).or(available.first()).map_or_else(|| host.to_owned(), Clone::clone)
    }
}
