//! Shoal's metrics: one table of their names, and a scrape's text in OpenMetrics.
//!
//! It measures nothing. The daemon fills a [`Scrape`] anew for each request, so the series of a
//! removed service vanish with it, and the command line writes the reference from [`FAMILIES`].

mod classic;
mod families;
mod scrape;

pub use classic::{CLASSIC_CONTENT_TYPE, classic};
pub use families::*;
pub use scrape::{CONTENT_TYPE, Scrape};
