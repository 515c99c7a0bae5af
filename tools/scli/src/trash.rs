//! `scli volume remove --trash`.

use anyhow::bail;
use mdm_api::command::{AdminCommand, CommandAnswer, ObjectRef, SystemView};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::trash::{FULL_PERCENT, TrashCommand};

use crate::ask::{self, Outcome};
use crate::session::Session;

pub async fn put(session: &Session, volume: ObjectRef) -> anyhow::Result<Outcome> {
    if let Some(percent) = used_percent(&ask::system_view(session).await?, &volume).filter(|own| *own >= FULL_PERCENT) {
        let message = format!("The storage pool is {percent} % full, so its trash would delete '{}' at once", volume.0);
        return Err(CommandError::new(ErrorCode::WrongState, message, "free space first, or leave out --trash").into());
    }
    let answer = ask::command(session, AdminCommand::Trash(TrashCommand::Put { volume })).await?;
    let CommandAnswer::Object { id } = answer else { bail!("unexpected answer") };
    let id = format!("{id:016x}");
    let text = format!("volume remove: it is in the trash. `scli trash restore {id}` brings it back.");
    Ok(Outcome::Done { text, fields: vec![("id", id)] })
}

fn used_percent(view: &SystemView, reference: &ObjectRef) -> Option<u64> {
    let volume = view.volumes.iter().find(|own| own.name == reference.0 || own.id.to_string() == reference.0)?;
    mdm_view::space::pool_percent_without(view, volume)
}
