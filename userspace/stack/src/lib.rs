//! Compose files, read as the services, networks, secrets and configs of a stack.
//!
//! Texts and a [`HostContext`] in, specs of `shoal-api` and [`Note`]s out: this crate opens no file
//! and asks no environment but through what it is handed. [`Project::read`] gives the merged files,
//! as `stack config` shows them, [`Project::stack`] what the cluster is to have.
//!
//! 1. `yaml` makes a tree of each file, whose every part knows its line.
//! 2. `project` fills in variables, follows `extends`, and has `forms` write each service in one
//!    form: `8080:80` becomes a map, `A=1` becomes `A: 1`.
//! 3. `merge` lays later files over earlier ones. That is possible because all have one form.
//! 4. `service`, `container`, `deploy` and `objects` make specs of what is there then.
//!
//! `secret_versions` names secrets and configs by their data.
//!
//! What a key means is what `docker stack deploy` makes of it. Where that would lose something that
//! the author cares for, as a typing error in a key, there is an error with file and line instead.
//! What Docker accepts and ignores gets a note, unless going on would do harm.
//!
//! Source: `docker/cli`, cli/compose; compose-spec, 05-services.md.

mod at;
mod budget;
mod container;
mod deploy;
mod devices;
mod dotenv;
mod fields;
mod forms;
mod host_context;
mod interpolate;
mod merge;
mod names;
mod node;
mod objects;
mod ports;
mod positions;
mod print;
mod project;
mod secret_versions;
mod service;
mod stack;
pub mod units;
mod volumes;
mod yaml;

pub use at::{At, Error, Note};
pub use dotenv::{EnvEntry, read_env_file};
pub use host_context::HostContext;
pub use names::{IMAGE_LABEL, NAMESPACE_LABEL, check_name};
pub use objects::{File, Network, Origin};
pub use positions::Positions;
pub use project::{Project, SERVICES_MAX, Text};
pub use secret_versions::{DATA_LABEL, FILE_LABEL, is_version_of};
pub use service::{Condition, Service};
pub use stack::Stack;
pub use yaml::yaml_to_json;
