//! How descriptions of HTTP interfaces show these types.

use utoipa::{
    PartialSchema, ToSchema,
    openapi::{
        RefOr,
        schema::{ObjectBuilder, Schema, Type},
    },
};

use crate::{CandidateId, FolderId, Generation, Lsn, NodeId, ObjectStoreId, StoreUuid, TenantId, Term, TimelineId};

macro_rules! shown {
    ($kind:ident, $pattern:expr, $example:literal: $($name:ident)*) => { $(
        impl PartialSchema for $name {
            fn schema() -> RefOr<Schema> {
                let pattern: Option<&str> = $pattern;
                ObjectBuilder::new().schema_type(Type::$kind).pattern(pattern).examples([$example]).into()
            }
        }

        impl ToSchema for $name {}
    )* };
}

shown!(String, Some("^[0-9a-fA-F]{32}$"), "9b2c6f0c5a5e4c0f8d1e2f3a4b5c6d7e":
    CandidateId FolderId ObjectStoreId StoreUuid TenantId TimelineId);
shown!(String, Some("^[0-9a-fA-F]{1,8}/[0-9a-fA-F]{1,8}$"), "0/16B3740": Lsn);
shown!(Integer, None, 1: Generation NodeId Term);
