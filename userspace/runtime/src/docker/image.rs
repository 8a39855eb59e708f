//! Image pull policy: decides whether an image is pulled before a task runs from it.
//!
//! As Docker does it: a name may mean another image by now, so its registry is asked at each start
//! of a task; where that fails, what the engine has is good enough.

use shoal_api::Reference;
use shoal_images::Login;

use super::engine::{Engine, EngineError};

/// Pulls the image unless the cached one must be the same. Returns the reason if the registry has
/// refused it, which matters only if no image is cached.
///
/// * `prefer_local` - what is there will do, whatever its name means by now.
pub(super) async fn pull(
    engine: &Engine,
    image: &str,
    prefer_local: bool,
    login: Option<&Login>,
) -> Result<Option<String>, EngineError> {
    let reference = Reference::parse(image).ok();
    let is_pinned = reference.as_ref().is_some_and(|reference| reference.digest().is_some());
    if (is_pinned || prefer_local) && engine.image(image).await?.is_some() {
        return Ok(None);
    }
    // Without a tag, the engine would get all that there are.
    let name = reference.map_or_else(|| image.to_owned(), |reference| reference.familiar());
    match engine.pull(&name, login).await {
        Err(error) if !error.is_away() => Ok(Some(error.to_string())),
        result => result.map(|()| None),
    }
}
