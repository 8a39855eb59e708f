//! A compromised worker: it has a valid certificate, knows every id, and sends what it likes.

mod entitlements;
mod memory;
mod requests;
mod scene;
mod schema;
