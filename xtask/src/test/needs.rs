//! What a suite needs before it runs: installed tools, packages, and environment variables.

use std::ffi::OsString;

use anyhow::Result;
use shoal_tests::lab::cloud::{self, Cloud};

use super::former;
use crate::arch::Arch;
use crate::{dist, setup};

/// What must be prepared for a suite. From `Tools` on, each includes those.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    Lab,
    UnitTools,
    Chaos,
    /// Docker, and the clients and servers of cluster tests.
    Tools,
    /// Daemons attach native XDP, as with `xdp = "native"`. By default they use TC on a veth.
    NativeXdp,
    /// A Docker Engine on each host of a lab runs the tasks.
    Containers,
    /// Only the tests of the profile `core` run, once on the mimic of each cloud.
    Clouds,
    /// etcd, and Traefik, which Debian does not have.
    Examples,
    /// The newest Docker CLI and Compose.
    NewestClients,
    /// Prometheus and Chromium.
    Monitoring,
    /// The Debian package, and a root to install it in.
    Package,
    /// That, and virtual machines.
    Machines {
        /// Three managers that are emulated and not optimised hear each other too late.
        release: bool,
    },
    /// The package, and other kernels.
    Kernels,
    /// All that `dist` builds, and systems of both architectures.
    Dist,
    /// The binaries of former releases. The suite runs with each, by TC and by native XDP.
    FormerReleases,
}

/// Installs what a suite needs and the checkout does not build.
pub fn install(needs: Needs) -> Result<()> {
    if !matches!(needs, Needs::Lab | Needs::UnitTools | Needs::Chaos) {
        setup::for_test()?;
    }
    match needs {
        Needs::Lab => setup::for_lab(),
        Needs::UnitTools => setup::for_unit_tests(),
        Needs::Chaos => setup::for_chaos(),
        Needs::Tools
        | Needs::NativeXdp
        | Needs::Containers
        | Needs::Clouds
        | Needs::FormerReleases => Ok(()),
        Needs::Examples => setup::for_examples(),
        Needs::NewestClients => setup::docker_clients().map(drop),
        Needs::Dist => setup::for_dist_tests(),
        Needs::Monitoring => setup::for_monitoring(),
        Needs::Package => setup::for_package(),
        Needs::Machines { .. } => setup::for_machines(),
        Needs::Kernels => setup::for_kernels().and_then(|()| setup::for_guests()),
    }
}

/// Makes what a suite needs. The suite runs once for each set of variables in the result.
pub fn prepare(needs: Needs) -> Result<Vec<Vec<(&'static str, OsString)>>> {
    install(needs)?;
    let native_xdp = ("SHOAL_XDP", OsString::from("native"));
    match needs {
        Needs::Lab | Needs::UnitTools | Needs::Chaos | Needs::Tools | Needs::Monitoring => {}
        Needs::NativeXdp => return Ok(vec![vec![native_xdp]]),
        Needs::Containers => return Ok(vec![vec![("SHOAL_RUNTIME", "docker".into())]]),
        Needs::Clouds => {
            return Ok(Cloud::ALL.map(|it| vec![(cloud::VARIABLE, it.name().into())]).into());
        }
        Needs::Examples => return Ok(vec![vec![("SHOAL_TRAEFIK", setup::traefik()?.into())]]),
        Needs::NewestClients => {
            let mut path = setup::docker_clients()?.into_os_string();
            path.extend([OsString::from(":"), std::env::var_os("PATH").unwrap_or_default()]);
            return Ok(vec![vec![("PATH", path), ("SHOAL_NEWEST_CLIENTS", "1".into())]]);
        }
        Needs::Package | Needs::Kernels => dist::for_test(false)?,
        Needs::Machines { release } => dist::for_test(release)?,
        Needs::Dist => {
            dist::make(&Arch::ALL)?;
            return Ok(vec![vec![("SHOAL_ARM64_CASES", dist::packet_cases(Arch::Arm64)?.into())]]);
        }
        Needs::FormerReleases => {
            let mut variants = Vec::new();
            for release in former::RELEASES {
                let former = ("SHOAL_FORMER", OsString::from(former::shoal(release)?));
                variants.extend([vec![former.clone()], vec![former, native_xdp.clone()]]);
            }
            return Ok(variants);
        }
    }
    Ok(vec![Vec::new()])
}
