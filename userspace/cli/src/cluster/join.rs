//! `shoal join`: makes this node a member of a cluster. The token decides as what.

use shoal_api::{ErrorReason, JoinClusterRequest, NodeAvailability, NodeRole};
use shoal_client::Client;
use shoal_doctor::firewall;
use shoal_terminal::{Usage, say};

use super::waiting::with_progress;
use super::{Availability, addrs, connectivity};

/// Flags and arguments of `shoal join`.
#[derive(clap::Args)]
pub struct Args {
    /// Join token, from `shoal join-token` on a manager. It determines this node's role: worker or
    /// manager.
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    token: String,
    /// Address advertised to the other nodes [default: the daemon's --advertise-addr, or detected].
    #[arg(long, value_name = "IP|INTERFACE|HOST[:PORT]", value_parser = addrs::advertise)]
    advertise_addr: Option<String>,
    /// Listen address of this node as a manager [default: the daemon's --listen-addr].
    #[arg(long, value_name = "IP|INTERFACE[:PORT]", value_parser = addrs::listen)]
    listen_addr: Option<String>,
    /// Address for data path (VXLAN) traffic between nodes [default: the daemon's --data-path-addr,
    /// or the advertised address].
    #[arg(long, value_name = "IP|INTERFACE", value_parser = addrs::data_path)]
    data_path_addr: Option<String>,
    /// Availability of this node: active, pause or drain.
    #[arg(long, default_value = "active", value_parser = Availability::parse)]
    availability: Availability,
    /// Proceed although the host's rules in the iptables chain DOCKER-USER will not apply to tasks.
    #[arg(long)]
    ignore_docker_user: bool,
    /// Manager addresses; one is enough. DNS names are resolved again on each use.
    #[arg(required = true, value_name = "HOST:PORT", value_delimiter = ',')]
    addrs: Vec<String>,
}

/// Asks the daemon, waits until the node is a member, and looks whether packets get to the others.
///
/// # Errors
/// What the daemon answered, or an address that is none.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let request = request(args)?;
    let port = request.addrs.iter().find_map(|addr| Some(addr.rsplit_once(':')?.1.to_owned()));
    let joined = with_progress("reach a manager", client.local().await?.join(request)).await;
    let answer = match (joined, port) {
        (Err(status), Some(port))
            if ErrorReason::of(&status) == ErrorReason::NoManagerReachable =>
        {
            let told = format!("{}\n{}", status.message(), firewall::advice(port, "tcp"));
            return Err(tonic::Status::new(status.code(), told).into());
        }
        (answer, _) => answer?.into_inner(),
    };
    addrs::tell_of_nat(&answer.addr, &answer.private_addr);
    say(text(answer.role()));
    connectivity::check(client).await;
    crate::xdp::tell_of_next_boot(client).await;
    Ok(())
}

fn request(args: Args) -> Result<JoinClusterRequest, Usage> {
    let addrs: Result<Vec<String>, String> =
        args.addrs.iter().map(|addr| addrs::manager(addr.trim())).collect();
    if args.token.trim().is_empty() {
        return Err(Usage(
            "invalid join token: give the one that `shoal join-token worker` prints on a manager \
             with --token"
                .to_owned(),
        ));
    }
    Ok(JoinClusterRequest {
        addrs: addrs.map_err(Usage)?,
        token: args.token.trim().to_owned(),
        advertise_addr: args.advertise_addr.unwrap_or_default(),
        listen_addr: args.listen_addr.unwrap_or_default(),
        data_path_addr: args.data_path_addr.unwrap_or_default(),
        availability: NodeAvailability::from(args.availability).into(),
        ignore_docker_user: args.ignore_docker_user,
    })
}

fn text(role: NodeRole) -> &'static str {
    match role {
        NodeRole::Worker => "This node joined a swarm as a worker.\n",
        NodeRole::Manager => "This node joined a swarm as a manager.\n",
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    fn check(arguments: &[&str]) -> Result<JoinClusterRequest, String> {
        let line = Line::try_parse_from(["join"].iter().chain(arguments));
        request(line.map_err(|error| error.to_string())?.args).map_err(|error| error.to_string())
    }

    #[test]
    fn several_managers_are_given_apart_or_with_commas() {
        let request = check(&["--token", "t", "n1.example,10.0.0.2:99", "fd88::3"]).unwrap();
        assert_eq!(request.addrs, ["n1.example:2377", "10.0.0.2:99", "[fd88::3]:2377"]);
        assert_eq!(request.token, "t");
    }

    #[test]
    fn a_join_without_token_or_with_a_bad_address_is_refused_here() {
        let refused = check(&["10.0.0.1"]).unwrap_err();
        assert!(refused.starts_with("invalid join token: "), "{refused}");
        let refused = check(&["--token", "t", "10.0.0.1,"]).unwrap_err();
        assert_eq!(refused, "invalid manager address \"\": use HOST:PORT");
    }

    #[test]
    fn the_role_is_told_in_dockers_words() {
        assert_eq!(text(NodeRole::Worker), "This node joined a swarm as a worker.\n");
        assert_eq!(text(NodeRole::Manager), "This node joined a swarm as a manager.\n");
    }
}
