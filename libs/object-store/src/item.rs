//! What the object store holds, and under which names. Nothing else names a folder of it.
//!
//! ```text
//! identity.json                                    which store this is
//! probe/…                                          written and removed when a process starts
//! tenants/TENANT/generations/…                     claims of pageservers
//! tenants/TENANT/timelines/TIMELINE/manifest/…     which layers the timeline has
//! tenants/TENANT/timelines/TIMELINE/layers/…       pages
//! tenants/TENANT/timelines/TIMELINE/pg_control     what the timeline was created with
//! tenants/TENANT/timelines/TIMELINE/wal_prefix     the same
//! tenants/TENANT/timelines/TIMELINE/wal/…          whole WAL segments, by safekeepers
//! tenants/TENANT/timelines/TIMELINE/tails/…        beginnings of segments, by safekeepers
//! tenants/TENANT/timelines/TIMELINE/wal_floor/…    from where on its WAL is kept, by its pageserver
//! tenants/TENANT/keys/…, keys/…                    wrapped encryption keys of a project, and of the cluster
//! control/NAME/…                                   the catalog of a control plane
//! extensions/NAME/SHA256                           the extension bundles of that catalog
//! scrub/KEY                                        reports that the object KEY is missing or corrupt
//! backup-markers/…                                 which backups this store descends from, see `backup/src/rollback.rs`
//! behind/…                                         what is still read from a copy, see `behind.rs`
//! ```
//!
//! The names in the folders belong to those who write there: `pageserver/src/remote/layout.rs`, `safekeeper/src/archive/names.rs`,
//! `control-plane/catalog/src/copy.rs`.

pub mod wal;

use ogel_ids::{TenantId, TimelineId};

use crate::encryption::split_key_number;

/// Folder of the tenants.
pub const TENANTS: &str = "tenants";
const GENERATIONS: &str = "generations";
const TIMELINES: &str = "timelines";
/// Folder of the catalogs.
pub const CONTROL: &str = "control";
/// Directory of the extension bundles.
pub const EXTENSIONS: &str = "extensions";
/// Directory of encryption keys, at the top level and in each tenant.
pub const KEYS: &str = "keys";
/// Directory of the damage reports.
pub const SCRUB: &str = "scrub";
const BUNDLE_REFERENCE: &str = "bundle-";
const PROBE: &str = "probe";
/// The object that says which store this is.
pub(crate) const IDENTITY: &str = "identity.json";

/// A kind of object. Whoever goes through a store matches all of them: so a new kind is judged there before it compiles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Item {
    /// Which store this is. Never removed.
    Identity,
    /// Left by a process that died while it tried what the store promises. Garbage.
    Probe,
    /// A pageserver's claim of a tenant. Never removed.
    Claim,
    /// A base or an edit of a timeline's manifest.
    Manifest,
    /// Pages of a timeline, named by its manifest.
    Layer,
    /// `pg_control` of a new timeline.
    ControlFile,
    /// The first WAL of a new timeline.
    WalPrefix,
    /// A whole WAL segment. No manifest names it, and it may be the only copy.
    Segment,
    /// The beginning of a WAL segment. No manifest names it, and it may be the only copy.
    Tail,
    /// From where on a timeline's WAL is kept.
    WalFloor,
    /// Projects and what they have, as a control plane wrote them down.
    Catalog,
    /// The files of an added extension, named by a catalog. Never encrypted.
    Extension,
    /// A wrapped encryption key, the announcement that keys have changed, or the marker of an erasure.
    Key,
    /// The scrub's record of an object that it could not repair.
    DamageReport,
}

impl Item {
    /// What a timeline has.
    pub const OF_TIMELINES: [Item; 7] =
        [Item::Manifest, Item::Layer, Item::ControlFile, Item::WalPrefix, Item::Segment, Item::Tail, Item::WalFloor];

