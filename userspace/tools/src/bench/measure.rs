//! Carries out a planned run: the rounds, then the CPU time, while the nodes' hooks are watched.

use std::time::Duration;

use anyhow::Result;
use shoal_api::escape;
use shoal_client::Client;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::args::Args;
use super::cpu;
use super::figures::Figure;
use super::hooks::{History, Phase};
use super::meter::apart;
use super::run::{Kind, Run};

/// How often the nodes' reports are read. XDP on demand stays on or off for longer than this.
const REPORT_POLL: Duration = Duration::from_secs(1);
/// The figures are worth printing without the reports.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Fills in the results of the run.
pub async fn measure(client: &Client, run: &mut Run, args: &Args) -> Result<()> {
    let mut nodes: Vec<_> =
        run.hosts.iter().map(|host| (host.node.id.clone(), History::default())).collect();
    let phase = watch::Sender::new(Phase::Round(1));
    let current = || *phase.borrow();
    observe(client, &mut nodes, current()).await;
    let follow = async {
        loop {
            sleep(REPORT_POLL).await;
            observe(client, &mut nodes, current()).await;
            if !args.no_cpu {
                // This keeps the nodes at their shortest interval between samples.
                cpu::overview(client, &nodes[0].0).await;
            }
        }
    };
    tokio::select! {
        loaded = load(client, run, args, &phase) => loaded?,
        () = follow => {}
    }
    observe(client, &mut nodes, current()).await;
    for (host, (_, history)) in run.hosts.iter_mut().zip(nodes) {
        host.history = history;
    }
    add_notes(run);
    Ok(())
}

async fn observe(client: &Client, nodes: &mut [(String, History)], phase: Phase) {
    let Ok(Ok(kernels)) = timeout(REPORT_TIMEOUT, client.kernels()).await else { return };
    for (id, history) in nodes {
        let node = kernels.iter().find(|it| it.node_id == *id);
        if let Some(report) = node.and_then(|it| it.kernel.as_ref()) {
            history.observe(report, phase);
        }
    }
}

async fn load(
    client: &Client,
    run: &mut Run,
    args: &Args,
    phase: &watch::Sender<Phase>,
) -> Result<()> {
    let name = |path| escape::terminal(&run.name(path)).into_owned();
    let (names, load) = (run.paths.iter().map(name).collect::<Vec<_>>(), run.load);
    let first = run.workload.figures()[0];
    for round in 1..=args.rounds {
        phase.send_replace(Phase::Round(round));
        for (path, name) in run.paths.iter_mut().zip(&names) {
            eprintln!("Round {round} of {}: {name}", args.rounds);
            let (workload, target) = (run.workload.clone(), path.target);
            path.rounds.push(apart(move || load.round(&workload, target)).await?);
        }
        // More load would only wait for timeouts.
        if run.paths.iter().flat_map(|it| &it.rounds).any(|it| !it.figures.contains_key(&first)) {
            return Ok(());
        }
    }
    if args.no_cpu {
        return Ok(());
    }
    phase.send_replace(Phase::Cpu);
    let mut is_complete = true;
    for (at, name) in names.iter().enumerate() {
        eprintln!("CPU time: {name}");
        let (hosts, target) = (run.hosts_of(&run.paths[at]), run.paths[at].target);
        let ids: Vec<_> = hosts.iter().map(|host| run.hosts[*host].node.id.clone()).collect();
        let (costs, failed) =
            cpu::measure(client, &ids, load, run.workload.clone(), target).await?;
        is_complete &=
            costs.iter().all(|it| it.is_some_and(|it| it.microseconds_per_request.is_some()));
        let known = hosts.into_iter().zip(costs).filter_map(|(host, cost)| Some((host, cost?)));
        (run.paths[at].costs, run.paths[at].failed_later) = (known.collect(), failed);
    }
    if !is_complete {
        run.notes.push(
            "A node's CPU time per request is not known if its samples were too far apart, or if \
             it was almost idle."
                .to_owned(),
        );
    }
    Ok(())
}

fn add_notes(run: &mut Run) {
    let forwards_itself = run.paths.iter().any(|it| it.kind == Kind::Forwarded && it.entry == 0);
    let mut rounds = run.paths.iter().flat_map(|path| &path.rounds);
    let mut bulk = [Figure::Download, Figure::Upload].to_vec();
    bulk.retain(|figure| run.workload.figures().contains(figure));
    let lacks_bulk = rounds
        .any(|it| it.failed == 0 && bulk.iter().any(|figure| !it.figures.contains_key(figure)));
    let notes = [
        (lacks_bulk, "A round completed no bulk transfer in time. Use a longer --duration."),
        (
            forwards_itself,
            "The client is also the ingress node, so its requests do not arrive on a NIC there, \
             and XDP does not forward them.",
        ),
        (
            run.hosts.iter().any(|host| !host.history.changes.is_empty()),
            "A hook changed during the run, so the figures may mix both hooks.",
        ),
    ];
    run.notes.extend(notes.into_iter().filter(|(applies, _)| *applies).map(|it| it.1.to_owned()));
}
