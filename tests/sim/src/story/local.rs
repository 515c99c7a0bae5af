//! Commands of stories about local volumes. With `cluster local 1`, all volumes are local, have bands of 4 MiB, and are led by sds0.
//!
//! ```text
//! resize 6                   the volume gets so many chunks
//! add-local late             a local volume of so many chunks as the others; from now on it is the one that the story uses
//! use rescued                the story goes on with the volume whose name begins like this
//! where                      what the leader says of the volume's home
//! settle                     waits until the groups have followed their users, and checks what the leader then says
//! ```

use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::model::{AccessMode, Limits};

use super::{CHUNK, Story};
use crate::cluster::command;
use crate::host::Host;
use crate::host::volume::Volume;
use crate::layouts::local_volume;

impl Story {
    pub(super) fn local_command(&mut self, words: &[&str]) -> Result<Vec<String>, String> {
        match words {
            ["resize", chunks] => {
                let size_bytes = chunks.parse::<u64>().map_err(|_| "how many chunks?")? * CHUNK;
                let volume = ObjectRef(self.world.core.directory.volumes[0].to_string());
                Ok(self.operate(AdminCommand::ResizeVolume { volume, size_bytes }))
            }
            ["add-local", name] => {
                let size_bytes = self.world.core.plan.chunks * CHUNK;
                command(&mut self.world, local_volume(name, None, size_bytes, Some(0)))?;
                self.use_volume(name)
            }
            ["settle"] => self.world.await_homes().map(|()| Vec::new()),
            ["where"] => {
                let directory = &self.world.core.directory;
                let found = self.world.localities().into_iter().find(|(volume, _)| volume.id == directory.volumes[0]);
                let place = |sdc| directory.sdc_nodes.iter().position(|node| *node == directory.sdc_ids[&sdc]);
                let name_of = |sdc| place(sdc).map_or_else(String::new, |place| format!("sdc{place}"));
                Ok(vec![found.ok_or("the leader knows no such local volume")?.1.in_words(name_of)])
            }
            ["use", name] => self.use_volume(name),
            _ => self.room_command(words),
        }
    }

    fn use_volume(&mut self, name: &str) -> Result<Vec<String>, String> {
        let world = &mut self.world;
        let found =
            world.state().ok_or("nobody leads")?.volumes().values().find(|volume| volume.name.starts_with(name));
        let (id, is_limited) = found.map(|volume| (volume.id, volume.is_limited)).ok_or("there is no such volume")?;
        let sdc = world.core.directory.mappings[0].1;
        let map = AdminCommand::MapVolume {
            volume: ObjectRef(id.to_string()),
            sdc: ObjectRef(sdc.to_string()),
            access: if is_limited { AccessMode::ReadOnly } else { AccessMode::ReadWrite },
            limits: Limits::default(),
            allow_multiple: false,
        };
        command(world, map)?;
        (world.core.directory.volumes[0], world.core.directory.mappings[0].0) = (id, id);
        let volume = Volume::new(id, 0, world.core.plan.workers, world.core.rng.fork());
        if let Host::Sdc(host) = &mut world.hosts[world.core.directory.sdc_ids[&sdc]] {
            host.volumes[0] = volume;
        }
        Ok(vec!["done".to_owned()])
    }
}
