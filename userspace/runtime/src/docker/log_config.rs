//! Containers whose output cannot fill their host's disk.
//!
//! An engine keeps all output unless somebody says otherwise: the service, or the engine's own
//! settings. It shows these nowhere but on a container. So a container that was made, and not
//! started yet, tells; where nothing bounds its output, it is made once more, with the limits that
//! the daemon's own tasks have. What was found out serves the next containers for a while, as tasks
//! come by many.

use std::time::Duration;

use bollard::models::{ContainerCreateBody, HostConfig, HostConfigLogConfig};
use shoal_shim::logs::files::Limits;
use tokio::time::Instant;

use super::engine::EngineError;
use super::node::Learned;
use super::node::Node;

/// The driver that keeps everything.
const UNBOUNDED: &str = "json-file";
const MAX_SIZE: &str = "max-size";
const MAX_FILE: &str = "max-file";
/// How long an answer serves: an engine may be started anew with other settings.
const CACHE_TTL: Duration = Duration::from_secs(60);

impl Node {
    /// Makes a container, and bounds its output where nobody else does.
    pub(super) async fn create(
        &self,
        name: &str,
        body: ContainerCreateBody,
    ) -> Result<String, EngineError> {
        let said = body.host_config.as_ref().and_then(|host| host.log_config.clone());
        let with = |log_config: &Option<HostConfigLogConfig>| {
            let host = body.host_config.clone().unwrap_or_default();
            let host = HostConfig { log_config: log_config.clone(), ..host };
            ContainerCreateBody { host_config: Some(host), ..body.clone() }
        };
        let learned = self.learned.lock().clone();
        if let Some(learned) = learned.filter(|it| it.said == said && it.at.elapsed() < CACHE_TTL) {
            return self.engine.create(name, with(&learned.told)).await;
        }
        let id = self.engine.create(name, body.clone()).await?;
        let made = self.engine.inspect(&id).await?.map(|container| container.host_config);
        let bounded = made.and_then(|host| host.log_config).and_then(bounded);
        let is_bounded = bounded.is_none();
        let told = bounded.or_else(|| said.clone());
        *self.learned.lock() = Some(Learned { at: Instant::now(), said, told: told.clone() });
        if is_bounded {
            return Ok(id);
        }
        self.engine.remove(&id).await?;
        self.engine.create(name, with(&told)).await
    }
}

/// The same with limits; `None` where there are some, or the output goes elsewhere.
fn bounded(log: HostConfigLogConfig) -> Option<HostConfigLogConfig> {
    let HostConfigLogConfig { typ, config } = log;
    let mut config = config.unwrap_or_default();
    if typ.as_deref() != Some(UNBOUNDED) || config.contains_key(MAX_SIZE) {
        return None;
    }
    let limits = Limits::default();
    config.insert(MAX_SIZE.into(), limits.max_bytes.to_string());
    config.entry(MAX_FILE.into()).or_insert_with(|| limits.max_files.to_string());
    Some(HostConfigLogConfig { typ, config: Some(config) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_bounded_where_neither_the_service_nor_the_engine_does() {
        let log = |driver: &str, options: &[(&str, &str)]| HostConfigLogConfig {
            typ: Some(driver.into()),
            config: Some(options.iter().map(|&(k, v)| (k.to_owned(), v.to_owned())).collect()),
        };
        let check = |driver, options: &[_], expected: Option<&[_]>| {
            let expected = expected.map(|options| log(driver, options));
            assert_eq!(bounded(log(driver, options)), expected, "{driver} {options:?}");
        };
        let own = [("max-size", "10485760"), ("max-file", "2")];
        check("json-file", &[], Some(&own));
        check("json-file", &[("tag", "x")], Some(&[own[0], own[1], ("tag", "x")]));
        check("json-file", &[("max-file", "5")], Some(&[own[0], ("max-file", "5")]));
        check("json-file", &[("max-size", "1g")], None);
        check("local", &[], None);
        check("journald", &[], None);
    }
}
