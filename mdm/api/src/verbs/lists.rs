//! The arguments that narrow and sort lists.

use super::arguments::{Argument, Kind};
use super::entry::optional;
use crate::limits::{LABEL_KEY_BYTES_MAX, LABEL_VALUE_BYTES_MAX, OBJECT_BYTES_MAX};

pub(super) const SORT: Argument = optional(
    "sort",
    Kind::Text(OBJECT_BYTES_MAX),
    "Sort by this column, such as size; with a minus sign before it, the largest first",
);
const VOLUME: Argument = optional("volume", Kind::Object, "Only those of this volume");
const POOL: Argument = optional("storage-pool", Kind::Object, "Only those in this storage pool");
const PROJECT: Argument = optional("project", Kind::Object, "Only those of this project");
const USER: Argument = optional("host", Kind::Object, "Only those that are mapped to this client or NVMe host");
const SERVER: Argument = optional("host", Kind::Object, "Only those on the host of this data server");
const LABEL: Argument = optional(
    "label",
    Kind::Text(LABEL_KEY_BYTES_MAX + 1 + LABEL_VALUE_BYTES_MAX),
    "Only those with this label: KEY=VALUE, or KEY for any value",
);

pub(super) const OF_VOLUMES: &[Argument] = &[POOL, PROJECT, USER, LABEL, SORT];
/// Of snapshots and jobs.
pub(super) const OF_VOLUME_PARTS: &[Argument] = &[VOLUME, POOL, PROJECT, USER, LABEL, SORT];
pub(super) const OF_TRASH: &[Argument] = &[POOL, PROJECT, SORT];
/// Of policies and backups.
pub(super) const BY_VOLUME: &[Argument] = &[VOLUME, SORT];
/// Of data servers and their devices.
pub(super) const OF_HARDWARE: &[Argument] = &[POOL, SERVER, SORT];
