//! Keeps the image of a saved version on this host, by a tag that goes with the version.
//!
//! Docker's containerd image store drops an image whose last tag moves to another one, and `docker image prune` does so in any store.

use serde_json::Value;

use crate::client::Engine;
use crate::service::{self, Image};

/// The repository of all these tags.
const REPOSITORY: &str = "ashlar-saved";
/// A tag has at most 128 characters.
const SERVICE_CHARACTERS_MAX: usize = 100;

/// It ends with the image's id, so that no other version takes it from its image.
fn tag(service: &str, version: u32, image: &Image) -> String {
    let plain = |letter: char| if letter.is_ascii_alphanumeric() { letter } else { '_' };
    let service: String = service.chars().take(SERVICE_CHARACTERS_MAX).map(plain).collect();
    let id: String = image.id.rsplit(':').next().unwrap_or_default().chars().take(12).map(plain).collect();
    format!("{service}-{version}-{id}")
}

/// True for such a tag, with its repository. It exists only on this host, and only as long as its version.
pub fn is_tag(reference: &str) -> bool {
    reference.split_once(':').is_some_and(|(repository, _)| repository == REPOSITORY)
}

/// Tags the image of a version. Returns false if this host does not have it.
pub async fn keep(engine: &Engine, service: &str, version: u32, image: &Image) -> anyhow::Result<bool> {
    // The id may come from a label, which anybody can set.
    let is_plain = image.id.chars().all(|letter| letter.is_ascii_alphanumeric() || "_.-:@/".contains(letter));
    let found = if is_plain { service::image_id(engine, &image.id).await? } else { None };
    let Some(id) = found else { return Ok(false) };
    let path = format!("/images/{id}/tag?repo={REPOSITORY}&tag={}", tag(service, version, image));
    engine.post(&path, &Value::Null).await.map(|_| true)
}

/// Removes the tag of a version. Docker removes an image with its last tag, and refuses that while a container has the image.
pub async fn release(engine: &Engine, service: &str, version: u32, image: &Image) -> anyhow::Result<()> {
    engine.delete(&format!("/images/{REPOSITORY}:{}", tag(service, version, image))).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_service_gets_a_tag_that_docker_accepts() {
        let image = Image { id: format!("sha256:{}", "0123456789abcdef".repeat(4)), reference: "web:1".to_owned() };
        assert_eq!(tag("shop/Web.1", 3, &image), "shop_Web_1-3-0123456789ab");
        assert!(tag(&"x".repeat(300), u32::MAX, &image).len() <= 128);
    }
}
