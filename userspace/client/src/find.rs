//! Looks up objects by what users call them, without listing the others.

use anyhow::Result;
use shoal_api::{FindRequest, Service, Task};
use shoal_docker_model::resolve::{Named, position};

use crate::client::Client;

impl Client {
    /// All objects that one of the words can mean: by name, or by the start of their id.
    pub async fn meant<T: Named>(&self, words: Vec<String>) -> Result<Vec<T>> {
        self.find(FindRequest { words, ..<_>::default() }).await
    }

    /// The objects that `resolve` needs for these words. For a word that means no service or task,
    /// they include the one that its error suggests.
    pub async fn candidates<T: Named>(&self, words: &[String]) -> Result<Vec<T>> {
        self.find(FindRequest { words: words.to_vec(), suggest: true, ..<_>::default() }).await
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

    /// The services whose id or name begins with one of the words, none of which is empty.
    pub async fn services_beginning_with(&self, words: Vec<String>) -> Result<Vec<Service>> {
        self.find(FindRequest { words, name_prefixes: true, ..<_>::default() }).await
    }

    /// Like [`candidates`](Self::candidates), without the tasks that attach users' containers.
    pub async fn task_candidates(&self, words: &[String]) -> Result<Vec<Task>> {
        let mut tasks: Vec<Task> = self.candidates(words).await?;
        tasks.retain(|task| task.attached_container().is_none());
        Ok(tasks)
    }

    async fn find<T: Named>(&self, request: FindRequest) -> Result<Vec<T>> {
        if request.words.is_empty() {
            return Ok(Vec::new());
        }
        let request = FindRequest { kind: T::KIND.into(), ..request };
        let found = self.control().await?.find(request).await?.into_inner().objects;
        Ok(found.into_iter().filter_map(T::of).collect())
    }
}
