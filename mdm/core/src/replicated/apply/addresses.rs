//! The addresses of data servers, and their roles.
//!
//! Always true: no change leaves a server without an address for other servers, or without one for clients.

use mdm_api::address::{AddressChange, AddressRole};
use mdm_api::command::{CommandResult, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::map::MapKey;
use mdm_api::model::Sds;

use super::name::check_addresses;
use super::{object, refuse};
use crate::replicated::rules::ADDRESS_ROLES;
use crate::replicated::state::State;
use crate::replicated::state::resolve::is_at;

impl State {
    pub(super) fn check_addresses_are_free(&self, addresses: &[String]) -> Result<(), CommandError> {
        let taken = |sds: &&Sds| addresses.iter().any(|address| sds.addresses.contains(address));
        let Some(other) = self.sds.values().find(taken) else { return Ok(()) };
        refuse(
            ErrorCode::InvalidArgument,
            format!("SDS '{}' is already at one of these addresses", other.name),
            "use another address or port",
        )
    }

    pub(super) fn change_sds_address(
        &mut self,
        sds: &ObjectRef,
        address: &str,
        change: AddressChange,
    ) -> CommandResult {
        let mut sds = self.find_sds(sds)?.clone();
        let address = if is_bare_ipv6(address) { format!("[{address}]") } else { address.to_owned() };
        match change {
            AddressChange::Add(role) => {
                let address = with_port(&sds, address);
                if sds.addresses.contains(&address) {
                    let problem = format!("SDS '{}' already has the address {address}", sds.name);
                    return refuse(ErrorCode::InvalidArgument, problem, "`scli sds set-address` changes its role");
                }
                self.check_addresses_are_free(std::slice::from_ref(&address))?;
                sds.addresses.push(address.clone());
                check_addresses(&sds.addresses)?;
                set_role(&mut sds, address, role);
            }
            AddressChange::SetRole(role) => {
                let address = find_address(&sds, &address)?;
                set_role(&mut sds, address, role);
            }
            AddressChange::Remove => {
                let address = find_address(&sds, &address)?;
                sds.addresses.retain(|own| *own != address);
                sds.address_roles.remove(&address);
            }
        }
        check_roles(&sds)?;
        let id = sds.id;
        self.sds.insert(id, sds);
        self.touch(MapKey::Sds(id));
        object(id.0)
    }
}

/// A server has started and listens at these addresses. If one is new, the server has moved, and they replace the former ones.
pub(super) fn note_listeners(sds: &mut Sds, listeners: &[String], log_rules: u16) {
    let is_known = log_rules >= ADDRESS_ROLES && listeners.iter().all(|address| sds.addresses.contains(address));
    if listeners.is_empty() || is_known {
        return;
    }
    sds.addresses = listeners.to_vec();
    sds.address_roles.retain(|address, _| listeners.contains(address));
    if check_roles(sds).is_err() {
        sds.address_roles.clear();
    }
}

pub(super) fn set_role(sds: &mut Sds, address: String, role: AddressRole) {
    match role {
        AddressRole::All => sds.address_roles.remove(&address),
        _ => sds.address_roles.insert(address, role),
    };
}

pub(super) fn check_roles(sds: &Sds) -> Result<(), CommandError> {
    let mut callers = [AddressRole::Servers, AddressRole::Clients].into_iter();
    let Some(callers) = callers.find(|callers| sds.addresses_for(*callers).next().is_none()) else { return Ok(()) };
    refuse(
        ErrorCode::InvalidArgument,
        format!("SDS '{}' would have no address for {}", sds.name, callers.word()),
        format!("first add an address with the role all or {}", callers.word()),
    )
}

fn is_bare_ipv6(text: &str) -> bool {
    text.matches(':').count() >= 2 && text.chars().all(|letter| letter.is_ascii_hexdigit() || ":.".contains(letter))
}

fn with_port(sds: &Sds, address: String) -> String {
    let has_port = address.contains(':') && !address.ends_with(']');
    match sds.addresses.first().and_then(|first| first.rsplit_once(':')) {
        Some((_, port)) if !has_port => format!("{address}:{port}"),
        _ => address,
    }
}

fn find_address(sds: &Sds, text: &str) -> Result<String, CommandError> {
    let found: Vec<&String> = sds.addresses.iter().filter(|address| is_at(address, text)).collect();
    let problem = match found[..] {
        [only] => return Ok(only.clone()),
        [] => "has no address",
        _ => "has several addresses at",
    };
    let remedy = format!("give one of {}", sds.addresses.join(", "));
    refuse(ErrorCode::InvalidArgument, format!("SDS '{}' {problem} {text}", sds.name), remedy)
}

#[cfg(test)]
mod tests {
    use mdm_api::address::AddressChange::{Add, Remove, SetRole};
    use mdm_api::address::AddressRole::{All, Clients, Servers};
    use mdm_api::command::AdminCommand;

    use super::*;
    use crate::testing::{World, id};

    fn server(world: &World) -> &Sds {
        world.state.sds().values().next().unwrap()
    }

    fn change(world: &mut World, address: &str, change: AddressChange) -> Result<(), String> {
        let command = AdminCommand::ChangeSdsAddress { sds: id(server(world).id.0), address: address.into(), change };
        world.admin(command).map(drop).map_err(|error| error.message)
    }

    fn used_by(sds: &Sds, callers: AddressRole) -> Vec<&str> {
        sds.addresses_for(callers).map(String::as_str).collect()
    }

    #[test]
    fn servers_and_clients_each_keep_an_address() {
        let mut world = World::new(2, 1, 2, 8);
        let first = server(&world).addresses[0].clone();
        let second = first.replace("127.0.0.1", "[fd00::1]");
        assert!(change(&mut world, &first, SetRole(Servers)).unwrap_err().ends_with("no address for clients"));
        change(&mut world, "fd00::1", Add(Clients)).unwrap();
        change(&mut world, "127.0.0.1", SetRole(Servers)).unwrap();
        assert_eq!(used_by(server(&world), Servers), [&first]);
        assert_eq!(used_by(server(&world), Clients), [&second]);
        assert!(change(&mut world, &first, Remove).unwrap_err().ends_with("no address for servers"));
        change(&mut world, "fd00::1", SetRole(All)).unwrap();
        change(&mut world, &first, Remove).unwrap();
        assert_eq!((&server(&world).addresses[..], server(&world).address_roles.len()), (&[second][..], 0));
    }

    #[test]
    fn an_address_that_is_taken_unknown_or_malformed_is_refused() {
        let mut world = World::new(2, 1, 2, 8);
        let other = world.state.sds().values().last().unwrap().addresses[0].clone();
        assert!(change(&mut world, &other, Add(All)).unwrap_err().contains("already"));
        assert!(change(&mut world, "10.9.9.9", Remove).unwrap_err().contains("has no address"));
        for malformed in ["host:0", "host:port", "two words", ""] {
            assert!(change(&mut world, malformed, Add(All)).unwrap_err().contains("not a valid"), "{malformed}");
        }
        change(&mut world, "127.0.0.1:9", Add(All)).unwrap();
        assert!(change(&mut world, "127.0.0.1:9", Add(Clients)).unwrap_err().contains("already has the address"));
        assert!(change(&mut world, "127.0.0.1", Remove).unwrap_err().contains("several"));
    }

    #[test]
    fn a_wildcard_is_no_address() {
        let world = World::new(2, 1, 2, 8);
        for (address, is_accepted) in
            [("0.0.0.0", false), ("0.0.0.0:7072", false), ("::", false), ("[::]:7072", false), ("10.0.0.0", true)]
        {
            let add = AdminCommand::ChangeSdsAddress { sds: "sds1".into(), address: address.into(), change: Add(All) };
            assert_eq!(
                crate::answers::admit::person(&world.state, &Default::default(), 0, add).is_ok(),
                is_accepted,
                "{address}"
            );
        }
    }

    #[test]
    fn a_start_at_a_known_address_keeps_the_others_and_one_at_a_new_address_replaces_them() {
        let mut world = World::new(2, 1, 2, 8);
        change(&mut world, "10.0.1.1:7072", Add(Clients)).unwrap();
        let mut sds = server(&world).clone();
        let first = sds.addresses[0].clone();
        note_listeners(&mut sds, &[first], ADDRESS_ROLES);
        assert_eq!(&sds, server(&world));
        let moved = ["10.0.0.9:7072".to_owned(), "10.0.1.1:7072".to_owned()];
        note_listeners(&mut sds, &moved, ADDRESS_ROLES);
        assert_eq!((used_by(&sds, Servers), used_by(&sds, Clients).len()), (vec!["10.0.0.9:7072"], 2));
    }
}
