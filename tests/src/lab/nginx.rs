//! A stock nginx on a host outside the cluster.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::Lab;
use super::background::Background;

impl Lab {
    /// Starts one on a port of both IP families. It responds as `shoal responder` does, with its
    /// host in place of a task. `/big` has a megabyte.
    ///
    /// # Errors
    /// `nginx` is missing, or the port is taken.
    pub fn nginx(&self, host: &str, port: u16) -> Result<Background> {
        self.nginx_with(host, port, "", "")
    }

    /// The directory of that nginx, to which the paths in its configuration are relative.
    #[must_use]
    pub fn nginx_dir(&self, host: &str, port: u16) -> PathBuf {
        self.dir().join(format!("nginx-{host}-{port}"))
    }

    /// The same with more parameters of `listen`, and more directives of `server`.
    ///
    /// # Errors
    /// `nginx` is missing, or the port is taken.
    pub fn nginx_with(
        &self,
        host: &str,
        port: u16,
        listen: &str,
        server: &str,
    ) -> Result<Background> {
        let dir = self.nginx_dir(host, port);
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("big"), "0123456789".repeat(100_000))?;
        let config = format!(
            r#"daemon off; master_process off; pid pid; error_log stderr notice;
            events {{ worker_connections 4096; }}
            http {{
                access_log off;
                keepalive_timeout 1h;
                server {{
                    listen [::]:{port} ipv6only=off {listen};
                    {server}
                    location /big {{ root .; }}
                    location / {{
                        return 200 '{{"task":"{host}","node":"","client":"[$remote_addr]:$remote_port"}}';
                    }}
                }}
            }}"#
        );
        fs::write(dir.join("nginx.conf"), config)?;
        self.open_port(port)?;
        let mut nginx = Command::new(super::roots::which("nginx")?);
        let server = self
            .background(host, nginx.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(&dir))?;
        server.line_with("getrlimit")?;
        Ok(server)
    }
}
