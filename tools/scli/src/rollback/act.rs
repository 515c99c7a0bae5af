//! The steps of a rollback, carried out: what Docker and the system are asked for.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use docker_engine::container::{self, ROLLBACK_LABEL};
use docker_engine::saved_image;
use docker_engine::service::{self, Image, Part, Shown};
use docker_engine::steps::{self, Goal, State, Step};
use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::ids::VolumeId;
use serde_json::{Value, json};

use super::{Moment, Rollback};
use crate::ask;
use crate::versions::{self, Maker, Version};

impl Rollback<'_> {
    /// Returns false if the state has changed meanwhile, so that the step must be decided again.
    pub(super) async fn carry_out(&self, now: &Moment, goal: Goal, step: &Step) -> anyhow::Result<bool> {
        let post = async |id: &str, what: &str, body: Value| {
            self.engine.post(&format!("/containers/{id}/{what}"), &body).await.map(drop)
        };
        match step {
            Step::Note(id) => self.note(now, goal, now.part(id)?).await?,
            Step::Stop(id) => post(id, "stop", Value::Null).await?,
            Step::Hold(id) => post(id, "update", json!({ "RestartPolicy": { "Name": "no" } })).await?,
            Step::Unhold(id) => {
                let (_, note) = now.note(id).context("the container's rollback record is missing")?;
                post(id, "update", json!({ "RestartPolicy": note["restart_policy"] })).await?;
            }
            Step::Rename(id, name) => post(id, &format!("rename?name={name}"), Value::Null).await?,
            Step::Succeed(id) => self.succeed(now, now.part(id)?).await?,
            Step::Start(id) => {
                let name = now.part(id)?.container.name.clone();
                post(id, "start", Value::Null).await.with_context(|| format!("{name} does not start"))?;
            }
            Step::Remove(id) => {
                // Volumes without a name of what has run are in use by its successor, or wanted.
                let has_run = now.part(id)?.container.state != State::Created;
                self.engine.delete(&format!("/containers/{id}?v={}", !has_run)).await?;
            }
            Step::Halt { version, replicas } => {
                let note = json!({ "version": version, "replicas": replicas }).to_string();
                return self.update(now, 0, Some(note), None).await;
            }
            Step::Launch { replicas } => {
                let image = self.reference(&self.version(now, goal)?.image).await?;
                return self.update(now, *replicas, None, Some(image)).await;
            }
            Step::Resume { replicas } => return self.update(now, *replicas, None, None).await,
            Step::Keep => self.keep(now, self.version(now, goal)?).await?,
            Step::Restore => self.restore(now, self.version(now, goal)?).await?,
            Step::Return => {
                self.restore(now, now.kept().context("the snapshots taken before the rollback no longer exist")?)
                    .await?
            }
            Step::Await | Step::Finished => {}
        }
        Ok(true)
    }

    fn version<'a>(&self, now: &'a Moment, goal: Goal) -> anyhow::Result<&'a Version> {
        let Goal::Version(number) = goal else { bail!("internal error: no version to restore") };
        now.version(number).with_context(|| format!("version {number} of {} no longer exists", self.service.name))
    }

    /// Changes a service of Swarm, unless somebody else has since it was looked at.
    async fn update(
        &self,
        now: &Moment,
        replicas: u64,
        note: Option<String>,
        image: Option<String>,
    ) -> anyhow::Result<bool> {
        let Shown::Swarm(service) = &now.shown else { bail!("internal error: not a Swarm service") };
        let mut spec = service["Spec"].clone();
        spec["Mode"]["Replicated"]["Replicas"] = json!(replicas);
        match (note, &mut spec["Labels"]) {
            (Some(note), labels) => labels[ROLLBACK_LABEL] = json!(note),
            (None, Value::Object(labels)) => drop(labels.remove(ROLLBACK_LABEL)),
            (None, _) => {}
        }
        if let Some(image) = image {
            spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!(image);
        }
        let path = format!("/services/{}/update?version={}", service::id(service)?, service["Version"]["Index"]);
        match self.engine.post(&path, &spec).await {
            Err(error) if error.to_string().contains("out of sequence") => Ok(false),
            done => done.map(|_| true),
        }
    }

    /// The name by which an image is started: that which the service had, if it still means this image here. Hosts that each built the image
    /// know it by no other.
    async fn reference(&self, image: &Image) -> anyhow::Result<String> {
        let is_name = image.reference != image.id;
        if is_name && service::image_id(self.engine, &image.reference).await?.as_ref() == Some(&image.id) {
            return Ok(image.reference.clone());
        }
        let here = self.engine.find(&format!("/images/{}/json", image.id)).await?;
        let tags = here.as_ref().and_then(|here| here["RepoTags"].as_array()).into_iter().flatten();
        let tag = tags.filter_map(Value::as_str).find(|tag| !saved_image::is_tag(tag));
        Ok(tag.filter(|_| image.id.starts_with("sha256:")).unwrap_or(&image.id).to_owned())
    }

    /// Makes the note of a container. It is made like the successor, so that an image that is gone, or whatever else the engine refuses,
    /// shows before anything is stopped.
    async fn note(&self, now: &Moment, goal: Goal, part: &Part) -> anyhow::Result<()> {
        let (object, container) = (&part.object, &part.container);
        let version = self.version(now, goal)?;
        let stays = now.members().iter().all(|member| member.object["Image"] == version.image.id);
        let own = Image::of(object);
        let image = if part.is_dependent { &own } else { &version.image };
        let mut body = if stays {
            // Of the same image it is only started again.
            json!({ "Image": own.id, "Cmd": ["none"], "HostConfig": { "NetworkMode": "none" } })
        } else {
            let (mut body, _) =
                container::again(object, self.image(&own).await?.as_ref(), &self.reference(image).await?);
            container::leave_volumes_alone(&mut body);
            body
        };
        let name = steps::own_name(&container.name, &container.id);
        let mut note = now.note(&container.id).map_or_else(
            || {
                json!({
                    "of": container.id,
                    "name": name,
                    "ran": container.state == State::Running,
                    "restart_policy": object["HostConfig"]["RestartPolicy"],
                })
            },
            |(_, earlier)| earlier,
        );
        note["service"] = json!(self.service.name);
        (note["version"], note["stays"]) = (json!(version.number), json!(stays));
        body["Labels"] = json!({ ROLLBACK_LABEL: note.to_string() });
        let path = format!("/containers/create?name={name}-rollback-to-{}", version.number);
        let made = self.engine.post(&path, &body).await;
        made.map(drop)
            .with_context(|| format!("cannot create a replacement for container {name} from image {}", image.reference))
    }

    /// Makes the successor of a container that has a note. It has its final name once it is complete.
    async fn succeed(&self, now: &Moment, part: &Part) -> anyhow::Result<()> {
        let (object, id) = (&part.object, &part.container.id);
        let (made, note) = now.note(id).context("the container's rollback record is missing")?;
        let name = note["name"].as_str().context("the container's rollback record has no name")?;
        let (own, wanted) = (Image::of(object), Image::of(&made.object));
        let (mut body, networks) =
            container::again(object, self.image(&own).await?.as_ref(), &self.reference(&wanted).await?);
        for (mode, of) in container::shared(object) {
            if let Some(successor) = now.successor(of) {
                body["HostConfig"][mode] = json!(format!("container:{successor}"));
            }
        }
        // The container itself is not restarted any more.
        body["HostConfig"]["RestartPolicy"] = note["restart_policy"].clone();
        container::succeed(&mut body, id, own.id != wanted.id);
        let path = format!("/containers/create?name={name}-rollback");
        let made = self.engine.post(&path, &body).await?;
        let new = service::id(&made)?;
        for (network, endpoint) in networks {
            let connect = json!({ "Container": new, "EndpointConfig": endpoint });
            self.engine.post(&format!("/networks/{network}/connect"), &connect).await?;
        }
        self.engine.post(&format!("/containers/{new}/rename?name={name}"), &Value::Null).await.map(drop)
    }

    async fn image(&self, image: &Image) -> anyhow::Result<Option<Value>> {
        self.engine.find(&format!("/images/{}/json", image.id)).await
    }

    /// Keeps what the volumes of a version have now.
    async fn keep(&self, now: &Moment, version: &Version) -> anyhow::Result<()> {
        let kept = now.kept_volumes();
        let number = now.kept().map_or_else(|| versions::next_number(&now.versions), |kept| kept.number);
        let new = Version {
            number,
            maker: Maker::Rollback,
            image: now.shown.image(self.engine).await?,
            ended: Some(now.shown.ended()),
            snapshots: Vec::new(),
        };
        saved_image::keep(self.engine, &self.service.name, number, &new.image).await?;
        let volumes = version.origins().filter(|volume| !kept.contains(volume));
        let snapshots = volumes.map(|volume| new.new_snapshot(&self.service.name, volume)).collect();
        let add = AdminCommand::AddSnapshots { snapshots, is_clone: false, is_read_only: false };
        ask::command(self.session, add).await.map(drop)
    }

    /// Gives the volumes of a version what they had then. One that has grown since stays as large as it is.
    async fn restore(&self, now: &Moment, version: &Version) -> anyhow::Result<()> {
        let kept: BTreeMap<VolumeId, u64> = now.kept().into_iter().flat_map(Version::sizes).collect();
        for snapshot in &version.snapshots {
            let origin =
                snapshot.snapshot_origin().context("the version contains a volume that is not a snapshot")?.volume;
            let size_now = now.volume(origin).map_or(0, |volume| volume.size_bytes);
            let size_bytes = size_now.max(kept.get(&origin).copied().unwrap_or_default());
            let restore =
                AdminCommand::RestoreVolume { volume: None, snapshot: ObjectRef(snapshot.id.to_string()), keep: None };
            ask::command(self.session, restore).await?;
            if size_bytes > snapshot.size_bytes {
                let resize = AdminCommand::ResizeVolume { volume: ObjectRef(origin.to_string()), size_bytes };
                ask::command(self.session, resize).await?;
            }
        }
        Ok(())
    }
}
