//! `shoal top`: the load of services, tasks and nodes, as the leader has it.
//!
//! On a terminal it is a live screen; into a pipe, or with `--format`, one list.

mod screen;
mod state;
mod table;

use std::io::IsTerminal as _;

use shoal_api::{SortKey, Words as _};
use shoal_client::Client;
use shoal_docker_model::resolve::resolve;
use shoal_terminal::listing::{self, Format};
use shoal_terminal::output::json_line;
use shoal_terminal::{Usage, say};

use self::state::{Scope, State};
use self::table::List;

/// Flags of `shoal top`.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  shoal top
  shoal top tasks --service web --sort cpu
  shoal top nodes --format json")]
pub struct Args {
    /// What to list [default: services, or tasks with --service or --node].
    #[arg(value_enum)]
    list: Option<List>,
    /// Show only this service, by name or ID.
    #[arg(long, value_name = "SERVICE")]
    service: Option<String>,
    /// Show only this node, by name or ID.
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Sort by name, rate, open, failures, handshake, traffic, cpu, memory or ingress.
    #[arg(long, value_name = "KEY", default_value = "name", value_parser = sort_key)]
    sort: SortKey,
    /// Print one list and exit: table, json, or a Go template such as '{{.Name}} {{.Usage.Rate}}'.
    #[arg(long, value_name = "FORMAT")]
    format: Option<Format>,
}

fn sort_key(word: &str) -> Result<SortKey, String> {
    let known = || SortKey::WORDS.iter().map(|(word, _)| *word).collect::<Vec<_>>().join(", ");
    SortKey::from_word(word).ok_or_else(|| format!("use one of {}", known()))
}

/// Shows the figures.
///
/// # Errors
/// A name that means nothing, or what the daemon answered at first.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let mut scope = Scope::default();
    if let Some(word) = &args.service {
        let service: shoal_api::Service = client.resolve(word).await?;
        scope.service = Some((service.name().to_owned(), service.id));
    }
    if let Some(word) = &args.node {
        let node = resolve(word, &client.nodes().await?)?.clone();
        scope.node = Some((node.hostname().to_owned(), node.id));
    }
    let usual = if scope == Scope::default() { List::Services } else { List::Tasks };
    let list = args.list.unwrap_or(usual);
    if !list.sort_keys().contains(&args.sort) {
        return Err(
            Usage(format!("{} cannot be sorted by {}", list.word(), args.sort.word())).into()
        );
    }
    let state = State::new(list, scope, args.sort);
    let is_terminal = std::io::stdout().is_terminal() && std::io::stdin().is_terminal();
    match args.format {
        None if is_terminal => screen::run(client, state).await,
        format => print(client, &state, &format.unwrap_or(Format::Table)).await,
    }
}

async fn print(client: &Client, state: &State, format: &Format) -> anyhow::Result<()> {
    let overview = client.overview(state.request(u32::MAX)).await?;
    let rows = state.list.rows(&overview);
    let lines =
        |line: &dyn Fn(&table::Row) -> String| rows.iter().map(|it| line(it) + "\n").collect();
    say(&match format {
        Format::Table => {
            let header =
                state.list.columns().iter().map(|column| column.title.to_owned()).collect();
            let cells = rows.iter().map(|row| row.cells.clone());
            listing::table(&std::iter::once(header).chain(cells).collect::<Vec<_>>())
        }
        Format::Json => lines(&|row| json_line(&row.json)),
        Format::Template(template) | Format::Columns(template) => {
            lines(&|row| template.render_row(&row.json))
        }
    });
    if let Some(notice) = table::notice(&overview) {
        eprintln!("{notice}");
    }
    Ok(())
}
