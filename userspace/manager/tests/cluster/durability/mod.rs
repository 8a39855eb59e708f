//! Durability, encryption at rest and disaster recovery.

mod fixtures;
mod full_disk;
mod keys;
mod recovery;
