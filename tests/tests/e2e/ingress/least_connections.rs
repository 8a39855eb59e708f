//! `--balance connections`, with clients that keep their connections and reconnect.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::TIMEOUT;
use shoal_tests::lab::wait::poll;
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;

use super::shoal;

/// Open connections, each with its task.
struct Clients<'a> {
    cluster: &'a Cluster,
    open: Vec<(TcpStream, String)>,
}

impl Clients<'_> {
    /// Opens connections through both nodes until there are so many, 50 a second.
    fn fill(&mut self, count: usize) {
        let lab = &self.cluster.lab;
        let open = &mut self.open;
        let fill = || {
            poll("the connections", Duration::from_mins(1), Duration::from_millis(20), || {
                if open.len() < count {
                    let node = lab.addr(["n1", "n2"][open.len() % 2]);
                    let mut stream =
                        TcpStream::connect_timeout(&SocketAddr::from((node, 8080)), TIMEOUT)?;
                    let task = ask(&mut stream)?;
                    open.push((stream, task));
                }
                ensure!(open.len() == count, "{} are open", open.len());
                Ok(())
            })
        };
        self.cluster.must(lab.inside(CLIENT, fill).flatten());
    }

    /// Returns the number of connections that have ended.
    fn drop_ended(&mut self) -> usize {
        self.open.extract_if(.., |(stream, _)| ask(stream).is_err()).count()
    }

    fn shares(&self) -> BTreeMap<String, usize> {
        let mut shares = BTreeMap::new();
        self.open.iter().for_each(|(_, task)| *shares.entry(task.clone()).or_default() += 1);
        shares
    }
}

fn ask(stream: &mut TcpStream) -> Result<String> {
    Ok(http::parse_answer(&http::get_on(stream, "/", 5 * TIMEOUT, true)?)?.task)
}

#[test]
fn long_connections_end_up_even_after_an_update_and_an_added_task_fills_first() {
    needs_root!();
    let cluster = Cluster::up_with("lc", 1, 1);
    let flags = "-p 8080:80 --replicas 3 --balance connections --stop-grace-period 1s";
    cluster.responders("web", &Vec::from_iter(flags.split(' ')));
    let mut clients = Clients { cluster: &cluster, open: Vec::new() };
    clients.fill(300);

    shoal(&cluster, "service update -d --force web");
    cluster.wait("all clients to reach new tasks", 60, || {
        let state = shoal(&cluster, "service inspect --format {{.UpdateStatus.State}} web");
        let ended = clients.drop_ended();
        clients.fill(300);
        ensure!(state.trim() == "completed" && ended == 0, "{ended} have ended: {state}");
        Ok(())
    });
    let even = clients.shares();
    assert!(even.len() == 3 && even.values().all(|it| (90..=110).contains(it)), "{even:?}");

    shoal(&cluster, "service scale web=4");
    clients.fill(360);
    let added = clients.shares().into_iter().find(|(task, _)| !even.contains_key(task));
    assert!(added.is_some_and(|(_, count)| count >= 45), "{:?}", clients.shares());
    assert_eq!(clients.drop_ended(), 0);
}
