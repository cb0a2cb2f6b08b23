//! What a policy for waking and sleeping costs and spares.
//!
//! - [`lives`]: what databases are used for.
//! - [`policies`]: who decides.
//! - [`month`]: what comes of it.
//! - [`replay`]: the same for databases that there are.
//!
//! [`pageservers`] is a simulation of its own: months of pageservers that fail, fill up and return.

pub mod lives;
pub mod month;
pub mod pageservers;
pub mod policies;
pub mod replay;
