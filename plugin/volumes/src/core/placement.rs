//! The choice of a pool for a new volume.

use mdm_api::command::{StoragePoolView, SystemView};
use mdm_api::model::StoragePool;

use super::options::{BadOption, Given};

/// What the configuration says for volumes that say nothing.
#[derive(Clone, Debug, Default)]
pub struct Defaults {
    /// Pool, by name or id.
    pub pool: Option<String>,
    /// Protection domain, by name or id.
    pub protection_domain: Option<String>,
}

impl Defaults {
    fn pool_is(&self, pool: &StoragePool) -> bool {
        self.pool.as_deref().is_none_or(|wanted| is_pool(wanted, pool))
    }

    fn domain_is(&self, view: &SystemView, pool: &StoragePool) -> bool {
        self.protection_domain.as_deref().is_none_or(|wanted| is_in_domain(wanted, view, pool))
    }

    /// The key and the value of a default that no pool of the system fits, such as a misspelt one.
    pub fn unknown(&self, view: &SystemView) -> Option<(&'static str, &str)> {
        let some = |fits: &dyn Fn(&StoragePool) -> bool| view.storage_pools.iter().any(|pool| fits(&pool.pool));
        if !some(&|pool| self.pool_is(pool)) {
            return Some(("default_pool", self.pool.as_deref()?));
        }
        let domain = self.protection_domain.as_deref()?;
        (!some(&|pool| self.domain_is(view, pool))).then_some(("default_protection_domain", domain))
    }
}

fn is_pool(wanted: &str, pool: &StoragePool) -> bool {
    wanted == pool.name || wanted == pool.id.to_string()
}

fn is_in_domain(wanted: &str, view: &SystemView, pool: &StoragePool) -> bool {
    let domain = view.protection_domains.iter().find(|domain| domain.id == pool.protection_domain);
    domain.is_some_and(|domain| wanted == domain.name || wanted == domain.id.to_string())
}

/// True if the pool is what the options ask for.
pub fn matches(view: &SystemView, pool: &StoragePool, given: &Given) -> bool {
    given.get("pool").is_none_or(|wanted| is_pool(wanted, pool))
        && given.copies().is_none_or(|wanted| wanted == pool.copies)
        && given.get("protection-domain").is_none_or(|wanted| is_in_domain(wanted, view, pool))
}

/// The pool for a new volume: what the options leave, narrowed by the defaults where that leaves something, then the one
/// with the most room.
pub fn choose<'a>(view: &'a SystemView, given: &Given, defaults: &Defaults) -> Result<&'a StoragePool, BadOption> {
    let fitting: Vec<&StoragePoolView> =
        view.storage_pools.iter().filter(|pool| matches(view, &pool.pool, given)).collect();
    if fitting.is_empty() {
        return Err(BadOption(nothing_fits(view, given)));
    }
    let preferred: Vec<&StoragePoolView> = fitting
        .iter()
        .copied()
        .filter(|pool| defaults.pool_is(&pool.pool) && defaults.domain_is(view, &pool.pool))
        .collect();
    let candidates = if preferred.is_empty() { fitting } else { preferred };
    let best = candidates.into_iter().max_by_key(|pool| (pool.free_for_data(), std::cmp::Reverse(pool.pool.id)));
    best.map(|pool| &pool.pool).ok_or_else(|| BadOption(nothing_fits(view, given)))
}

fn nothing_fits(view: &SystemView, given: &Given) -> String {
    let asked = ["pool", "protection-domain", "copies"];
    let asked: Vec<String> =
        asked.iter().filter_map(|name| given.get(name).map(|value| format!("{name}={value}"))).collect();
    let pools: Vec<String> =
        view.storage_pools.iter().map(|pool| format!("{} ({} copies)", pool.pool.name, pool.pool.copies)).collect();
    if pools.is_empty() {
        return "the system has no storage pool: create one with `scli storage-pool add`".to_owned();
    }
    format!("no storage pool has {}; available pools: {}", asked.join(" and "), pools.join(", "))
}
