//! The tenants that there are, and what the catalog keeps of the ledger. It is written in batches: the claims are the
//! truth, so a lost batch costs a look at them.

use std::{future::ready, sync::Arc};

use control_plane_catalog::{
    pageservers::{Assignments, StoredMove, tenants},
    problem::Problem,
};
use fleet::pageservers::moves::Move;
use futures::{StreamExt, stream};
use jiff::Timestamp;
use ogel_ids::TenantId;

use super::{Pageservers, discovery::SharedNames};

/// Claims that are read at once.
const PARALLEL: usize = 16;

impl Pageservers {
    /// Reads the catalog. Where that knows no second pageserver, the settings' name is looked up once, so that the
    /// first request does not go to the wrong one.
    pub async fn load(&self) -> Result<(), Problem> {
        let saved = self.store.with_late_copy(Assignments::read).await?;
        {
            let (mut state, now) = (self.state.lock(), self.now());
            for (number, listing) in &saved.pageservers {
                state.ledger.roster.enter(*number, listing.clone(), now);
            }
            for (tenant, (number, is_pinned)) in &saved.served {
                state.ledger.enter(*tenant, *number, *is_pinned, now);
            }
            for (tenant, number) in &saved.secondaries {
                state.ledger.enable_secondary(*tenant, *number);
            }
            for (tenant, StoredMove { from, to, reason, began_at }) in &saved.moves {
                state.ledger.begin(*tenant, Move::new(*from, *to, *reason, now));
                state.began_at.insert(*tenant, *began_at);
            }
        }
        if !saved.pageservers.is_empty() {
            self.is_several.send_replace(true);
        } else if !self.is_several() {
            self.discover(&mut SharedNames::default()).await;
        }
        *self.saved.lock().await = Arc::new(saved);
        Ok(())
    }

    /// Writes what has changed, in one transaction.
    pub async fn save(&self, waits_for_copy: bool) -> Result<(), Problem> {
        let mut saved = self.saved.lock().await;
        let (old, new) = (saved.clone(), Arc::new(self.assignments()));
        if old != new {
            let written = new.clone();
            self.store.with_copy_if(waits_for_copy, move |tx| written.save(tx, &old)).await?;
            *saved = new;
        }
        Ok(())
    }

    fn assignments(&self) -> Assignments {
        let state = self.state.lock();
        let stored = |(tenant, one): (&TenantId, &Move)| {
            let began_at = state.began_at.get(tenant).copied().unwrap_or(Timestamp::UNIX_EPOCH);
            (*tenant, StoredMove { from: one.from, to: one.to, reason: one.reason, began_at })
        };
        Assignments {
            pageservers: state.ledger.roster.members().map(|(number, one)| (number, one.listing.clone())).collect(),
            served: state.ledger.placed().map(|(tenant, number, is_pinned)| (tenant, (number, is_pinned))).collect(),
            moves: state.ledger.moves().iter().map(stored).collect(),
            secondaries: state.ledger.secondaries().collect(),
        }
    }

    /// Forgets the tenants that are gone, and reads the claims of those whose pageserver is not known: they were made
    /// while there was only one.
    pub async fn scan_tenants(&self) -> Result<(), Problem> {
        let all = self.store.with_late_copy(tenants).await?;
        let readers = self.hosts.readers();
        let unknown: Vec<TenantId> = {
            let state = &mut *self.state.lock();
            let is_used = |tenant| state.leases.contains_key(&tenant) || readers.iter().any(|one| one.tenant == tenant);
            state.ledger.retain(|tenant| all.contains_key(&tenant) || is_used(tenant));
            all.into_keys().filter(|tenant| !state.ledger.knows(*tenant)).collect()
        };
        let looks = stream::iter(unknown).map(|tenant| async move {
            let asked = self.state.lock().ledger.whom_to_ask(tenant);
            let asked = asked
                .ok_or_else(|| Problem::not_now("no pageserver is responding; hint: see `ogel pageserver list`"))?;
            Ok(self.look(tenant, asked).await?)
        });
        // A damaged claim keeps no other from being read. When many fail, the rest would too.
        let failures = looks.buffer_unordered(PARALLEL).filter(|looked| ready(looked.is_err())).take(PARALLEL);
        failures.collect::<Vec<Result<(), Problem>>>().await.into_iter().collect()
    }
}
