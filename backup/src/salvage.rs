//! Decides what a restore can still use when objects are corrupt or missing. Pure.

use std::collections::BTreeSet;

use ogel_ids::TimelineId;
use ogel_object_store::{
    encryption::{KeyName, Scope},
    item::Item,
};

use super::inventory::{Defects, Inventory};

#[derive(Default)]
pub struct Salvage {
    /// Timelines that cannot be opened.
    pub unusable: BTreeSet<TimelineId>,
    /// The numbers of the lost encryption keys. A timeline that uses one cannot be opened either.
    pub lost_keys: BTreeSet<(Scope, u32)>,
    /// Keys of the claims that must be written again, because a tenant's claims have no gaps.
    pub claims: Vec<String>,
}

/// Removes the unusable objects from the inventory, and adds a problem for each defect. The new store has the `corrupt`
/// objects, but not the `unavailable` ones.
pub fn salvage(inventory: &mut Inventory, corrupt: &Defects, unavailable: &Defects) -> Salvage {
    // A later backup may have replaced what was corrupt when this one was made.
    inventory.problems.retain(|problem| !inventory.corrupt.keys().any(|key| problem.starts_with(key)));
    let mut salvage = Salvage::default();
    for (key, defect) in corrupt.iter().chain(unavailable) {
        let mut entries = inventory.tenants.values_mut().flat_map(|tenant| &mut tenant.timelines);
        let effect = match (Item::of(key), entries.find(|(_, entry)| entry.objects.contains_key(key))) {
            (Some(Item::Catalog), _) => {
                let directory = key.trim_end_matches(|letter| letter != '/');
                inventory.control.retain(|other, _| !other.starts_with(directory) || other < key);
                "the names and settings in this and all later catalog objects are omitted"
            }
            (Some(Item::Extension), _) => {
                inventory.control.remove(key);
                "this extension must be added again, and `ogel status` names it"
            }
            (Some(Item::Key), _) => {
                inventory.keys.remove(key);
                let Some(lost) = KeyName::parse(key) else { continue };
                let mut left = inventory.keys.keys().filter_map(|name| KeyName::parse(name));
                if left.any(|name| (name.scope, name.id) == (lost.scope, lost.id)) {
                    continue; // another operator key wraps it too
                }
                salvage.lost_keys.insert((lost.scope, lost.id.number));
                match lost.scope {
                    Scope::Cluster => "the catalog objects that use this encryption key cannot be decrypted",
                    Scope::Tenant(tenant) if inventory.tenants.contains_key(&tenant) => {
                        "this encryption key was erased or lost, and any branch that uses it is omitted"
                    }
                    Scope::Tenant(_) => continue,
                }
            }
            (Some(Item::Claim), _) => {
                salvage.claims.push(key.clone());
                "it is created again, and no data is affected"
            }
            (Some(Item::Layer | Item::ControlFile | Item::WalPrefix | Item::WalFloor), _)
                if corrupt.contains_key(key) =>
            {
                "it is restored as it is, and reading the corrupt part fails"
            }
            (Some(Item::Segment | Item::Tail | Item::WalFloor), Some((_, entry))) => {
                entry.objects.remove(key);
                "it is omitted, along with all later commits that are not in layer files"
            }
            (_, owner) => {
                salvage.unusable.extend(owner.map(|(timeline, _)| *timeline));
                "its timeline is omitted"
            }
        };
        inventory.problems.push(format!("{key} {defect}: {effect}"));
    }
    salvage
}
