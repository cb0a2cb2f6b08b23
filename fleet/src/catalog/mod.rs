//! Projects and what they have: their ids, their names, and which branch may go.

pub mod branches;
pub mod deletions;
pub mod ids;
pub mod names;
