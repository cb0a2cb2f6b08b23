//! Usage metering, prices and monthly budgets.

pub(crate) mod budget_review;
pub mod budgets;
pub(crate) mod compute_metering;
pub(crate) mod deleted_sizes;
pub mod hours;
pub(crate) mod meters;
pub(crate) mod prices;
pub(crate) mod storage_metering;
pub mod store_sizes;
