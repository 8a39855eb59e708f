//! Programs from conda-forge, which Debian lacks or has only in old versions.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};

use super::{Tool, step};
use crate::shell::{run, target, which};

/// Traefik: the program that `SHOAL_TRAEFIK` names, or the version of `examples/traefik`.
pub fn traefik() -> Result<PathBuf> {
    match std::env::var_os("SHOAL_TRAEFIK") {
        Some(own) => Ok(std::path::absolute(own)?),
        None => Ok(install("traefik-3.7", &[("traefik", "traefik=3.7")])?.join("traefik")),
    }
}

/// A directory with the newest Docker CLI and Compose. Delete it to fetch newer ones.
pub fn docker_clients() -> Result<PathBuf> {
    install("docker", &[("docker", "docker-cli"), ("docker-compose", "docker-compose")])
}

/// Fetches self-contained programs once, and returns their directory.
fn install(name: &str, tools: &[Tool]) -> Result<PathBuf> {
    let directory = target().join("conda").join(name);
    if directory.exists() {
        return Ok(directory);
    }
    ensure!(which("micromamba").is_some(), "{name} comes from conda-forge: install micromamba");
    step(&format!("fetching {name} from conda-forge"), || {
        let prefix = directory.with_file_name("partial");
        // An interrupted run left its directory.
        let _ = std::fs::remove_dir_all(&prefix);
        let create = ["create", "-qy", "--override-channels", "-c", "conda-forge", "-p"];
        run(Command::new("micromamba")
            .args(create)
            .arg(&prefix)
            .args(tools.iter().map(|it| it.1)))?;
        // Nodes pull Traefik in each test, and symbols are a large part of it.
        let stripped = prefix.join("stripped");
        std::fs::create_dir(&stripped)?;
        for (program, _) in tools {
            let (from, to) = (prefix.join("bin").join(program), stripped.join(program));
            // It rejects some programs that conda has patched, such as Docker's CLI.
            if run(Command::new("strip").arg(&from).arg("-o").arg(&to)).is_err() {
                std::fs::copy(from, to)?;
            }
        }
        std::fs::rename(stripped, &directory)?;
        Ok(std::fs::remove_dir_all(prefix)?)
    })?;
    Ok(directory)
}
