//! `shoal node ls`.

use shoal_api::{Node, NodeState};
use shoal_client::Client;
use shoal_docker_model::document::Reachability;
use shoal_docker_model::document::Roots;
use shoal_docker_model::filter::{Filter, Filters};
use shoal_docker_model::human::{capitalized, natural};
use shoal_terminal::listing::{Format, Listing, Output};

use super::view::View;
use crate::say;

/// Flags of `shoal node ls`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    output: Output,
    /// Filter by id or name (prefix), label, node.label, membership=accepted|pending or
    /// role=worker|manager.
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = Filter::parse)]
    filter: Vec<Filter>,
}

const COLUMNS: &[(&str, &str)] = &[
    ("ID", "ID"),
    ("HOSTNAME", "Hostname"),
    ("STATUS", "Status"),
    ("AVAILABILITY", "Availability"),
    ("MANAGER STATUS", "ManagerStatus"),
    ("ENGINE VERSION", "EngineVersion"),
];

/// Shown where a node has a problem: whoever cuts out Docker's columns finds them unmoved.
const WITH_PROBLEM: &[(&str, &str)] = &[
    COLUMNS[0],
    COLUMNS[1],
    COLUMNS[2],
    COLUMNS[3],
    COLUMNS[4],
    COLUMNS[5],
    ("PROBLEM", "Problem"),
];

const FILTERS: &[&str] = &["id", "label", "membership", "name", "node.label", "role"];

/// Prints the list.
///
/// # Errors
/// A filter that there is not, or what the daemon answered.
pub(super) async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let filters = Filters::new(&args.filter, FILTERS)?;
    filters.words("role", &["worker", "manager"])?;
    filters.words("membership", &["accepted", "pending"])?;
    let view = View::read(client).await?;
    // Only asked for where it is shown; that it cannot be had makes it unknown, not the list.
    let roots = match (&args.output.format, args.output.quiet) {
        (Format::Table, _) | (_, true) => Roots::default(),
        _ => client.cluster().await.map(|cluster| Roots::of(&cluster)).unwrap_or_default(),
    };
    say(&render(view, &filters, &roots, &args.output));
    Ok(())
}

fn render(mut view: View, filters: &Filters, roots: &Roots, output: &Output) -> String {
    let mut nodes = std::mem::take(&mut view.nodes);
    nodes.retain(|node| filters.admits_node(node));
    nodes.sort_by(|a, b| natural(a.hostname(), b.hostname()).then_with(|| a.id.cmp(&b.id)));
    let has_problem = nodes.iter().any(|node| !problem(node).is_empty());
    let columns = if has_problem { WITH_PROBLEM } else { COLUMNS };
    let mut listing = Listing::new(columns);
    for node in &nodes {
        let own = node.id == view.own;
        let reachability = view.managers.reachability(node);
        let manager = match reachability {
            None => String::new(),
            Some(Reachability::Leader) => "Leader".to_owned(),
            Some(other) => capitalized(other.word()),
        };
        let engine = node.description.as_ref().map(|d| d.version.clone()).unwrap_or_default();
        let mut cells = vec![
            if own { format!("{} *", node.id) } else { node.id.clone() },
            node.hostname().to_owned(),
            capitalized(node.state().word()),
            capitalized(node.availability().word()),
            manager,
            engine,
            problem(node).to_owned(),
        ];
        cells.truncate(columns.len());
        listing.push(
            &node.id,
            cells,
            vec![
                ("ID", node.id.clone().into()),
                ("Self", own.into()),
                ("Role", node.role().word().into()),
                ("Address", node.data_path_addr.clone().into()),
                ("Problem", problem(node).into()),
                ("TLSStatus", tls_status(roots.is_current(node)).into()),
            ],
        );
    }
    listing.render(output)
}

/// What keeps a node that is not down from running new tasks.
fn problem(node: &Node) -> &str {
    match node.state() {
        NodeState::Ready => node.obstacle().sentence(),
        NodeState::Unknown => node.status.as_ref().map_or("", |status| &status.message),
        NodeState::Down => "",
    }
}

