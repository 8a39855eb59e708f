//! `shoal node ls|inspect|update|promote|demote|rm|ps`. What is printed is in [`ls`], [`inspect`]
//! and [`pretty`], what is changed in [`update`].

mod bound_tasks;
mod inspect;
mod ls;
mod pretty;
mod update;
mod view;

use clap::Subcommand;
use shoal_api::{NodeRole, RemoveNodeRequest};
use shoal_client::Client;
use shoal_docker_model::resolve::resolve;

use self::view::View;
use crate::{say, sentence, task};

/// Verbs of `shoal node`.
#[derive(Subcommand)]
pub enum Verb {
    /// List nodes.
    #[command(visible_alias = "list")]
    Ls(ls::Args),
    /// List the tasks of nodes.
    Ps {
        #[command(flatten)]
        list: task::List,
        /// IDs or names [default: this node].
        #[arg(value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Show details of nodes.
    Inspect(inspect::Args),
    /// Update a node's availability, role or labels.
    Update(update::Args),
    /// Promote nodes to managers.
    Promote {
        /// IDs, names or `self`.
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Demote managers to workers.
    Demote {
        /// IDs, names or `self`.
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Remove nodes; their connections are refused from then on.
    #[command(visible_alias = "remove")]
    Rm {
        /// Also remove a node that is not down.
        #[arg(short, long)]
        force: bool,
        /// IDs or names.
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
}

/// Does what the verb says.
///
/// # Errors
/// What the daemon answered, or a word that means nothing.
pub async fn run(client: &Client, verb: Verb) -> anyhow::Result<()> {
    match verb {
        Verb::Ls(args) => ls::run(client, args).await,
        Verb::Inspect(args) => inspect::run(client, args).await,
        Verb::Ps { list, nodes } => ps(client, &list, nodes).await,
        Verb::Update(args) => update::run(client, args).await,
        Verb::Promote { nodes } => update::change_role(client, &nodes, NodeRole::Manager).await,
        Verb::Demote { nodes } => update::change_role(client, &nodes, NodeRole::Worker).await,
        Verb::Rm { force, nodes } => rm(client, &nodes, force).await,
    }
}

async fn ps(client: &Client, list: &task::List, mut words: Vec<String>) -> anyhow::Result<()> {
    if words.is_empty() {
        words.push("self".to_owned());
    }
    let view = View::read(client).await?;
    let found: Vec<_> = words.iter().map(|word| view.find(word)).collect();
    let ids: Vec<&str> = found.iter().flatten().map(|node| node.id.as_str()).collect();
    if !ids.is_empty() {
        let tasks = client.tasks_and_forwarders(&[], &ids).await?;
        say(&task::show(tasks, &view.nodes, &client.services().await?, list)?);
    }
    for node in found {
        node?;
    }
    Ok(())
}

/// Removes what can be removed; what cannot is told at the end.
async fn rm(client: &Client, words: &[String], force: bool) -> anyhow::Result<()> {
    let mut control = client.control().await?;
    let nodes = client.list_nodes().await?.nodes;
    let mut refused: Vec<String> = Vec::new();
    for word in words {
        let node = match resolve(word, &nodes) {
            Ok(node) => node,
            Err(error) => {
                refused.push(error.to_string());
                continue;
            }
        };
        let warnings = bound_tasks::of_removal(client, node).await.unwrap_or_default();
        match control.remove_node(RemoveNodeRequest { node_id: node.id.clone(), force }).await {
            Ok(_) => {
                say(&format!("{word}\n"));
                crate::warn::print(warnings);
            }
            Err(status) => refused.push(sentence(&status.into())),
        }
    }
    anyhow::ensure!(refused.is_empty(), "{}", refused.join("\n"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_api::Node;
    use shoal_api::NodeState;
    use shoal_api::{ManagerStatus, NodeStatus};
    use shoal_docker_model::document::Managers;
    use shoal_docker_model::document::Reachability;

    use super::*;

    #[test]
    fn a_manager_is_reachable_when_the_leader_says_so() {
        let node = |id: &str, state: NodeState| Node {
            id: id.into(),
            manager: Some(ManagerStatus::default()),
            status: Some(NodeStatus { state: state.into(), ..NodeStatus::default() }),
            ..Node::default()
        };
        let mut view = View {
            nodes: Vec::new(),
            managers: Managers { leader: "a".into(), reachable: vec!["a".into(), "b".into()] },
            own: "a".into(),
        };
        assert_eq!(
            view.managers.reachability(&node("a", NodeState::Down)),
            Some(Reachability::Leader)
        );
        assert_eq!(
            view.managers.reachability(&node("b", NodeState::Down)),
            Some(Reachability::Reachable)
        );
        assert_eq!(
            view.managers.reachability(&node("c", NodeState::Ready)),
            Some(Reachability::Unreachable)
        );
        let worker = Node { manager: None, ..node("b", NodeState::Ready) };
        assert_eq!(view.managers.reachability(&worker), None);
        view.managers = Managers { leader: String::new(), reachable: Vec::new() };
        assert_eq!(
            view.managers.reachability(&node("c", NodeState::Ready)),
            Some(Reachability::Unknown)
        );
    }
}
