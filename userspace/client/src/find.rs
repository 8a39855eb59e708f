//! Looks up objects by what users call them, without listing the others.

use anyhow::Result;
use shoal_api::{FindRequest, Service, Task};
use shoal_docker_model::resolve::{Named, position};

use crate::client::Client;

impl Client {
    /// All objects that one of the words can mean: by name, or by the start of their id.
    pub async fn meant<T: Named>(&self, words: Vec<String>) -> Result<Vec<T>> {
        self.find(words, false).await
    }

    /// The objects that `resolve` needs for these words. For a word that means no service or task,
    /// they include the one that its error suggests.
    pub async fn candidates<T: Named>(&self, words: &[String]) -> Result<Vec<T>> {
        self.find(words.to_vec(), true).await
    }

    /// The one object that a word means.
    ///
    /// # Errors
    /// The word means none, or several.
    pub async fn resolve<T: Named>(&self, word: &str) -> Result<T> {
        let mut candidates = self.candidates(&[word.to_owned()]).await?;
        Ok(candidates.swap_remove(position(word, &candidates)?))
    }

    /// The services that still exist of those with these ids.
    pub async fn services_of(&self, ids: &[&str]) -> Result<Vec<Service>> {
        let mut services: Vec<Service> =
            self.meant(ids.iter().map(|&id| id.into()).collect()).await?;
        services.retain(|service| ids.contains(&service.id.as_str()));
        Ok(services)
    }

    /// Like [`candidates`](Self::candidates), without the tasks that attach users' containers.
    pub async fn task_candidates(&self, words: &[String]) -> Result<Vec<Task>> {
        let mut tasks: Vec<Task> = self.candidates(words).await?;
        tasks.retain(|task| task.attached_container().is_none());
        Ok(tasks)
    }

    async fn find<T: Named>(&self, words: Vec<String>, suggest: bool) -> Result<Vec<T>> {
        if words.is_empty() {
            return Ok(Vec::new());
        }
        let request = FindRequest { kind: T::KIND.into(), words, suggest };
        let found = self.control().await?.find(request).await?.into_inner().objects;
        Ok(found.into_iter().filter_map(T::of).collect())
    }
}
