//! Images for copies that were packed at their source. Such a copy is packed before it is installed, or a rebuild would need more
//! space than the data had before.
//!
//! The store refuses the copy until its image is here, and the server asks again.

use mdm_api::epoch::Nanos;
use sds_api::store::LayerContent;

use crate::pack::codec::{Image, TaskId};

/// A copy that nobody has asked about for so long was withdrawn.
const KEPT_MS: u64 = 10_000;

struct Waiting {
    content: LayerContent,
    task: TaskId,
    asked_at: Nanos,
    /// `None` while the task runs.
    image: Option<Option<Image>>,
}

/// At most one for each group of the device.
#[derive(Default)]
pub(crate) struct CopyImages(Vec<Waiting>);

/// What is known of a copy.
pub(crate) enum Progress {
    Unknown,
    Running,
    /// Without an image if packing saves nothing.
    Done(Option<Image>),
}

/// True for the same request again. Its buffers are shared and never change, so they are not compared byte by byte.
fn is_same(one: &LayerContent, other: &LayerContent) -> bool {
    let place = |piece: &bytes::Bytes| (piece.as_ptr(), piece.len());
    (one.version, one.present) == (other.version, other.present)
        && one.data.iter().map(place).eq(other.data.iter().map(place))
}

impl CopyImages {
    pub(crate) fn ask(&mut self, now: Nanos, content: &LayerContent) -> Progress {
        let Some(waiting) = self.0.iter_mut().find(|waiting| is_same(&waiting.content, content)) else {
            return Progress::Unknown;
        };
        waiting.asked_at = now;
        waiting.image.clone().map_or(Progress::Running, Progress::Done)
    }

    pub(crate) fn begin(&mut self, now: Nanos, content: LayerContent, task: TaskId) {
        self.0.push(Waiting { content, task, asked_at: now, image: None });
    }

    pub(crate) fn done(&mut self, task: TaskId, image: Option<Image>) {
        if let Some(waiting) = self.0.iter_mut().find(|waiting| waiting.task == task) {
            waiting.image = Some(image);
        }
    }

    /// The copy is being installed.
    pub(crate) fn remove(&mut self, content: &LayerContent) {
        self.0.retain(|waiting| !is_same(&waiting.content, content));
    }

    pub(crate) fn expire(&mut self, now: Nanos) {
        self.0.retain(|waiting| now.ms_since(waiting.asked_at) < KEPT_MS);
    }
}
