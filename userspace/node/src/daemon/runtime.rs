//! The runtime of this node's new tasks: chosen once, and kept until the setting names another.
//!
//! Each runtime has its own volumes and images. A choice that depended on whether an engine
//! responds at a given start would part the node's tasks from their data.

use std::path::Path;
use std::{fmt, fs};

use shoal_config::{Config, Runtime as Setting};
use shoal_runtime::Runtime;
use shoal_runtime::docker::{self, Presence};
use shoal_runtime::past;
use tracing::{info, warn};

use super::state;

/// The file in the state directory with the runtime's name. Like the volumes, it stays when the
/// node leaves its cluster.
const FILE: &str = "runtime";

/// A runtime, and what is known of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chosen {
    /// For the agent.
    pub runtime: Runtime,
    /// Of the Docker Engine; `None` without one.
    pub release: Option<String>,
    /// Why the node has this runtime.
    pub reason: &'static str,
    /// `auto` has taken it from the node's past, without a test.
    pub is_inherited: bool,
}

/// `native`, or `docker 29.3.1`.
impl fmt::Display for Chosen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(name(self.runtime))?;
        self.release.iter().try_for_each(|release| write!(f, " {release}"))
    }
}

/// Chooses, stores the choice, and says once in the log what and why.
pub async fn choose(config: &Config) -> Chosen {
    let (file, socket) = (config.state_dir.join(FILE), &config.docker_socket);
    let stored = stored(&file);
    let mut known = match config.runtime {
        Setting::Native => Some((Runtime::Native, "as configured")),
        Setting::Docker => Some((Runtime::Docker, "as configured")),
        Setting::Auto => stored
            .map(|runtime| (runtime, "kept from an earlier start"))
            .or_else(|| Some((past::of_tasks(&config.state_dir)?, "its tasks last ran with it")))
            .or_else(|| Some((past::of_volumes(&config.state_dir)?, "it has this node's volumes"))),
    };
    let is_inherited = config.runtime == Setting::Auto && known.is_some();
    let mut engine = match known {
        Some((Runtime::Native, _)) => Presence::Absent,
        _ => docker::presence(socket).await,
    };
    if known.is_none()
        && matches!(engine, Presence::Responds { .. })
        && let Some(error) = docker::refusal(socket, &config.state_dir).await
    {
        warn!(error, "the Docker Engine cannot run tasks, so this node uses the native runtime");
        engine = Presence::Absent;
        known = Some((Runtime::Native, "the Docker Engine could not run a test container"));
    }
    let (runtime, reason) = known.unwrap_or(match engine {
        Presence::Responds { .. } => (Runtime::Docker, "a Docker Engine responded"),
        Presence::Starting => (Runtime::Docker, "a Docker Engine was starting"),
        Presence::Absent => (Runtime::Native, "no Docker Engine was found"),
    });
    // A daemon must start on a full disk, too. The next one then goes by the tasks.
    if stored != Some(runtime)
        && let Err(error) = state::replace(&file, format!("{}\n", name(runtime)).as_bytes())
    {
        warn!(%error, "failed to store the choice of runtime");
    }
    let chosen = Chosen { runtime, release: engine.release(), reason, is_inherited };
    if runtime == Runtime::Docker && chosen.release.is_none() {
        warn!(socket = %socket.display(), "no Docker Engine responds: tasks wait for it");
    }
    info!(runtime = %chosen, why = reason, "selected the runtime for new tasks");
    chosen
}

fn stored(file: &Path) -> Option<Runtime> {
    let text = fs::read_to_string(file).ok()?;
    [Runtime::Native, Runtime::Docker].into_iter().find(|runtime| name(*runtime) == text.trim())
}

const fn name(runtime: Runtime) -> &'static str {
    match runtime {
        Runtime::Native => "native",
        Runtime::Docker => "docker",
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use shoal_config::{self as config, Environment, Flags};

    use super::*;

    /// The runtime of a daemon that starts in a directory.
    async fn start(dir: &Path, runtime: Setting) -> Runtime {
        let file = dir.join("empty.toml");
        fs::write(&file, "").unwrap();
        let config = config::load(Flags::default(), None, Some(&file), &Environment(&|_| None));
        let (state_dir, docker_socket) = (dir.to_owned(), dir.join("engine.sock"));
        choose(&Config { runtime, state_dir, docker_socket, ..config.unwrap() }).await.runtime
    }

    /// Accepts connections and does not respond, as systemd does while the engine starts.
    fn starting_engine(dir: &Path) -> UnixListener {
        UnixListener::bind(dir.join("engine.sock")).unwrap()
    }

    #[tokio::test]
    async fn a_native_node_stays_native_beside_a_new_engine_until_its_setting_changes() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        assert_eq!(start(dir, Setting::Auto).await, Runtime::Native);
        let engine = starting_engine(dir);
        assert_eq!(start(dir, Setting::Auto).await, Runtime::Native);
        drop(engine);
        for (setting, runtime) in
            [(Setting::Docker, Runtime::Docker), (Setting::Native, Runtime::Native)]
        {
            assert_eq!(start(dir, setting).await, runtime);
            assert_eq!(start(dir, Setting::Auto).await, runtime);
        }
    }

    #[tokio::test]
    async fn a_node_keeps_its_engine_however_slowly_that_starts() {
        let dir = tempfile::tempdir().unwrap();
        let engine = starting_engine(dir.path());
        assert_eq!(start(dir.path(), Setting::Auto).await, Runtime::Docker);
        drop(engine);
        assert_eq!(start(dir.path(), Setting::Auto).await, Runtime::Docker);
    }

    #[tokio::test]
    async fn an_upgraded_node_goes_by_its_tasks_and_volumes_and_not_by_the_engine() {
        for (file, has_engine, expected) in [
            ("tasks/t1/container.json", false, Runtime::Docker),
            ("tasks/t1/config.json", true, Runtime::Native),
            ("volumes/data/_data/rows", true, Runtime::Native),
            ("starter", false, Runtime::Docker),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "{}").unwrap();
            let _engine = has_engine.then(|| starting_engine(dir.path()));
            assert_eq!(start(dir.path(), Setting::Auto).await, expected, "{file}");
            assert_eq!(stored(&dir.path().join(FILE)), Some(expected), "{file}");
        }
    }
}
