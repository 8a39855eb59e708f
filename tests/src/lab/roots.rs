//! Root file systems of a lab's tasks: images that are made of this machine's own programs.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use anyhow::{Context as _, Result};

use super::{Lab, checked, engine};

/// Where a small root has the `shoal` binary.
pub const BINARY: &str = "/bin/shoal";
/// This machine's own root.
const OWN_ROOT: &str = "rootfs:/";
/// What tests run in tasks and busybox does not have.
const TOOLS: [&str; 2] = ["curl", "getent"];

/// What the manual runs in tasks of `nginx`. Add only what the public image has, too: it lacks `ps`
/// and `kill`, for example.
const NGINX_TOOLS: [&str; 3] = ["sh", "cat", "hostname"];
/// As in the public image, but with one worker on any machine.
const NGINX_CONF: &str = "\
user nginx;
worker_processes 1;
error_log /var/log/nginx/error.log notice;
pid /run/nginx.pid;
events {}
http {
    access_log /var/log/nginx/access.log;
    server {
        listen 80;
        listen [::]:80;
        root /usr/share/nginx/html;
    }
}
";

impl Lab {
    /// Image and path of the lab's `shoal` binary in it: [`image`], or the engines'.
    ///
    /// # Errors
    /// The small root cannot be made.
    pub fn image(&self) -> Result<(String, String)> {
        if self.has_engines() {
            return Ok((engine::IMAGE.to_owned(), BINARY.to_owned()));
        }
        image(self.binary(), &self.dir().join("rootfs"))
    }

    /// An image for tasks that run a script, or that tests ask others from.
    pub fn image_of_tools(&self) -> &'static str {
        if self.has_engines() { engine::IMAGE } else { OWN_ROOT }
    }

    /// The archive of a root for engines: busybox, [`TOOLS`], and the lab's `shoal` where it is
    /// built.
    pub(super) fn archive(&self) -> Result<PathBuf> {
        // Hosts start side by side, and one archive is enough for all.
        static MAKING: Mutex<()> = Mutex::new(());
        let _making = MAKING.lock().expect("whoever failed has failed the test");
        let archive = self.dir().join("image.tar");
        if archive.exists() {
            return Ok(archive);
        }
        let root = self.dir().join("image");
        for tool in TOOLS {
            add_program(&which(tool)?, &root, &format!("/bin/{tool}"))?;
        }
        copy_into(&which("busybox")?, &root.join("bin/busybox"))?;
        for names in ["/etc/passwd", "/etc/group"] {
            copy_into(Path::new(names), &inside(&root, names))?;
        }
        let listed = checked("busybox", &Command::new("busybox").arg("--list").output()?)?;
        for applet in listed.lines().map(|applet| root.join("bin").join(applet)) {
            if !applet.exists() {
                symlink("busybox", applet)?;
            }
        }
        if self.binary().exists() {
            small_root(self.binary(), &root)?;
            // Most of a debug build is what only debuggers read, and each host would unpack it.
            let strip = Command::new("strip").arg(inside(&root, BINARY)).output()?;
            checked("strip", &strip)?;
        }
        pack(&root, &archive)?;
        Ok(archive)
    }

    /// An image with further programs of this machine and what they need, at the paths that they
    /// have here; where the lab has engines, each gets it.
    ///
    /// # Errors
    /// A program or directory is missing, or an engine does not take the image.
    pub fn image_of_programs(&self, programs: &[&Path], directories: &[PathBuf]) -> Result<String> {
        if !self.has_engines() {
            return Ok(OWN_ROOT.to_owned());
        }
        let name = "localhost:1/programs:latest";
        self.archive()?;
        let (root, archive) = (self.dir().join("programs"), self.dir().join("programs.tar"));
        copy_tree(&self.dir().join("image"), &root)?;
        pack_programs(&root, programs, directories, &archive)?;
        for host in self.nodes() {
            self.docker(&host, &["import", &archive.to_string_lossy(), name])?;
        }
        Ok(name.to_owned())
    }

    /// A layer with programs of this machine and what they need, at the paths that they have here.
    ///
    /// # Errors
    /// A program or directory is missing.
    pub fn layer_of_programs(
        &self,
        programs: &[&Path],
        directories: &[PathBuf],
    ) -> Result<Vec<u8>> {
        let archive = self.dir().join("layer.tar");
        pack_programs(&self.dir().join("layer"), programs, directories, &archive)?;
        Ok(fs::read(archive)?)
    }

    /// The one layer of a stand-in for the public image `nginx`, made of Debian's nginx.
    ///
    /// * `with_curl` - its libraries double the layer, which each daemon unpacks.
    ///
    /// # Errors
    /// A program is missing.
    pub fn nginx_layer(&self, with_curl: bool) -> Result<Vec<u8>> {
        let (root, archive) = (self.dir().join("nginx"), self.dir().join("nginx.tar"));
        for directory in ["etc/nginx", "run", "var/lib/nginx", "var/log/nginx"] {
            fs::create_dir_all(root.join(directory))?;
        }
        let (program, page) = ("/usr/sbin/nginx", "/usr/share/nginx/html/index.html");
        add_program(Path::new(program), &root, program)?;
        copy_into(Path::new(page), &inside(&root, page))?;
        for tool in NGINX_TOOLS.into_iter().chain(with_curl.then_some("curl")) {
            add_program(&which(tool)?, &root, &format!("/bin/{tool}"))?;
        }
        for (file, text) in [
            ("etc/nginx/nginx.conf", NGINX_CONF),
            ("etc/passwd", "root:x:0:0::/root:/bin/sh\nnginx:x:101:101::/nonexistent:/bin/false\n"),
            ("etc/group", "root:x:0:\nnginx:x:101:\n"),
        ] {
            fs::write(root.join(file), text)?;
        }
        symlink("/dev/stdout", root.join("var/log/nginx/access.log"))?;
        symlink("/dev/stderr", root.join("var/log/nginx/error.log"))?;
        // Whatever this process's umask is, the worker must be able to read the page.
        checked("chmod", &Command::new("chmod").args(["-R", "a+rX"]).arg(&root).output()?)?;
        pack(&root, &archive)?;
        Ok(fs::read(archive)?)
    }
}

