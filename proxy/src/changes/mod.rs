//! Streams of changes: clients that connect for replication.

use crate::{login::Failure, session::Session};

impl Session<'_> {
    /// A stream of changes has a server of its own: its pauses mean nothing.
    pub async fn stream_changes(&mut self) -> Result<(), Failure> {
        let pool = self.proxy.pools.of_one();
        let known = self.identity.target.take_place();
        let mut server = self.identity.server(self.proxy, &pool, known, true, Some(&mut self.stream)).await?;
        let key = self.proxy.cancels.add(server.welcome.process(), self.takes_long_key);
        key.leads_to(&server.address, server.welcome.key.clone());
        self.greet(&server.welcome.clone(), true, "", &key.bytes).await?;
        let mark = self.proxy.activity.join(&self.identity.target.endpoint, &self.identity.key.parameters);
        let (_, sent) = tokio::io::copy_bidirectional(&mut self.stream, &mut server.stream).await?;
        mark.hears(sent);
        Ok(())
    }
}
