//! Copies to and from a node that is far away, beside one TCP connection over the same path.

use std::io::{self, Read as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::Result;

use super::rig::{HOSTS, Rig, Side};

const ROUND_TRIP: Duration = Duration::from_millis(100);
const PORT: u16 = 9100;
/// At the usual scale.
const MIB: u32 = 96;

/// Returns a row for each copy: its name, its seconds, those of TCP, and its share of TCP's rate.
pub fn measure(rig: &Rig) -> Result<Vec<Vec<String>>> {
    let [near, far, _] = HOSTS;
    rig.clear_inputs()?;
    rig.run(Side::Shoal, "", &format!("random {MIB} >file; tar -cf v.tar file"))?;
    rig.lab.open_port(PORT)?;
    let _delay = rig.lab.delay(&[near, far], ROUND_TRIP)?;
    let mut rows = Vec::new();
    for (name, line) in [
        ("volume import", "shoal volume import -q --node n2 distant v.tar"),
        ("volume export", "shoal volume export -q --node n2 distant"),
    ] {
        let tcp = plain_tcp(rig)?.as_secs_f64();
        let own = rig.measure(Side::Shoal, "", line)?.wall_ms / 1e3;
        let name = format!("{name}, {} MiB", MIB * rig.scale);
        rows.push(vec![
            name,
            format!("{own:.1}"),
            format!("{tcp:.1}"),
            format!("{:.2}", tcp / own),
        ]);
    }
    rig.run(Side::Shoal, "", "shoal volume rm --node n2 distant")?;
    Ok(rows)
}

fn plain_tcp(rig: &Rig) -> Result<Duration> {
    let ([near, far, _], lab) = (HOSTS, &rig.lab);
    let listener = lab.inside(far, || TcpListener::bind((lab.addr(far), PORT)))??;
    let mut file = std::fs::File::open(rig.inputs().join("v.tar"))?;
    let began = Instant::now();
    let mut stream = lab.inside(near, || TcpStream::connect((lab.addr(far), PORT)))??;
    std::thread::spawn(move || io::copy(&mut listener.accept()?.0, &mut io::sink()));
    io::copy(&mut file, &mut stream)?;
    stream.shutdown(Shutdown::Write)?;
    stream.read_to_end(&mut Vec::new())?;
    Ok(began.elapsed())
}
