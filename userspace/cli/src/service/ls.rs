//! `shoal service ls`.

use std::collections::BTreeMap;

use shoal_api::{Service, ServiceMode, ServiceStatus};
use shoal_client::Client;
use shoal_docker_model::filter::{Filter, Filters};
use shoal_docker_model::human::{ahead, natural, now_ns};
use shoal_terminal::listing::{Listing, Output, short};
use shoal_terminal::say;

use super::note::note;
use crate::image::without_digest;

/// Flags of `shoal service ls`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    output: Output,
    /// Filter by id or name (prefix), label, or mode=replicated|global|replicated-job|global-job.
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = Filter::parse)]
    filter: Vec<Filter>,
}

impl Args {
    /// With one more filter.
    pub fn only(mut self, filter: Filter) -> Self {
        self.filter.push(filter);
        self
    }
}

const COLUMNS: &[(&str, &str)] = &[
    ("ID", "ID"),
    ("NAME", "Name"),
    ("MODE", "Mode"),
    ("REPLICAS", "Replicas"),
    ("IMAGE", "Image"),
    ("PORTS", "Ports"),
    ("SCHEDULE", "Schedule"),
    ("NEXT RUN", "NextRun"),
    ("NOTE", "Note"),
];
/// The table has only these, as in Docker, and of the others those that are not empty.
const DOCKER_COLUMNS: usize = 6;

const FILTERS: &[&str] = &["id", "label", "mode", "name"];
const MODES: &[&str] = &["replicated", "global", "replicated-job", "global-job"];

/// Prints the table.
///
/// # Errors
/// A filter that there is not, or what the daemon answered.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let filters = Filters::new(&args.filter, FILTERS)?;
    filters.words("mode", MODES)?;
    let (services, statuses) = client.services_with_status().await?;
    say(&render(services, &statuses, &filters, &args.output, now_ns()));
    Ok(())
}

fn render(
    mut services: Vec<Service>,
    statuses: &[ServiceStatus],
    filters: &Filters,
    output: &Output,
    now_ns: u64,
) -> String {
    let statuses: BTreeMap<&str, &ServiceStatus> =
        statuses.iter().map(|status| (status.service_id.as_str(), status)).collect();
    services.retain(|service| filters.admits_service(service));
    services.sort_by(|a, b| natural(a.name(), b.name()).then_with(|| a.id.cmp(&b.id)));
    let mut listing = Listing::new(COLUMNS).optional_from(DOCKER_COLUMNS);
    for service in &services {
        let status = statuses.get(service.id.as_str()).copied().cloned().unwrap_or_default();
        let spec = service.spec.clone().unwrap_or_default();
        let container = spec.task.and_then(|task| task.container.clone()).unwrap_or_default();
        let mut cells = vec![
            short(&service.id),
            spec.name,
            service.mode().word().replace('-', " "),
            replicas(service, &status),
            without_digest(&container.image),
            shoal_terminal::ports::show_ingress(&service.ports),
        ];
        cells.extend(schedule(service, now_ns));
        cells.push(note(service.update_status.as_ref(), status.crash_loop_at_ns, now_ns));
        listing.push(&short(&service.id), cells, vec![("FullID", service.id.clone().into())]);
    }
    listing.render(output)
}

/// `2/3`, `2/3 (max 1 per node)`, and of a job `1/1 (2/3 completed)`.
fn replicas(service: &Service, status: &ServiceStatus) -> String {
    let ServiceStatus { running_tasks, desired_tasks, completed_tasks, .. } = status;
    let backends = status.backends.map(|it| format!(" ({it})")).unwrap_or_default();
    let stopped = match service.stopped_slots.len() {
        0 => String::new(),
        count => format!(" ({count} stopped)"),
    };
    let now = format!("{running_tasks}/{desired_tasks}{stopped}{backends}");
    let spec = service.spec.as_ref();
    match service.mode() {
        ServiceMode::ReplicatedJob => {
            format!("{now} ({completed_tasks}/{} completed)", service.replicas())
        }
        ServiceMode::GlobalJob => {
            format!("{now} ({completed_tasks}/{} completed)", desired_tasks + completed_tasks)
        }
        ServiceMode::Global => now,
        ServiceMode::Replicated => match spec.and_then(|spec| spec.placement()) {
            Some(placement) if placement.max_replicas != 0 => {
                format!("{now} (max {} per node)", placement.max_replicas)
            }
            _ => now,
        },
    }
}

