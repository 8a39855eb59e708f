//! The shim and the name server alone, without the rest of the daemon.
//!
//! This crate's tests start it as the daemon starts itself.

use shoal_dns::name_server;

fn main() -> std::io::Result<()> {
    // Called as `shoal-shim shim --dir DIR`, as the daemon calls `/proc/self/exe`.
    let mut arguments = std::env::args_os();
    if arguments.nth(1).is_some_and(|verb| verb == name_server::VERB) {
        return name_server::main();
    }
    shoal_shim::main(arguments)
}
