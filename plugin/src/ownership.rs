//! Keeps the options `uid`, `gid` and `mode` in force.
//!
//! Docker copies an image's directory onto an empty volume, with its owner and mode, and mounts the volume again to start the container.
//! So a mount that finds the volume empty leaves a marker beside its data, and the next mount applies the options again. Once the volume
//! has files, its owner is the application's business.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use crate::core::labels::{Owner, Spec};
use crate::tools::DATA;
use crate::volume_task::TaskContext;

const MARKER: &str = "was-empty";

/// What the user has asked for.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Wanted {
    uid: Option<u32>,
    gid: Option<u32>,
    mode: Option<u32>,
}

/// For a volume that has just been mounted. A failure does not fail the mount, because the container may be able to work.
pub(crate) async fn keep(context: &TaskContext, name: &str) {
    let Some(view) = context.system.last_view() else { return };
    let Some(volume) = Owner::Docker.find(&view, name) else { return };
    let (spec, has_mode) = (Spec::of(&volume.labels), volume.labels.contains_key(&Owner::Docker.label("mode")));
    let wanted = Wanted { uid: spec.uid, gid: spec.gid, mode: has_mode.then_some(spec.mode) };
    if wanted == Wanted::default() {
        return;
    }
    let point = context.host.mount_point(name);
    match tokio::task::spawn_blocking(move || apply(&point, wanted)).await.unwrap_or_else(|error| Err(error.into())) {
        Err(error) if error.kind() != io::ErrorKind::ReadOnlyFilesystem => {
            tracing::warn!(volume = %name, %error, "cannot apply the options uid, gid and mode");
        }
        _ => {}
    }
}

fn apply(root: &Path, wanted: Wanted) -> io::Result<()> {
    let (data, marker) = (root.join(DATA), root.join(MARKER));
    let was_empty = marker.try_exists()?;
    if was_empty {
        chown(&data, wanted.uid, wanted.gid)?;
        wanted.mode.map_or(Ok(()), |mode| fs::set_permissions(&data, Permissions::from_mode(mode)))?;
    }
    match (was_empty, fs::read_dir(&data)?.next().is_none()) {
        (false, true) => File::create(marker).map(drop),
        (true, false) => fs::remove_file(marker),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_outlast_the_copy_from_the_image_but_not_a_later_change() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join(DATA);
        fs::create_dir(&data).unwrap();
        let mode_after_mount = |mode_before| {
            fs::set_permissions(&data, Permissions::from_mode(mode_before)).unwrap();
            apply(root.path(), Wanted { mode: Some(0o770), ..Wanted::default() }).unwrap();
            fs::metadata(&data).unwrap().permissions().mode() & 0o777
        };
        assert_eq!(mode_after_mount(0o770), 0o770);
        // The first image has an empty directory, and the second has a file in it.
        assert_eq!(mode_after_mount(0o755), 0o770);
        File::create(data.join("file")).unwrap();
        assert_eq!(mode_after_mount(0o755), 0o770);
        assert_eq!(mode_after_mount(0o700), 0o700);
    }
}