/// `0 3 * * * (UTC)` and `in 5 hours (2 skipped)`; both are empty without a schedule.
fn schedule(service: &Service, now_ns: u64) -> [String; 2] {
    let Some((schedule, job)) = service.schedule().zip(service.job_status) else {
        return Default::default();
    };
    let next = if job.queued { "queued".to_owned() } else { ahead(job.next_run_at_ns, now_ns) };
    let next = match job.skipped_runs {
        0 => next,
        skipped => format!("{next} ({skipped} skipped)"),
    };
    [format!("{} ({})", schedule.cron, schedule.zone_name()), next]
}

#[cfg(test)]
mod tests {
    use shoal_api::{
        ContainerSpec, JobStatus, Placement, PortConfig, Schedule, ServiceSpec, TaskSpec,
    };

    use super::*;
    use shoal_terminal::listing::Format;

    fn service(name: &str, mode: ServiceMode) -> Service {
        let container = ContainerSpec { image: "rootfs:/".into(), ..ContainerSpec::default() };
        Service {
            id: name.repeat(25),
            spec: Some(ServiceSpec {
                name: name.into(),
                mode: mode.into(),
                replicas: 3,
                labels: [("tier".to_owned(), name.to_owned())].into(),
                task: Some(TaskSpec { container: Some(container), ..TaskSpec::default() }.into()),
                ..ServiceSpec::default()
            }),
            ..Service::default()
        }
    }

    fn list(filters: &[&str]) -> String {
        let mut a = service("a", ServiceMode::Replicated);
        a.ports =
            vec![PortConfig { target_port: 80, published_port: 8080, ..PortConfig::default() }];
        let mut b = service("b", ServiceMode::Replicated);
        b.spec.as_mut().unwrap().task.as_mut().unwrap().placement =
            Some(Placement { max_replicas: 1, ..Placement::default() });
        let services = vec![
            service("e", ServiceMode::GlobalJob),
            service("d", ServiceMode::ReplicatedJob),
            service("c", ServiceMode::Global),
            b,
            a,
        ];
        let status = |service: &Service| ServiceStatus {
            backends: None,
            crash_loop_at_ns: 0,
            service_id: service.id.clone(),
            running_tasks: 1,
            desired_tasks: 2,
            completed_tasks: if service.mode().is_job() { 1 } else { 0 },
        };
        let statuses: Vec<_> = services.iter().map(status).collect();
        let filters: Vec<Filter> = filters.iter().map(|f| Filter::parse(f).unwrap()).collect();
        let filters = Filters::new(&filters, FILTERS).unwrap();
        let output = Output { format: "table".parse().unwrap(), quiet: false };
        render(services, &statuses, &filters, &output, 0)
    }

    #[test]
    fn services_are_listed_as_docker_lists_them() {
        let expected = "\
ID             NAME      MODE             REPLICAS               IMAGE      PORTS
aaaaaaaaaaaa   a         replicated       1/2                    rootfs:/   *:8080->80/tcp
bbbbbbbbbbbb   b         replicated       1/2 (max 1 per node)   rootfs:/   
cccccccccccc   c         global           1/2                    rootfs:/   
dddddddddddd   d         replicated job   1/2 (1/3 completed)    rootfs:/   
eeeeeeeeeeee   e         global job       1/2 (1/3 completed)    rootfs:/   
";
        assert_eq!(list(&[]), expected);
    }

    #[test]
    fn a_scheduled_job_shows_its_schedule_its_next_run_and_what_was_skipped() {
        let mut job = service("a", ServiceMode::GlobalJob);
        let schedule = Schedule { cron: "0 3 * * *".into(), ..Schedule::default() };
        job.spec.as_mut().unwrap().schedule = Some(schedule);
        let next_run_at_ns = 301_000_000_000;
        job.job_status = Some(JobStatus { next_run_at_ns, skipped_runs: 2, ..<_>::default() });
        let output = Output { format: Format::Table, quiet: false };
        let listed = render(vec![job], &[], &Filters::new(&[], FILTERS).unwrap(), &output, 1);
        assert!(listed.contains("PORTS     SCHEDULE          NEXT RUN\n"), "{listed}");
        assert!(listed.ends_with("0 3 * * * (UTC)   in 5 minutes (2 skipped)\n"), "{listed}");
    }

    #[test]
    fn filters_choose_services() {
        let names = |filters: &[&str]| -> Vec<String> {
            let word = |line: &str| line.split_whitespace().nth(1).unwrap().to_owned();
            list(filters).lines().skip(1).map(word).collect()
        };
        assert_eq!(names(&["mode=global"]), ["c"]);
        assert_eq!(names(&["mode=replicated", "name=b"]), ["b"]);
        assert_eq!(names(&["id=dd"]), ["d"]);
        assert_eq!(names(&["label=tier=e"]), ["e"]);
        assert_eq!(names(&["label=tier=none"]), Vec::<String>::new());
    }
}
