//! A name server for hosts of a lab, and hosts that ask it in place of this machine's.

use std::net::{Ipv4Addr, UdpSocket};

use anyhow::Result;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use shoal_tests::lab::Lab;

/// The address of every name.
pub const ANSWER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 7);

/// Answers at an address of a host for as long as the test runs.
pub fn serve(lab: &Lab, host: &str, address: Ipv4Addr) -> Result<()> {
    let socket = lab.inside(host, || UdpSocket::bind((address, 53)))??;
    std::thread::spawn(move || {
        let mut question = [0; 1500];
        while let Ok((length, asker)) = socket.recv_from(&mut question) {
            if let Some(answer) = answer(&question[..length]) {
                // Who has gone needs none.
                let _ = socket.send_to(&answer, asker);
            }
        }
    });
    Ok(())
}

/// RFC 1035, section 4.1: the question once more, and one record that points to its name.
fn answer(message: &[u8]) -> Option<Vec<u8>> {
    const ONE_ANSWER: [u8; 10] = [0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0];
    const RECORD: [u8; 12] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4];
    let (header, rest) = message.split_at_checked(12)?;
    let question = rest.get(..rest.iter().position(|byte| *byte == 0)? + 5)?;
    Some([&header[..2], &ONE_ANSWER, question, &RECORD, &ANSWER.octets()].concat())
}

/// Starts processes that find this server in `/etc/resolv.conf`; nobody else does.
pub fn asked_by(
    lab: &Lab,
    server: Ipv4Addr,
    start: impl FnOnce() -> Result<()> + Send,
) -> Result<()> {
    let file = lab.dir().join(format!("resolv.{server}"));
    std::fs::write(&file, format!("search lab.test\nnameserver {server}\noptions timeout:2\n"))?;
    let apart = || {
        let none = None::<&str>;
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
        mount(Some(&file), "/etc/resolv.conf", none, MsFlags::MS_BIND, none)?;
        start()
    };
    std::thread::scope(|scope| scope.spawn(apart).join().expect("it does not panic"))
}
