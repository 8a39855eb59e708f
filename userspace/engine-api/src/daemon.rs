//! The daemon's gRPC services, as the endpoints ask them.

use std::ops::Deref;
use std::path::PathBuf;

use shoal_api::{InfoResponse, LocalState, NodeRole};
use shoal_client::Client;
use shoal_docker_model::resolve::{Named, position};
use tonic::service::Routes;

use crate::engine::Engine;
use crate::error::Error;
use crate::execs::{Enter, Execs};

/// Where everything is asked; clones share it.
#[derive(Clone)]
pub struct Daemon {
    /// Calls the daemon's services without a connection.
    pub client: Client,
    /// Of this host, for what is no business of the cluster; `None` asks nobody.
    pub engine: Option<Engine>,
    /// Makes further processes in tasks.
    pub enter: Enter,
    /// Those that clients asked for.
    pub execs: Execs,
    /// Whether users on other nodes ask, who reach nothing but tasks.
    pub is_for_others: bool,
}

impl Daemon {
    /// * `engine` - the socket of this host's Docker Engine.
    pub fn new(services: Routes, engine: Option<PathBuf>, enter: Enter) -> Self {
        let (client, engine) = (Client::in_process(services), engine.map(Engine::new));
        Self { client, engine, enter, execs: Execs::default(), is_for_others: false }
    }

    /// The object that a word means.
    pub async fn find<T: Named>(&self, word: &str) -> Result<T, Error> {
        let mut meant: Vec<T> = self.meant(vec![word.to_owned()]).await?;
        Ok(meant.swap_remove(position(word, &meant)?))
    }
}

impl Deref for Daemon {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

/// Whether a node can be asked about its cluster.
pub fn is_manager(info: &InfoResponse) -> bool {
    info.state() == LocalState::Active && info.role() == NodeRole::Manager
}
