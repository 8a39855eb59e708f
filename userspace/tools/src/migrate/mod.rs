//! `shoal migrate`: what a Docker Swarm runs, as stack files and the commands that make it anew.
//!
//! It only reads, by the API of a manager's Docker Engine, and writes into a directory. All text
//! of the old cluster is untrusted: it leaves only through `shoal_api::escape`.
//!
//! 1. `swarm` asks the engine, and `docker_user` reads the host's firewall rules for containers.
//! 2. `names` sorts the services into stacks, and `objects` describes what they refer to.
//! 3. `stack` makes a file of each stack, with `service`, `container`, `deploy` and `sections`.
//!    `placeholders` keeps the old name in the templates of a renamed service.
//! 4. `script` makes the commands, and `output` writes the directory.
//!
//! Objects are read through `fields`, so each field is either carried over or named in `notes`.
//! They stay untyped, because a newer engine has fields that `shoal-docker-model` lacks. The model
//! supplies the keys of the values that need no conversion.

mod container;
mod deploy;
mod docker_user;
mod fields;
mod names;
mod notes;
mod objects;
mod output;
mod placeholders;
mod script;
mod sections;
mod service;
mod stack;
mod swarm;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use anyhow::Result;
use shoal_terminal::say;

use self::notes::Notes;
use self::objects::File;
use self::swarm::Swarm;

/// Flags and arguments of `shoal migrate`.
#[derive(clap::Args)]
pub struct Args {
    /// Docker Engine socket of a Swarm manager.
    #[arg(long, value_name = "PATH", default_value = "/var/run/docker.sock")]
    pub docker_socket: PathBuf,
    /// Output directory; it must not exist yet.
    #[arg(value_name = "DIRECTORY", default_value = "swarm")]
    pub directory: PathBuf,
    /// The `DOCKER-USER` rules to report instead of this host's.
    #[arg(skip)]
    pub docker_user_rules: Option<Vec<String>>,
}

/// Writes the files.
///
/// # Errors
/// The engine is no manager of a Swarm, or the directory is there already.
pub async fn run(args: Args) -> Result<()> {
    let shown = args.directory.display();
    let swarm = swarm::read(&args.docker_socket).await?;
    let rules = match args.docker_user_rules {
        None => docker_user::read().await,
        given => given,
    };
    let (files, notes) = describe(&swarm, rules.as_deref())?;
    output::write(&args.directory, &files)?;
    for note in notes.lines() {
        eprintln!("{note}");
    }
    let services = swarm.services.len();
    say(&format!(
        "{services} services were exported to {shown}. Read {shown}/{} next.\n",
        script::NAME
    ));
    Ok(())
}

fn describe(swarm: &Swarm, docker_user_rules: Option<&[String]>) -> Result<(Vec<File>, Notes)> {
    let (mut files, mut notes) = (Vec::new(), Notes::default());
    docker_user::note(docker_user_rules, &mut notes);
    let stacks = names::stacks(swarm, &mut notes);
    let objects = objects::objects(swarm, &mut files, &mut notes);
    for object in objects.iter().filter(|it| it.owner.is_none()) {
        if let Some(why) = stack::refusal(object) {
            notes.add(script::NAME, format!("{why}: edit its line before you run the script"));
        }
    }
    script::note_labels(swarm, &objects, &mut notes);
    let stacks = stacks.iter().map(|it| stack::file(swarm, it, &objects, &mut notes));
    let stacks = stacks.collect::<Result<Vec<_>>>()?;
    files.push((script::NAME.to_owned(), script::script(swarm, &objects, &stacks, &notes).into()));
    files.extend(stacks.into_iter().map(|it| (it.path, it.yaml.into())));
    Ok((files, notes))
}