    /// Its folder, or the name of the only object of this kind.
    const fn place(self) -> &'static str {
        match self {
            Item::Identity => IDENTITY,
            Item::Probe => PROBE,
            Item::Claim => GENERATIONS,
            Item::Manifest => "manifest",
            Item::Layer => "layers",
            Item::ControlFile => "pg_control",
            Item::WalPrefix => "wal_prefix",
            Item::Segment => "wal",
            Item::Tail => "tails",
            Item::WalFloor => "wal_floor",
            Item::Catalog => CONTROL,
            Item::Extension => EXTENSIONS,
            Item::Key => KEYS,
            Item::DamageReport => SCRUB,
        }
    }

    /// Where a timeline has its objects of this kind: a folder, or the object when there is only one.
    pub fn of_timeline(self, tenant: TenantId, id: TimelineId) -> String {
        format!("{}/{}", timeline(tenant, id), self.place())
    }

    /// The kind of the object with this key; none when nothing of ours has such a key.
    pub fn of(key: &str) -> Option<Item> {
        let parts: Vec<&str> = split_key_number(key).0.split('/').collect();
        match parts[..] {
            [IDENTITY] => Some(Item::Identity),
            [PROBE, _] => Some(Item::Probe),
            [TENANTS, _, GENERATIONS, _] => Some(Item::Claim),
            [KEYS, _] | [TENANTS, _, KEYS, _] => Some(Item::Key),
            [SCRUB, _, ..] => Some(Item::DamageReport),
            [CONTROL, _, _] => Some(Item::Catalog),
            [EXTENSIONS, _, _] => Some(Item::Extension),
            [TENANTS, _, TIMELINES, _, place, ref name @ ..] => Item::OF_TIMELINES.into_iter().find(|item| {
                let is_alone = matches!(item, Item::ControlFile | Item::WalPrefix);
                item.place() == place && name.len() == usize::from(!is_alone)
            }),
            _ => None,
        }
    }
}

/// An object to try the store with.
pub fn probe(name: &str) -> String {
    format!("{PROBE}/{name}")
}

/// Folder of a control plane's catalog.
pub fn catalog(name: &str) -> String {
    format!("{CONTROL}/{name}")
}

/// The object that records that a catalog needs the extension bundle with this ID. It contains the bundle's key.
pub fn bundle_reference(catalog_name: &str, id: &str) -> String {
    format!("{}/{BUNDLE_REFERENCE}{id}", catalog(catalog_name))
}

/// The bundle's ID, if `key` is a [`bundle_reference`].
pub fn referenced_bundle(key: &str) -> Option<&str> {
    key.rsplit('/').next()?.strip_prefix(BUNDLE_REFERENCE).filter(|_| Item::of(key) == Some(Item::Catalog))
}

/// Folder of a tenant's claims.
pub fn claims(tenant: TenantId) -> String {
    format!("{TENANTS}/{tenant}/{GENERATIONS}")
}

/// Folder of a tenant's timelines.
pub fn timelines(tenant: TenantId) -> String {
    format!("{TENANTS}/{tenant}/{TIMELINES}")
}

/// Folder of everything that a timeline has.
pub fn timeline(tenant: TenantId, id: TimelineId) -> String {
    format!("{}/{id}", timelines(tenant))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_tells_its_kind() {
        let (tenant, id) = (TenantId::from_bytes([1; 16]), TimelineId::from_bytes([2; 16]));
        for item in Item::OF_TIMELINES {
            let (alone, folder) = (item.of_timeline(tenant, id), format!("{}/x", item.of_timeline(tenant, id)));
            let found = [Item::of(&alone), Item::of(&folder)];
            let is_alone = matches!(item, Item::ControlFile | Item::WalPrefix);
            assert_eq!(found, if is_alone { [Some(item), None] } else { [None, Some(item)] });
        }
        assert_eq!(Item::of(&format!("{}/00000001", claims(tenant))), Some(Item::Claim));
        assert_eq!(Item::of(&format!("{}/x", catalog("main"))), Some(Item::Catalog));
        assert_eq!([IDENTITY, &probe("x")].map(Item::of), [Some(Item::Identity), Some(Item::Probe)]);
        for foreign in ["", "tenants", "other/1/generations/2", "tenants/1/timelines/2/new/3", "tenants/1/wal/3"] {
            assert_eq!(Item::of(foreign), None, "{foreign}");
        }
    }

    /// Stores that exist have these names.
    #[test]
    fn names_never_change() {
        let (tenant, id) = (TenantId::from_bytes([1; 16]), TimelineId::from_bytes([2; 16]));
        let folder = format!("tenants/{}/timelines/{}", "01".repeat(16), "02".repeat(16));
        let places = ["manifest", "layers", "pg_control", "wal_prefix", "wal", "tails", "wal_floor"];
        assert_eq!(
            Item::OF_TIMELINES.map(|item| item.of_timeline(tenant, id)),
            places.map(|place| format!("{folder}/{place}"))
        );
        assert_eq!(claims(tenant), format!("tenants/{}/generations", "01".repeat(16)));
        assert_eq!([IDENTITY, &catalog("main")], ["identity.json", "control/main"]);
    }
}
