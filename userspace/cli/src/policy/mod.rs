//! `shoal policy`: lists the network policies, and suggests some from the calls that were seen.

mod suggest;

use anyhow::Result;
use serde_json::json;
use shoal_api::policy::{ALL, restricts};
use shoal_client::Client;
use shoal_terminal::listing::{Listing, Output};
use shoal_terminal::say;

/// The subcommands of `shoal policy`.
#[derive(clap::Subcommand)]
pub enum Verb {
    /// List the cluster's egress rules, and the network policy of each service.
    #[command(visible_alias = "list")]
    Ls(Output),
    /// Print the labels that allow exactly the calls that a stack's services have accepted.
    ///
    /// The output is a Compose file. Paste its labels into the stack's file, or deploy it as a
    /// second file. The command exits with 1 if it cannot write a service's label.
    Suggest(suggest::Args),
}

const COLUMNS: &[(&str, &str)] =
    &[("SERVICE", "Service"), ("MODE", "Mode"), ("ALLOW", "Allow"), ("EGRESS", "Egress")];
/// The rules of one list that a table shows.
const SHOWN_MAX: usize = 6;

/// Runs one of them.
///
/// # Errors
/// What the daemon answered, or a policy cannot be suggested.
pub async fn run(client: &Client, verb: Verb) -> Result<()> {
    match verb {
        Verb::Ls(output) => list(client, &output).await,
        Verb::Suggest(args) => suggest::run(client, &args).await,
    }
}

async fn list(client: &Client, output: &Output) -> Result<()> {
    let (cluster, services) = tokio::try_join!(client.cluster(), client.services())?;
    let mut listing = Listing::new(COLUMNS);
    let mut push = |name: &str, logs_only, [allow, egress]: [&[String]; 2]| {
        let mode = if logs_only { "log" } else { "enforce" };
        let cells = vec![name.to_owned(), mode.to_owned(), shown(allow), shown(egress)];
        let typed = |rules: &[String]| if rules.is_empty() { json!([ALL]) } else { json!(rules) };
        listing.push(name, cells, vec![("Allow", typed(allow)), ("Egress", typed(egress))]);
    };
    if let Some(spec) = cluster.spec.as_ref().filter(|it| restricts(it.egress())) {
        push("(cluster)", false, [&[], spec.egress()]);
    }
    let mut specs = Vec::from_iter(services.iter().filter_map(|it| it.spec.as_ref()));
    specs.sort_by_key(|spec| &spec.name);
    for spec in specs {
        push(&spec.name, spec.policy().logs_only, [&spec.policy().allow, &spec.policy().egress]);
    }
    say(&listing.render(output));
    Ok(())
}

fn shown(rules: &[String]) -> String {
    match rules.split_at_checked(SHOWN_MAX) {
        _ if rules.is_empty() => ALL.to_owned(),
        Some((first, rest @ [_, _, ..])) => {
            format!("{}, and {} more", first.join(", "), rest.len())
        }
        _ => rules.join(", "),
    }
}
