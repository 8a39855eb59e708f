//! Traefik for the suite `examples`. Debian has no package of it, so it comes from conda-forge.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};

use super::step;
use crate::shell::{run, target, which};

/// The minor version that `examples/traefik` names.
const PACKAGE: &str = "traefik=3.7";

/// The program: the one that `SHOAL_TRAEFIK` names, or one that is fetched once.
pub fn traefik() -> Result<PathBuf> {
    if let Some(own) = std::env::var_os("SHOAL_TRAEFIK") {
        return Ok(std::path::absolute(own)?);
    }
    let program = target().join(PACKAGE.replace('=', "-"));
    if program.exists() {
        return Ok(program);
    }
    ensure!(
        which("micromamba").is_some(),
        "Traefik is installed with micromamba, which is missing: install it, or set SHOAL_TRAEFIK \
         to the program of Traefik 3"
    );
    step("fetching Traefik from conda-forge", || {
        let prefix = target().join("traefik.begun");
        // An interrupted run left its directory.
        let _ = std::fs::remove_dir_all(&prefix);
        let create = ["create", "-qy", "--override-channels", "-c", "conda-forge", PACKAGE, "-p"];
        run(Command::new("micromamba").args(create).arg(&prefix))?;
        // A node pulls it in each test, and symbols are a large part of it.
        let stripped = prefix.join("stripped");
        run(Command::new("strip").arg(prefix.join("bin/traefik")).arg("-o").arg(&stripped))?;
        std::fs::rename(stripped, &program)?;
        Ok(std::fs::remove_dir_all(prefix)?)
    })?;
    Ok(program)
}
