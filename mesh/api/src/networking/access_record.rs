//! The end of a flow to an external backend, as the access log and `shoal flows` print it.

use std::fmt;

use crate::AccessRecord;

impl fmt::Display for AccessRecord {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { protocol, snat, backend, received_bytes, sent_bytes, duration_ns, end } = self;
        write!(
            out,
            "protocol={protocol} snat={snat} backend={backend} received={received_bytes} \
             sent={sent_bytes} duration={:.3} end={end}",
            *duration_ns as f64 / 1e9
        )
    }
}
