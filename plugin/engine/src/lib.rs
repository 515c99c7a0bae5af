//! The Docker Engine, for the volume plugin and for `scli protect` and `scli rollback`.
//!
//! `client` speaks its API. `service` finds what runs under a name, `container` describes a container so that it can be created again,
//! `saved_image` keeps the image of a version, and `steps` decides the next step of a rollback.
//! Nothing here knows volumes of Ashlar or its metadata managers.

pub mod client;
pub mod container;
pub mod saved_image;
pub mod service;
pub mod steps;
