//! Daemons whose wall clock is wrong, by libfaketime.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};

use super::Lab;

/// The wall clock of one daemon.
#[derive(Debug)]
pub struct Clock(PathBuf);

impl Clock {
    /// Gives it an offset such as `+400d`, within a second.
    ///
    /// # Errors
    /// The lab is not up.
    pub fn set(&self, offset: &str) -> Result<()> {
        let new = self.0.with_extension("new");
        fs::write(&new, offset)?;
        Ok(fs::rename(new, &self.0)?)
    }
}

impl Lab {
    /// Kills a host's daemon, and starts one whose clock has this offset.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn restart_with_clock(&self, host: &str, offset: &str) -> Result<Clock> {
        let clock = Clock(self.dir().join(format!("clock-{host}")));
        clock.set(offset)?;
        let faketime = [
            ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1"),
            ("FAKETIME_TIMESTAMP_FILE", clock.0.to_str().context("its path is not text")?),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ];
        self.kill(host)?;
        self.start_with(host, &faketime)?;
        // libfaketime removes these only at a regular exit.
        let pid = self.daemon_pid(host).context("the daemon has exited")?;
        self.sh(host, &format!("rm -f /dev/shm/*faketime_*_{pid}"))?;
        Ok(clock)
    }
}
