//! A volume plugin of a Docker Engine whose storage is offline.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::{fs, thread};

use shoal_tests::needs_root;

/// Lists one volume, and fails every other call.
fn respond(mut stream: &UnixStream) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut request_line = String::new();
    reader.read_line(&mut request_line)?;
    let body = match request_line.split(' ').nth(1) {
        Some("/Plugin.Activate") => r#"{"Implements": ["VolumeDriver"]}"#,
        Some("/VolumeDriver.List") => r#"{"Volumes": [{"Name": "archive"}]}"#,
        _ => r#"{"Err": "the storage is offline"}"#,
    };
    let length = body.len();
    write!(stream, "HTTP/1.0 200 OK\r\nContent-Length: {length}\r\n\r\n{body}")?;
    // Closing with unread data would reset the connection.
    io::copy(&mut reader, &mut io::sink()).map(drop)
}

#[test]
fn removing_a_volume_fails_if_its_plugin_cannot_look_it_up() {
    needs_root!();
    let cluster = super::cluster("dp", 1, 1);
    let plugins = cluster.lab.host_dir("n1").join("docker/run/docker/plugins");
    fs::create_dir_all(&plugins).unwrap();
    let plugin = UnixListener::bind(plugins.join("nas.sock")).unwrap();
    thread::spawn(move || {
        for stream in plugin.incoming().flatten() {
            thread::spawn(move || respond(&stream));
        }
    });
    assert_eq!(cluster.shoal(&["volume", "ls", "--quiet"]), "archive\n");

    let error = cluster.lab.shoal("n1", &["volume", "rm", "archive"]).unwrap_err().to_string();
    assert!(error.contains("cannot look it up; check its plugin nas"), "{error}");
}
