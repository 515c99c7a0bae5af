//! Protection domains, with the keys of their servers, and fault sets.

use std::collections::BTreeMap;

use mdm_api::command::{CommandResult, ObjectRef};
use mdm_api::error::ErrorCode;
use mdm_api::ids::{FaultSetId, KeyId, ProtectionDomainId};
use mdm_api::map::MapKey;
use mdm_api::model::{DomainKey, FaultSet, ProtectionDomain, Transport};

use super::name::{check_name, in_use};
use super::volume::{check_label, check_label_count};
use super::{Context, done, object, refuse};
use crate::replicated::limits::{DOMAIN_KEYS_MAX, FAULT_SETS_MAX, PROTECTION_DOMAINS_MAX};
use crate::replicated::state::State;

impl State {
    pub(super) fn add_domain(&mut self, name: &str, transport: Transport, secret: &[u8; 32]) -> CommandResult {
        check_name(name)?;
        if self.domains.values().any(|domain| domain.name == name) {
            return in_use("protection domain", name);
        }
        if self.domains.len() >= PROTECTION_DOMAINS_MAX {
            return refuse(ErrorCode::TooMany, "There are too many protection domains", "remove one first");
        }
        let id = ProtectionDomainId(self.ids.allocate());
        self.domains.insert(id, ProtectionDomain { id, name: name.to_owned(), transport, settings: BTreeMap::new() });
        self.touch(MapKey::ProtectionDomain(id));
        self.add_key(id, secret);
        object(id.0)
    }

    pub(super) fn rename_domain(&mut self, domain: &ObjectRef, name: &str) -> CommandResult {
        let id = self.find_domain(domain)?.id;
        check_name(name)?;
        if self.domains.values().any(|other| other.id != id && other.name == name) {
            return in_use("protection domain", name);
        }
        if let Some(domain) = self.domains.get_mut(&id) {
            domain.name = name.to_owned();
        }
        self.touch(MapKey::ProtectionDomain(id));
        object(id.0)
    }

    /// Connections that protect less end by themselves, as servers and clients follow the map.
    pub(super) fn set_transport(&mut self, domain: &ObjectRef, transport: Transport) -> CommandResult {
        let id = self.find_domain(domain)?.id;
        if let Some(domain) = self.domains.get_mut(&id).filter(|domain| domain.transport != transport) {
            domain.transport = transport;
            self.touch(MapKey::ProtectionDomain(id));
        }
        object(id.0)
    }

    /// Notes settings that change nothing here.
    pub(super) fn keep_settings(&mut self, domain: &ObjectRef, settings: &BTreeMap<String, String>) -> CommandResult {
        let domain = self.find_domain(domain)?;
        settings.iter().try_for_each(|(name, value)| check_label(name, value))?;
        let mut kept = domain.settings.clone();
        kept.extend(settings.clone());
        check_label_count(kept.len())?;
        let id = domain.id;
        if let Some(domain) = self.domains.get_mut(&id).filter(|domain| domain.settings != kept) {
            domain.settings = kept;
            self.touch(MapKey::ProtectionDomain(id));
        }
        object(id.0)
    }

    pub(super) fn remove_domain(&mut self, domain: &ObjectRef) -> CommandResult {
        let domain = self.find_domain(domain)?;
        let id = domain.id;
        let servers = self.sds.values().filter(|sds| sds.protection_domain == id).count();
        let pools = self.pools.values().filter(|pool| pool.protection_domain == id).count();
        let sets = self.fault_sets.values().filter(|set| set.protection_domain == id).count();
        if servers + pools + sets > 0 {
            return refuse(
                ErrorCode::ProtectionDomainNotEmpty,
                format!(
                    "Protection domain '{}' has {servers} SDSs, {pools} storage pools, {sets} fault sets",
                    domain.name
                ),
                "remove them first",
            );
        }
        if let Some(target) = self.targets().values().find(|target| target.protection_domain == id) {
            let message = format!("Protection domain '{}' has the NVMe target '{}'", domain.name, target.name);
            return refuse(ErrorCode::ProtectionDomainNotEmpty, message, "remove it first");
        }
        self.domains.remove(&id);
        self.add_tombstone(MapKey::ProtectionDomain(id));
        let keys: Vec<KeyId> = self.keys.values().filter(|key| key.protection_domain == id).map(|key| key.id).collect();
        self.drop_keys(&keys)?;
        object(id.0)
    }

