//! Sends lines to a journal or a syslog server without files in between.

use std::io;
use std::time::{Duration, Instant};

use super::config::{Address, Receiver};
use super::connection::Connection;
use super::message::Encoder;
use super::record::Record;

/// Between two lookups of a UDP receiver's name: no error tells that it has moved.
pub(super) const RESOLVE_INTERVAL: Duration = Duration::from_secs(30);

/// The way to one receiver. It connects when there is a line.
#[derive(Debug)]
pub struct DirectSender {
    addresses: Vec<Address>,
    encoder: Encoder,
    /// With the time at which it was opened.
    connection: Option<(Connection, Instant)>,
}

impl DirectSender {
    /// Opens nothing yet.
    #[must_use]
    pub fn new(Receiver { addresses, protocol }: Receiver) -> Self {
        Self { addresses, encoder: Encoder::new(protocol), connection: None }
    }

    /// Sends one line. This blocks for as long as the receiver likes.
    ///
    /// # Errors
    /// The line was not sent. The next call connects again.
    pub fn send(&mut self, record: &Record) -> io::Result<()> {
        let Some(message) = self.encoder.encode(record) else { return Ok(()) };
        let is_current = |(connection, since): &(Connection, Instant)| {
            !matches!(connection, Connection::Udp(_)) || since.elapsed() < RESOLVE_INTERVAL
        };
        let (mut connection, since) = match self.connection.take().filter(is_current) {
            Some(open) => open,
            None => (Connection::open(&self.addresses)?, Instant::now()),
        };
        connection.send(&message)?;
        self.connection = Some((connection, since));
        Ok(())
    }
}