fn copy_tree(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to.parent().context("a directory lies in another")?)?;
    checked("cp", &Command::new("cp").arg("--archive").args([from, to]).output()?).map(drop)
}

/// Adds programs and directories of this machine to a root, and makes its archive.
fn pack_programs(
    root: &Path,
    programs: &[&Path],
    directories: &[PathBuf],
    archive: &Path,
) -> Result<()> {
    for program in programs {
        add_program(program, root, &program.to_string_lossy())?;
    }
    for directory in directories {
        copy_tree(directory, &inside(root, &directory.to_string_lossy()))?;
    }
    pack(root, archive)
}

/// Makes the archive of a root, whole or not at all.
fn pack(root: &Path, archive: &Path) -> Result<()> {
    let unfinished = archive.with_extension("new");
    let mut tar = Command::new("tar");
    checked("tar", &tar.arg("-C").arg(root).arg("-cf").arg(&unfinished).arg(".").output()?)?;
    Ok(fs::rename(&unfinished, archive)?)
}

/// Image and path of a `shoal` binary in it, for tasks that run the responder.
///
/// The image is the machine's own root, unless the binary lies where every task has an empty file
/// system of its own: then a small root is made at `rootfs` that holds the binary and its
/// libraries.
///
/// # Errors
/// The small root cannot be made.
pub fn image(binary: &Path, rootfs: &Path) -> Result<(String, String)> {
    let hidden = ["/tmp", "/run", "/dev", "/proc", "/sys", "/var/run"];
    if !hidden.iter().any(|directory| binary.starts_with(directory)) {
        return Ok((OWN_ROOT.to_owned(), binary.display().to_string()));
    }
    small_root(binary, rootfs)?;
    Ok((format!("rootfs:{}", rootfs.display()), BINARY.to_owned()))
}

/// Makes a root that holds a `shoal` binary, as [`BINARY`], and its libraries.
fn small_root(binary: &Path, root: &Path) -> Result<()> {
    for directory in ["dev", "proc", "sys", "tmp", "run", "etc"] {
        fs::create_dir_all(root.join(directory))?;
    }
    add_program(binary, root, BINARY)
}

/// Copies a program to a path in a root, and its libraries to where they are here.
fn add_program(program: &Path, root: &Path, path: &str) -> Result<()> {
    copy_into(program, &inside(root, path))?;
    for path in libraries(program)? {
        copy_into(Path::new(&path), &inside(root, &path))?;
    }
    Ok(())
}

/// A program's libraries and its loader, by the paths at which it looks for them.
///
/// # Errors
/// It is missing, or linked statically.
pub fn libraries(program: &Path) -> Result<Vec<String>> {
    let listed = Command::new("ldd").arg(program).output().context("cannot run ldd")?;
    let listed = checked("ldd", &listed)?;
    Ok(listed.split_whitespace().filter(|word| word.starts_with('/')).map(str::to_owned).collect())
}

/// Where this machine has a program.
///
/// # Errors
/// It has none by that name.
pub fn which(program: &str) -> Result<PathBuf> {
    let found =
        checked(&format!("which {program}"), &Command::new("which").arg(program).output()?)?;
    Ok(PathBuf::from(found.trim()))
}

fn inside(root: &Path, path: &str) -> PathBuf {
    root.join(path.trim_start_matches('/'))
}

/// Copies a file, following links and making the directories it needs.
fn copy_into(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to.parent().context("a file lies in a directory")?)?;
    // Tasks may run from what is there: it goes on as they know it.
    let mut unfinished = to.as_os_str().to_owned();
    unfinished.push(".new");
    fs::copy(from, &unfinished).with_context(|| format!("cannot copy {}", from.display()))?;
    fs::rename(&unfinished, to)?;
    Ok(())
}