    /// A new key for a protection domain; `at_once`: it is the only one from here on.
    pub(super) fn rotate_key_of(&mut self, domain: &ObjectRef, at_once: bool, context: &Context<'_>) -> CommandResult {
        let id = self.find_domain(domain)?.id;
        let held: Vec<KeyId> = self.keys.values().filter(|key| key.protection_domain == id).map(|key| key.id).collect();
        if held.len() >= DOMAIN_KEYS_MAX && !at_once {
            return refuse(
                ErrorCode::WrongState,
                format!("This protection domain already has {} valid keys", held.len()),
                "wait until the oldest expires, two hours after it was replaced",
            );
        }
        if at_once {
            self.drop_keys(&held)?;
        } else if let Some(newest) = held.last() {
            self.trust.replaced.insert(*newest, context.at_s);
        }
        self.add_key(id, context.random);
        object(id.0)
    }

    fn add_key(&mut self, domain: ProtectionDomainId, secret: &[u8; 32]) {
        let key = DomainKey { id: KeyId(self.ids.allocate()), protection_domain: domain, secret: *secret };
        self.touch(MapKey::DomainKey(key.id));
        self.keys.insert(key.id, key);
    }

    /// Another key takes the place of this one, if it is still the newest of its domain.
    pub(super) fn replace_key(&mut self, key: KeyId, context: &Context<'_>) -> CommandResult {
        let domain = self.keys.get(&key).map(|key| key.protection_domain);
        let newest = self.keys.values().rfind(|other| Some(other.protection_domain) == domain).map(|key| key.id);
        if let Some(domain) = domain.filter(|_| newest == Some(key)) {
            self.trust.replaced.insert(key, context.at_s);
            self.add_key(domain, context.random);
        }
        done()
    }

    pub(super) fn drop_keys(&mut self, keys: &[KeyId]) -> CommandResult {
        for key in keys {
            self.trust.replaced.remove(key);
            if self.keys.remove(key).is_some() {
                self.add_tombstone(MapKey::DomainKey(*key));
            }
        }
        done()
    }

    pub(super) fn add_fault_set(&mut self, name: &str, domain: Option<&ObjectRef>) -> CommandResult {
        check_name(name)?;
        let domain = self.find_domain_or_only(domain)?.id;
        if self.fault_sets.values().any(|set| set.protection_domain == domain && set.name == name) {
            return in_use("fault set", name);
        }
        if self.fault_sets.len() >= FAULT_SETS_MAX {
            return refuse(ErrorCode::TooMany, "There are too many fault sets", "remove one first");
        }
        let id = FaultSetId(self.ids.allocate());
        self.fault_sets.insert(id, FaultSet { id, name: name.to_owned(), protection_domain: domain });
        self.touch(MapKey::FaultSet(id));
        object(id.0)
    }

    pub(super) fn rename_fault_set(&mut self, set: &ObjectRef, name: &str) -> CommandResult {
        let (id, domain) = self.find_fault_set(set).map(|set| (set.id, set.protection_domain))?;
        check_name(name)?;
        let same = |set: &FaultSet| set.id != id && set.protection_domain == domain && set.name == name;
        if self.fault_sets.values().any(same) {
            return in_use("fault set", name);
        }
        if let Some(set) = self.fault_sets.get_mut(&id) {
            set.name = name.to_owned();
        }
        self.touch(MapKey::FaultSet(id));
        object(id.0)
    }

    pub(super) fn remove_fault_set(&mut self, set: &ObjectRef) -> CommandResult {
        let set = self.find_fault_set(set)?;
        let id = set.id;
        let servers = self.sds.values().filter(|sds| sds.fault_set == Some(id)).count();
        if servers > 0 {
            return refuse(
                ErrorCode::FaultSetNotEmpty,
                format!("Fault set '{}' has {servers} SDSs", set.name),
                "remove them first",
            );
        }
        self.fault_sets.remove(&id);
        self.add_tombstone(MapKey::FaultSet(id));
        object(id.0)
    }
}
