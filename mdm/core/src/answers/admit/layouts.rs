//! Gives a new volume the default layout of its pool. The log gets a command that names the layout.

use mdm_api::command::AdminCommand as Admin;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::layout::LayoutKind;

use super::{journals, refuse};
use crate::{Observed, State};

/// A default is never the reason for a refusal: a volume that cannot be local is striped.
pub(super) fn decide(state: &State, observed: &Observed, command: Admin) -> Result<Admin, CommandError> {
    match command {
        Admin::AddStripedVolume { name, storage_pool, size_bytes, labels } => {
            Ok(Admin::AddVolume { name, storage_pool, size_bytes, labels })
        }
        Admin::AddVolume { name, storage_pool, size_bytes, labels } => {
            let is_local = state.find_pool_or_only(storage_pool.as_ref(), |_| true).is_ok_and(|pool| {
                pool.layout == LayoutKind::Local
                    && journals::check_local_tree(state, observed, pool, None, size_bytes).is_ok()
            });
            Ok(if is_local {
                let (near, band_bytes_max) = (None, None);
                Admin::AddLocalVolume { name, storage_pool, size_bytes, labels, near, band_bytes_max, or_striped: true }
            } else {
                Admin::AddVolume { name, storage_pool, size_bytes, labels }
            })
        }
        Admin::AddStoragePoolOfMedia { layout: LayoutKind::Local, .. }
        | Admin::ConfigureStoragePool { layout: Some(LayoutKind::Local), .. }
            if observed.versions.any_lacks(state, Feature::LocalVolumes) =>
        {
            let message =
                "Some hosts run a release without local volumes, so they could not use the new volumes of this pool";
            refuse(
                ErrorCode::WrongState,
                message.to_owned(),
                "upgrade all hosts to 0.6.0 or later; `scli status` shows the versions",
            )
        }
        other => Ok(other),
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::coding::{CodingChoice, CodingCommand};
    use mdm_api::command::CommandAnswer;
    use mdm_api::control::PeerRole;
    use mdm_api::layout::{BAND_BYTES_MIN, TREE_GROUPS};

    use super::*;
    use crate::answers::admit::by_servers;
    use crate::replicated::limits::LOCAL_COPIES_MAX;
    use crate::testing::{GIB, Live, World, local_volume};

    fn set_default(layout: LayoutKind) -> Admin {
        Admin::ConfigureStoragePool {
            storage_pool: "pool".into(),
            copies: 0,
            min_isr: 0,
            rebuild: None,
            media: None,
            discard: None,
            compress: None,
            pack_after_s: None,
            layout: Some(layout),
            accepts_no_spare: false,
        }
    }

    fn plain(name: &str) -> Admin {
        Admin::AddVolume { name: name.to_owned(), storage_pool: None, size_bytes: GIB, labels: Default::default() }
    }

    fn layout_after(live: &mut Live, command: Admin) -> LayoutKind {
        let logged = by_servers(&live.world.state, &live.observed, command).unwrap();
        let Ok(CommandAnswer::Volume { id, .. }) = live.world.admin(logged) else { panic!("no volume was added") };
        LayoutKind::of(&live.world.state.volumes[&id])
    }

    #[test]
    fn a_volume_gets_the_default_of_its_pool_unless_it_is_thick_or_has_a_layout() {
        let mut live = Live::new(World::new(4, 1, 2, 16));
        assert_eq!(layout_after(&mut live, plain("before")), LayoutKind::Striped);
        live.world.admin(set_default(LayoutKind::Local)).unwrap();
        live.pass(3000);
        assert_eq!(layout_after(&mut live, plain("db")), LayoutKind::Local);
        assert_eq!(layout_after(&mut live, plain("thick").thick_if(true)), LayoutKind::Striped);
        assert_eq!(layout_after(&mut live, plain("wide").with_layout(Some(LayoutKind::Striped))), LayoutKind::Striped);
        let (storage_pool, choice) = ("pool".into(), Some(CodingChoice::Auto));
        let coding = CodingCommand::Set { storage_pool, choice, code_after_s: None, accepts_no_spare: false };
        live.world.admin(Admin::Coding(coding)).unwrap();
        assert_eq!(layout_after(&mut live, plain("coded")), LayoutKind::Striped);
    }

    #[test]
    fn a_volume_beyond_the_journals_or_the_budget_is_striped_instead_of_refused() {
        let mut live = Live::new(World::new(3, 1, 3, 16));
        live.world.admin(set_default(LayoutKind::Local)).unwrap();
        let admitted_early = by_servers(&live.world.state, &live.observed, plain("early")).unwrap();
        assert!(matches!(admitted_early, Admin::AddLocalVolume { .. }));
        for number in 0..LOCAL_COPIES_MAX / TREE_GROUPS as usize {
            let mut wide = local_volume(&format!("v{number}"), GIB / 4, None);
            if let Admin::AddLocalVolume { band_bytes_max, .. } = &mut wide {
                *band_bytes_max = Some(BAND_BYTES_MIN);
            }
            live.world.admin(wide).unwrap();
        }
        assert_eq!(layout_after(&mut live, admitted_early), LayoutKind::Striped);
        assert_eq!(layout_after(&mut live, plain("late")), LayoutKind::Striped);
    }

    #[test]
    fn the_default_is_not_local_while_any_host_is_old() {
        let mut live = Live::new(World::new(3, 1, 2, 16));
        let client = PeerRole::Sdc(live.world.add_sdc(1));
        let server = PeerRole::Sds(*live.world.state.sds().keys().next().unwrap());
        for (version, is_allowed) in [("0.5.0", false), ("0.6.0", true)] {
            live.observed.versions.note(&live.world.state, live.now, client, version.to_owned());
            let admit = |layout| by_servers(&live.world.state, &live.observed, set_default(layout)).is_ok();
            assert_eq!((admit(LayoutKind::Local), admit(LayoutKind::Striped)), (is_allowed, true), "{version}");
        }
        live.world.admin(set_default(LayoutKind::Local)).unwrap();
        live.observed.versions.note(&live.world.state, live.now, server, "0.5.0".to_owned());
        assert!(live.observed.versions.admit_server(&live.world.state, server).is_err());
    }
}
