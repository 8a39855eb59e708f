//! The suite `monitoring`: Debian's Prometheus and Chromium look at a lab.

mod browser;
mod dashboard;
mod prometheus;
