//! The cluster whose extensions a command changes.

use crate::{
    client::Ended,
    cluster::Cluster,
    layout::Layout,
    platform::{self, Api},
    protocol::Request,
};

pub struct Place<'a> {
    pub layout: &'a Layout,
    /// None for a remote cluster, which cannot build from source.
    pub local: Option<Cluster>,
    /// None while a local cluster is stopped.
    pub api: Option<Api>,
}

impl<'a> Place<'a> {
    /// A local cluster precedes the one at which the user is logged in.
    pub async fn find(layout: &'a Layout) -> anyhow::Result<Self> {
        if !layout.config().exists() && platform::Place::find()?.is_some() {
            return Ok(Self { layout, local: None, api: Some(Api::open(layout).await?) });
        }
        let local = Some(Cluster::load_existing(layout)?);
        let api = match Api::of_folder(layout, &Request::ControlPlane).await {
            Err(error) if matches!(error.downcast_ref(), Some(Ended::Before(_))) => None,
            api => Some(api?),
        };
        Ok(Self { layout, local, api })
    }
}
