//! `shoal stack ls|ps|services`.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use shoal_client::Client;
use shoal_client::stack::current::is_of;
use shoal_docker_model::filter::{Filter, Filters};
use shoal_docker_model::human::natural;
use shoal_stack::NAMESPACE_LABEL;
use shoal_terminal::listing::{Listing, Output};
use shoal_terminal::say;

use crate::{service, task};

/// Flags of `shoal stack ls`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    output: Output,
    /// Filter by name (prefix).
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = Filter::parse)]
    filter: Vec<Filter>,
}

const COLUMNS: &[(&str, &str)] = &[("NAME", "Name"), ("SERVICES", "Services")];

/// Prints the stacks, and how many services each has.
///
/// # Errors
/// A filter that there is not, or what the daemon answered.
pub async fn stacks(client: &Client, args: &Args) -> Result<()> {
    let filters = Filters::new(&args.filter, &["name"])?;
    let services = client.services().await?;
    let labels = services.iter().filter_map(|service| Some(&service.spec.as_ref()?.labels));
    let names = labels.filter_map(|labels| labels.get(NAMESPACE_LABEL).cloned());
    say(&render(names, &filters, &args.output));
    Ok(())
}

fn render(names: impl Iterator<Item = String>, filters: &Filters, output: &Output) -> String {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for name in names.filter(|name| filters.any("name", |start| name.starts_with(start))) {
        *counts.entry(name).or_default() += 1;
    }
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by(|(one, _), (other, _)| natural(one, other));
    let mut listing = Listing::new(COLUMNS);
    for (name, count) in counts {
        listing.push(&name, vec![name.clone(), count.to_string()], vec![]);
    }
    listing.render(output)
}

/// Prints a stack's tasks.
///
/// # Errors
/// There is no such stack, a filter that there is not, or what the daemon answered.
pub async fn tasks(client: &Client, list: &task::List, stack: &str) -> Result<()> {
    let services = client.services().await?;
    let own =
        services.iter().filter(|it| it.spec.as_ref().is_some_and(|it| is_of(stack, &it.labels)));
    let ids: Vec<&str> = own.map(|service| service.id.as_str()).collect();
    ensure!(!ids.is_empty(), "nothing found in stack: {stack}");
    let (tasks, nodes) = (client.tasks_and_forwarders(&ids, &[]).await?, client.nodes().await?);
    say(&task::show_by_backend(tasks, &nodes, &services, list)?);
    Ok(())
}

/// Prints a stack's services, as `service ls` does.
///
/// # Errors
/// A filter that there is not, or what the daemon answered.
pub async fn services(client: &Client, list: service::List, stack: &str) -> Result<()> {
    let services = client.services().await?;
    if !services.iter().any(|it| it.spec.as_ref().is_some_and(|it| is_of(stack, &it.labels))) {
        // As Docker does it: a list may be empty.
        eprintln!("Nothing found in stack: {stack}");
        return Ok(());
    }
    let filter = Filter::parse(&format!("label={NAMESPACE_LABEL}={stack}"));
    service::list(client, list.only(filter.map_err(anyhow::Error::msg)?)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stacks_are_listed_with_their_services() {
        let list = |filter: &[&str]| {
            let filter: Vec<Filter> = filter.iter().map(|it| Filter::parse(it).unwrap()).collect();
            let output = Output { format: "table".parse().unwrap(), quiet: false };
            let names = ["shop10", "shop9", "shop10", "blog"].map(str::to_owned);
            render(names.into_iter(), &Filters::new(&filter, &["name"]).unwrap(), &output)
        };
        let all = "NAME      SERVICES\nblog      1\nshop9     1\nshop10    2\n";
        assert_eq!(list(&[]), all);
        assert_eq!(list(&["name=shop1"]), "NAME      SERVICES\nshop10    2\n");
    }
}
