//! Hands a task's secrets and configs to the process that makes files of them: over a pipe, since
//! no disk may hold them.

use std::io;
use std::process::{Output, Stdio};

use shoal_shim::protocol;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::MemoryFile;

/// What may be written down of them.
pub(crate) fn places(files: &[MemoryFile]) -> Vec<protocol::File> {
    let place = |file: &MemoryFile| protocol::File {
        target: file.path.clone().into(),
        uid: file.uid,
        gid: file.gid,
        mode: file.mode,
    };
    files.iter().map(place).collect()
}

/// Runs a process of the shim's binary to its end, with the files' data on its standard input.
pub(crate) async fn output(shim: &mut Command, files: &[MemoryFile]) -> io::Result<Output> {
    let mut shim = shim.stdin(Stdio::piped()).spawn()?;
    let stdin = shim.stdin.take();
    let write = async {
        let Some(mut stdin) = stdin else { return Ok(()) };
        for file in files {
            stdin.write_all(&(file.data.len() as u64).to_le_bytes()).await?;
            stdin.write_all(&file.data).await?;
        }
        io::Result::Ok(())
    };
    // One that ends early says why itself, and better than the broken pipe.
    let (_, output) = tokio::join!(write, shim.wait_with_output());
    output
}