/// Docker's word for whether a certificate is under the desired root.
fn tls_status(current: Option<bool>) -> &'static str {
    match current {
        Some(true) => "Ready",
        Some(false) => "Needs Rotation",
        None => "Unknown",
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{ManagerStatus, NodeDescription, NodeRole, NodeSpec, NodeStatus, Obstacle};

    use super::*;
    use crate::cluster::fixtures::{cluster, under};

    fn node(id: char, hostname: &str, role: NodeRole, state: NodeState) -> Node {
        Node {
            id: id.to_string().repeat(25),
            spec: Some(NodeSpec {
                role: role.into(),
                labels: [("zone".to_owned(), id.to_string())].into(),
                ..NodeSpec::default()
            }),
            description: Some(NodeDescription {
                hostname: hostname.into(),
                version: "0.1.0".into(),
                labels: [("disk".to_owned(), id.to_string())].into(),
                ..NodeDescription::default()
            }),
            status: Some(NodeStatus { state: state.into(), ..NodeStatus::default() }),
            manager: (role == NodeRole::Manager).then(ManagerStatus::default),
            ..Node::default()
        }
    }

    fn view() -> View {
        let id = |id: char| id.to_string().repeat(25);
        View {
            nodes: vec![
                node('b', "n10", NodeRole::Manager, NodeState::Down),
                node('a', "n1", NodeRole::Manager, NodeState::Ready),
                node('c', "n9", NodeRole::Worker, NodeState::Ready),
                node('d', "n2", NodeRole::Manager, NodeState::Ready),
            ],
            managers: shoal_docker_model::document::Managers {
                leader: id('d'),
                reachable: vec![id('a'), id('d')],
            },
            own: id('a'),
        }
    }

    fn list(filters: &[&str], format: &str) -> String {
        list_of(view(), filters, format)
    }

    fn list_of(view: View, filters: &[&str], format: &str) -> String {
        let filters: Vec<Filter> = filters.iter().map(|f| Filter::parse(f).unwrap()).collect();
        let filters = Filters::new(&filters, FILTERS).unwrap();
        let output = Output { format: format.parse().unwrap(), quiet: false };
        render(view, &filters, &Roots::default(), &output)
    }

    #[test]
    fn nodes_are_listed_as_docker_lists_them() {
        let expected = "\
ID                            HOSTNAME   STATUS    AVAILABILITY   MANAGER STATUS   ENGINE VERSION
aaaaaaaaaaaaaaaaaaaaaaaaa *   n1         Ready     Active         Reachable        0.1.0
ddddddddddddddddddddddddd     n2         Ready     Active         Leader           0.1.0
ccccccccccccccccccccccccc     n9         Ready     Active                          0.1.0
bbbbbbbbbbbbbbbbbbbbbbbbb     n10        Down      Active         Unreachable      0.1.0
";
        assert_eq!(list(&[], "table"), expected);
    }

    #[test]
    fn a_node_that_cannot_run_tasks_is_listed_with_the_reason() {
        let mut view = view();
        for node in &mut view.nodes[..2] {
            node.status.as_mut().unwrap().set_obstacle(Obstacle::DiskFull);
        }
        let listed = list_of(view, &["name=n1"], "table");
        let ends: Vec<_> = listed.lines().map(|line| line.split("   ").last().unwrap()).collect();
        // Of one that is down nothing is known.
        assert_eq!(ends, ["PROBLEM", "its disk is full", ""], "{listed}");
    }

    #[test]
    fn a_program_gets_dockers_keys() {
        let json = list(&["name=n1"], "json");
        let first: serde_json::Value = serde_json::from_str(json.lines().next().unwrap()).unwrap();
        let expected = serde_json::json!({
            "Address": "",
            "Availability": "Active",
            "EngineVersion": "0.1.0",
            "Hostname": "n1",
            "ID": "a".repeat(25),
            "ManagerStatus": "Reachable",
            "Problem": "",
            "Role": "manager",
            "Self": true,
            "Status": "Ready",
            "TLSStatus": "Unknown",
        });
        assert_eq!(first, expected);
    }

    #[test]
    fn filters_choose_nodes() {
        let check = |filters: &[&str], expected: &str| {
            assert_eq!(list(filters, "{{.Hostname}}"), expected, "{filters:?}");
        };
        check(&["role=worker"], "n9\n");
        check(&["role=manager", "id=bb"], "n10\n");
        check(&["name=n1"], "n1\nn10\n");
        check(&["node.label=zone=d"], "n2\n");
        check(&["node.label=zone", "name=n9", "name=n2"], "n2\nn9\n");
        check(&["label=zone"], "");
        check(&["label=disk=c"], "n9\n");
        check(&["membership=accepted", "role=worker"], "n9\n");
        check(&["membership=pending"], "");
    }

    #[test]
    fn the_tls_status_follows_the_root_that_is_wanted() {
        let status = |node: Node| {
            let view = View {
                nodes: vec![node],
                managers: shoal_docker_model::document::Managers {
                    leader: String::new(),
                    reachable: Vec::new(),
                },
                own: String::new(),
            };
            let output = Output { format: "{{.TLSStatus}}".parse().unwrap(), quiet: false };
            let roots = Roots::of(&cluster(Some("bb")));
            render(view, &Filters::new(&[], FILTERS).unwrap(), &roots, &output)
        };
        assert_eq!(status(under("bb")), "Ready\n");
        assert_eq!(status(under("aa")), "Needs Rotation\n");
    }
}
