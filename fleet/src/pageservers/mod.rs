//! Which pageserver serves which project. Times are counted from any fixed moment.
//!
//! The newest claim in the object store says who owns a tenant. All that is kept here is a belief about those claims,
//! which is checked before it is first used and whenever a pageserver says something that does not fit it.
//!
//! - [`roster`]: which pageservers there are, and which of them are lost.
//! - [`ledger`]: who serves each tenant, where a tenant goes that nobody serves, and what is left to mend.
//! - [`moves`]: the steps of a move.
//! - [`secondaries`]: the pageservers that keep warm copies for a failover.
//! - `balance`: the moves that drain, fill and relieve a pageserver.

mod balance;
pub mod ledger;
pub mod moves;
pub mod roster;
pub mod secondaries;
#[cfg(test)]
mod tests;
