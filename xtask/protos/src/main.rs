//! Writes `mesh/api/generated` from `mesh/api/proto`, without protoc, for `cargo xtask
//! build-protos`.

use std::error::Error;
use std::path::Path;
use std::{fs, io};

/// Messages that carry a key, a token or a secret: `mesh/api/src/secrets.rs` writes their `Debug`.
const SECRETS: [&str; 16] = [
    ".shoal.v1.BackupPiece",
    ".shoal.v1.BackupRequest",
    ".shoal.v1.Cluster",
    ".shoal.v1.FileSpec",
    ".shoal.v1.GetUnlockKeyResponse",
    ".shoal.v1.InitResponse",
    ".shoal.v1.JoinClusterRequest",
    ".shoal.v1.JoinRequest",
    ".shoal.v1.JoinTokens",
    ".shoal.v1.PullImageRequest",
    ".shoal.v1.PullOptions",
    ".shoal.v1.ResolveImageRequest",
    ".shoal.v1.RestoreRequest",
    ".shoal.v1.SigningCa",
    ".shoal.v1.UnlockRequest",
    ".shoal.v1.UpdateClusterWrite",
];

fn main() -> Result<(), Box<dyn Error>> {
    // Read at run time: a cached build may come from another checkout.
    let api = Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join("../../mesh/api");
    let protos = api.join("proto");
    let files: io::Result<Vec<_>> =
        fs::read_dir(protos.join("shoal/v1"))?.map(|entry| entry.map(|file| file.path())).collect();
    let mut files = files?;
    files.sort();
    let generated = api.join("generated");
    let mut compiler = protox::Compiler::new([&protos])?;
    compiler.include_imports(true).open_files(&files)?;
    fs::write(generated.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;
    // Ordered maps: equal objects have equal bytes, so that every manager's snapshot is the same.
    tonic_prost_build::configure()
        .btree_map(".")
        // One secret in memory, however many nodes are sent it.
        .bytes(".shoal.v1.FileSpec.data")
        // Bulk data is passed on without a copy.
        .bytes(".shoal.v1.LoadImagesPiece.data")
        .bytes(".shoal.v1.ProxyPiece.data")
        .bytes(".shoal.v1.VolumePiece.data")
        .skip_debug(SECRETS)
        .out_dir(&generated)
        .compile_fds(protox::compile(files, [protos])?)?;
    share_task_specs(&generated.join("shoal.v1.rs"))
}

/// Makes the task spec of services and tasks a `Shared` one, which prost has no option for.
fn share_task_specs(path: &Path) -> Result<(), Box<dyn Error>> {
    let code = fs::read_to_string(path)?;
    let (own, shared) = ("Option<TaskSpec>", "Option<crate::Shared<TaskSpec>>");
    // `ServiceSpec.task`, `Task.spec` and `AttachRequest.spec`.
    if code.matches(own).count() != 3 {
        return Err("the generated code holds task specs in another way than it did".into());
    }
    fs::write(path, code.replace(own, shared))?;
    Ok(())
}
