//! Some commands have a short form, which stored logs hold and callers may send. The leader proposes only the full form.

use mdm_api::address::AddressRole;
use mdm_api::command::AdminCommand as Admin;
use mdm_api::health::Media;
use mdm_api::layout::LayoutKind;
use mdm_api::model::Transport;
use mdm_api::policy::{PolicyChange, PolicyUpdate};

/// The command in its full form. It has the same effect, except that a domain gets the present default transport.
pub(super) fn of(command: Admin) -> Admin {
    match command {
        Admin::AddProtectionDomain { name } => {
            Admin::AddProtectionDomainWith { name, transport: Transport::OF_NEW_DOMAINS }
        }
        Admin::AddStoragePool { name, protection_domain, copies, min_isr, pg_count } => {
            let (media, layout) = (Media::Ssd, LayoutKind::Striped);
            Admin::AddStoragePoolOfMedia { name, protection_domain, copies, min_isr, pg_count, media, layout }
        }
        Admin::SetStoragePool { storage_pool, copies, min_isr, rebuild } => {
            let (media, discard, compress, pack_after_s) = (None, None, None, None);
            Admin::ConfigureStoragePool {
                storage_pool,
                copies,
                min_isr,
                rebuild,
                media,
                discard,
                compress,
                pack_after_s,
                layout: None,
                accepts_no_spare: false,
            }
        }
        Admin::AddSds { name, protection_domain, fault_set, addresses } => {
            let addresses = addresses.into_iter().map(|address| (address, AddressRole::All)).collect();
            Admin::AddSdsWithRoles { name, protection_domain, fault_set, addresses }
        }
        Admin::ChangePolicy { policy, change: PolicyChange::Set { every_s, at_s, keep, label } } => {
            let update = PolicyUpdate::basic(every_s, at_s, keep, label);
            Admin::ChangePolicy { policy, change: PolicyChange::Update(Box::new(update)) }
        }
        command => command,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    #[test]
    fn the_full_form_of_a_command_has_the_effect_of_the_short_one() {
        let (name, domain) = (|| "new".to_owned(), || Some("new".into()));
        let [mut short, mut full] = [(); 2].map(|()| World::empty());
        let add = Admin::AddProtectionDomainWith { name: name(), transport: Transport::Tls };
        assert_eq!(of(Admin::AddProtectionDomain { name: name() }), add);
        assert_eq!(full.admin(add.clone()).unwrap(), short.admin(add).unwrap());
        for command in [
            Admin::AddSds {
                name: name(),
                protection_domain: domain(),
                fault_set: None,
                addresses: vec!["h:7072".to_owned()],
            },
            Admin::AddStoragePool { name: name(), protection_domain: domain(), copies: 2, min_isr: 0, pg_count: 8 },
            Admin::SetStoragePool { storage_pool: "new".into(), copies: 3, min_isr: 0, rebuild: None },
        ] {
            assert_ne!(of(command.clone()), command);
            assert_eq!(full.admin(of(command.clone())).unwrap(), short.admin(command).unwrap());
            assert_eq!(full.state.to_bytes(), short.state.to_bytes());
        }
    }
}
