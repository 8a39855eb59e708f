//! `shoal service scale`.

use shoal_api::{Service, ServiceSpec};
use shoal_client::Client;
use shoal_client::rollout::Operation;
use shoal_terminal::{Usage, say, sentence};

use super::change::{self, Change};
use super::flags::Wait;
use super::rollout;

/// Flags and arguments of `shoal service scale`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    wait: Wait,
    /// Services, each with its number of replicas.
    #[arg(required = true, value_name = "SERVICE=REPLICAS")]
    scales: Vec<String>,
}

/// Changes all services, then waits for each; goes on after an error.
///
/// # Errors
/// A word that is not `SERVICE=REPLICAS` (nothing is changed then), or, each with its service, what
/// is in the way.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let scales: Vec<(&str, u64)> =
        args.scales.iter().map(|scale| parse(scale)).collect::<Result<_, _>>()?;
    let mut errors = Vec::new();
    let mut changed = Vec::new();
    for (word, replicas) in scales {
        match change::change(client, word, |service| scaled(service, replicas)).await {
            Ok(service) => {
                say(&format!("{word} scaled to {replicas}\n"));
                changed.push((word, service));
            }
            // Without a daemon there is nothing to go on with.
            Err(error) if error.is::<shoal_client::NoDaemon>() => return Err(error),
            Err(error) => errors.push(format!("{word}: {}", sentence(&error))),
        }
    }
    if !args.wait.detach {
        let policy = args.wait.begin();
        for (word, service) in changed {
            if let Err(error) = rollout::wait(client, service, Operation::Change, policy).await {
                errors.push(format!("{word}: {}", sentence(&error)));
            }
        }
    }
    anyhow::ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}

fn parse(scale: &str) -> Result<(&str, u64), Usage> {
    let (word, replicas) = scale
        .split_once('=')
        .filter(|(word, replicas)| !word.is_empty() && !replicas.is_empty())
        .ok_or_else(|| Usage(format!("invalid scale specifier '{scale}': use SERVICE=REPLICAS")))?;
    let number = replicas.parse().map_err(|_| {
        Usage(format!("invalid replicas value {replicas} in '{scale}': use a number"))
    })?;
    Ok((word, number))
}

fn scaled(service: &Service, replicas: u64) -> anyhow::Result<Change> {
    anyhow::ensure!(
        !service.mode().is_global(),
        "scale can only be used with replicated or replicated-job mode"
    );
    let spec = service.spec.clone().unwrap_or_default();
    if let Some(policy) = &spec.autoscale {
        anyhow::bail!(policy.refusal());
    }
    Ok(Change::Spec(Box::new(ServiceSpec { replicas, ..spec })))
}

#[cfg(test)]
mod tests {
    use shoal_api::ServiceMode;

    use super::*;

    #[test]
    fn a_scale_is_a_service_and_a_number() {
        assert_eq!(parse("web=5").unwrap(), ("web", 5));
        let error = |scale| parse(scale).unwrap_err().to_string();
        assert_eq!(error("web"), "invalid scale specifier 'web': use SERVICE=REPLICAS");
        assert_eq!(error("web="), "invalid scale specifier 'web=': use SERVICE=REPLICAS");
        assert_eq!(error("=1"), "invalid scale specifier '=1': use SERVICE=REPLICAS");
        assert_eq!(error("web=-1"), "invalid replicas value -1 in 'web=-1': use a number");
    }

    #[test]
    fn only_what_has_replicas_is_scaled() {
        let service = |mode: ServiceMode| Service {
            spec: Some(ServiceSpec { mode: mode.into(), replicas: 1, ..ServiceSpec::default() }),
            ..Service::default()
        };
        for mode in [ServiceMode::Replicated, ServiceMode::ReplicatedJob] {
            let Ok(Change::Spec(spec)) = scaled(&service(mode), 4) else { panic!("{mode:?}") };
            assert_eq!((spec.replicas, spec.mode()), (4, mode));
        }
        for mode in [ServiceMode::Global, ServiceMode::GlobalJob] {
            let Err(error) = scaled(&service(mode), 4) else { panic!("{mode:?}") };
            let text = "scale can only be used with replicated or replicated-job mode";
            assert_eq!(error.to_string(), text);
        }
    }
}
