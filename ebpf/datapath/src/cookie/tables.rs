//! The table of flooded services.

use crate::{
    abi::Cookies,
    node::Clock,
    wire::{ip::Family, options::Options, packet::Packet},
};

/// `COOKIES`.
pub trait CookieTables: Clock {
    /// The entry of a service that is flooded.
    fn cookies(&self, service: u16) -> Option<&Cookies>;

    /// Adds one to one of its [counts](Cookies::counts).
    fn count_cookie(&self, service: u16, count: usize);

    /// [`Options::parse`]: the kernel has it as a function of its own.
    fn parse_options(&self, options: &mut Options) {
        options.parse();
    }
}

/// Reads a segment's options into [`Options::NONE`].
#[inline(always)]
pub(crate) fn read_options<F: Family, P: Packet, T: CookieTables>(
    packet: &P,
    options: &mut Options,
    tables: &T,
) {
    if options.load::<F, _>(packet) {
        tables.parse_options(options);
    }
}
