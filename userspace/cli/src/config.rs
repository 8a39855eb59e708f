//! What the daemon and the command line are told: flags, then `SHOAL_*`, then one TOML file, then
//! the defaults; the first that says something wins.
//!
//! The only module that reads the environment. Nothing here touches the network or the kernel:
//! what has to be found out on the machine (addresses, the cgroup mount) stays `None` and is looked
//! up in `daemon::host`.

mod address;
mod choices;
mod environment;
mod file;
mod list;
mod offers;
mod setting;
mod size;
mod span;

#[cfg(test)]
use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use ipnetwork::IpNetwork;
use serde::Deserialize;

use crate::parse;

pub use address::{Advertise, IpOrInterface};
pub use choices::{ImagePull, LogFormat, Replies, Runtime, Xdp};
pub use environment::Environment;
use list::List;
pub use offers::Offers;
pub use setting::Setting;
use setting::help;
use size::Size;
use span::Span;

/// Where the configuration file is looked for when nobody names one; it need not exist.
pub const DEFAULT_FILE: &str = "/etc/shoal/shoal.toml";
/// The daemon's socket unless told otherwise.
pub const DEFAULT_SOCKET: &str = "/run/shoal/shoal.sock";

/// Where Docker's own packages have the engine listen.
const DOCKER_SOCKET: &str = "/var/run/docker.sock";

/// Why the configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The named file is not there or not readable.
    #[error("cannot read the configuration file {path}: {source}")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// The file is not TOML, has a key we do not know or a value of the wrong kind.
    #[error("configuration file {path}: {message}")]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it, in one line.
        message: String,
    },
    /// An environment variable does not parse.
    #[error("environment variable {variable}={value:?}: {message}")]
    Environment {
        /// Its name.
        variable: String,
        /// Its value.
        value: String,
        /// What was expected.
        message: String,
    },
}

macro_rules! settings {
    (
        { $($(#[doc = $doc:literal])* $name:ident: $type:ty, $variable:literal, $value:literal,
            $default:literal;)* }
        lists { $($(#[doc = $ldoc:literal])* $list:ident: $flag:literal, $lvariable:literal, $lvalue:literal,
            $ldefault:literal, $parse:path;)* }
    ) => {
        /// The daemon's flags. Each has a variable and a key of the same name.
        #[derive(Args, Clone, Debug, Default)]
        pub struct Flags {
            $(
                $(#[doc = $doc])*
                #[arg(long, value_name = $value,
                    help = help(&[$($doc),*], $default, concat!("Also ", $variable, " in the environment")))]
                pub $name: Option<$type>,
            )*
            $(
                $(#[doc = $ldoc])*
                #[arg(help = help(&[$($ldoc),*], $ldefault, concat!("May be given several times. Also ",
                    $lvariable, " in the environment, with commas")), long = $flag, value_name = $lvalue,
                    value_parser = |text: &str| {
                    $parse(text).map(|_| text.to_owned())
                })]
                pub $list: Vec<String>,
            )*
        }

        /// The configuration file. A key that is not one of these is an error.
        #[derive(Debug, Default, Deserialize)]
        #[serde(deny_unknown_fields)]
        struct File {
            socket: Option<PathBuf>,
            $($name: Option<$type>,)*
            $($list: Option<List>,)*
        }

        /// Every setting, the socket first, which is the command line's as well.
        pub const SETTINGS: &[Setting] = &[
            Setting {
                key: "socket",
                variable: "SHOAL_SOCKET",
                default: DEFAULT_SOCKET,
                comment: &["Socket that the daemon listens on, and that every command asks."],
            },
            $(Setting {
                key: stringify!($name),
                variable: $variable,
                default: $default,
                comment: &[$($doc),*],
            },)*
            $(Setting {
                key: stringify!($list),
                variable: $lvariable,
                default: $ldefault,
                comment: &[$($ldoc),*],
            },)*
        ];

        /// All sources merged: what was said by the first that said it.
        #[derive(Debug, Default)]
        struct Merged {
            $($name: Option<$type>,)*
            $($list: Vec<String>,)*
        }

        impl Merged {
            fn new(flags: Flags, env: &Environment<'_>, file: File) -> Result<Self, ConfigError> {
                Ok(Self {
                    $($name: match flags.$name {
                        Some(value) => Some(value),
                        None => match env.read::<$type>($variable)? {
                            Some(value) => Some(value),
                            None => file.$name,
                        },
                    },)*
                    $($list: match flags.$list {
                        list if !list.is_empty() => list,
                        _ => match env.read::<Vec<String>>($lvariable)? {
                            Some(list) => list,
                            None => file.$list.unwrap_or_default().0,
                        },
                    },)*
                })
            }

            /// What the flags would say to the lists of file and environment.
            fn doubts(&self) -> Vec<String> {
                let mut doubts = Vec::new();
                $(for error in self.$list.iter().filter_map(|text| $parse(text).err()) {
                    doubts.push(format!("{}: {error}", stringify!($list)));
                })*
                doubts
            }
        }
    };
}

settings! {{
    /// Directory that keeps the node's identity, the Raft log and the tasks.
    state_dir: PathBuf, "SHOAL_STATE_DIR", "DIR", "/var/lib/shoal";
    /// Directory on a BPF file system for pinned maps and links.
    pin_dir: PathBuf, "SHOAL_PIN_DIR", "DIR", "/sys/fs/bpf/shoal";
    /// Parent cgroup (version 2) of the tasks.
    cgroup_root: PathBuf, "SHOAL_CGROUP_ROOT", "DIR", "the cgroup2 mount + /shoal";
    /// Address and port that a manager listens on.
    listen_addr: SocketAddr, "SHOAL_LISTEN_ADDR", "IP:PORT", "0.0.0.0:2377";
    /// Address that the other nodes reach this one at.
    advertise_addr: Advertise, "SHOAL_ADVERTISE_ADDR", "IP|INTERFACE[:PORT]",
        "the only usable address";
    /// Address that carries the packets between nodes.
    data_path_addr: IpOrInterface, "SHOAL_DATA_PATH_ADDR", "IP|INTERFACE", "the advertised one";
    /// UDP port that carries the packets between nodes, the same on all of them.
    data_path_port: u16, "SHOAL_DATA_PATH_PORT", "PORT", "4789";
    /// Name of this node.
    name: String, "SHOAL_NAME", "NAME", "the host name";
    /// How the XDP program is attached to the uplinks.
    xdp: Xdp, "SHOAL_XDP", "MODE", "auto";
    /// How the answers of this node's tasks reach clients that asked another node.
    replies: Replies, "SHOAL_REPLIES", "MODE", "tunnel";
    /// When a task's image is asked for at its registry.
    image_pull: ImagePull, "SHOAL_IMAGE_PULL", "WHEN", "always";
    /// Most that one image may unpack to.
    image_size_max: Size, "SHOAL_IMAGE_SIZE_MAX", "SIZE", "16g";
    /// How long an image that a task brought stays after its last use, 0 for ever; less while the
    /// disk is nearly full.
    image_keep: Span, "SHOAL_IMAGE_KEEP", "DURATION", "168h";
    /// What runs this node's new tasks; those that run go on as they began.
    runtime: Runtime, "SHOAL_RUNTIME", "RUNTIME", "auto";
    /// Socket of the Docker Engine.
    docker_socket: PathBuf, "SHOAL_DOCKER_SOCKET", "PATH", "/var/run/docker.sock";
    /// Socket at which the daemon answers `docker` and other clients of the Docker Engine API.
    /// Whoever can open it, a user or a task, is as good as root on every node.
    api_socket: PathBuf, "SHOAL_API_SOCKET", "PATH", "";
    /// Group that may open that socket, by its name or number.
    api_group: String, "SHOAL_API_GROUP", "GROUP", "root's";
    /// Address at which the same clients are answered from other machines, with certificates on
    /// both sides.
    api_addr: SocketAddr, "SHOAL_API_ADDR", "IP:PORT", "";
    /// Directory with ca.pem, cert.pem and key.pem for that address: whom it believes, and what it
    /// shows.
    api_tls: PathBuf, "SHOAL_API_TLS", "DIR", "/etc/shoal/tls";
    /// Log filter: error, warn, info, debug, trace, or one per module.
    log_level: String, "SHOAL_LOG_LEVEL", "FILTER", "info";
    /// How log lines look.
    log_format: LogFormat, "SHOAL_LOG_FORMAT", "FORMAT", "text";
} lists {
    /// Network whose nodes' packets may come by any interface and from any MAC address, or 'none'.
    /// Those of other nodes must come the way that leads to them.
    data_path_allow: "data-path-allow", "SHOAL_DATA_PATH_ALLOW", "CIDR|none", "all networks",
        parse::network_or_none;
    /// Interface that clients come in by, or several as in 'eth*'.
    uplink: "uplink", "SHOAL_UPLINK", "INTERFACE",
        "the one with the data path address, and all with a default route", parse::interface;
    /// Uplink by which answers leave straight to their clients, whatever replies says, or several
    /// as in 'eth*'.
    dsr_uplink: "dsr-uplink", "SHOAL_DSR_UPLINK", "INTERFACE", "", parse::interface;
    /// Network whose addresses on this node answer published ports.
    publish_on: "publish-on", "SHOAL_PUBLISH_ON", "CIDR", "all of the uplinks'", parse::network;
    /// Registry that may speak plain HTTP or have any certificate, by its name or its network.
    /// Those on the loopback always may.
    insecure_registries: "insecure-registry", "SHOAL_INSECURE_REGISTRIES", "HOST[:PORT]|CIDR", "",
        parse::registry;
    /// Mirror of Docker Hub, which is asked for its images first.
    registry_mirrors: "registry-mirror", "SHOAL_REGISTRY_MIRRORS", "URL", "", parse::mirror;
    /// Label of this host, for constraints on engine.labels.KEY.
    labels: "label", "SHOAL_LABELS", "KEY=VALUE", "", parse::label;
    /// Generic resource of this host: GPU=UUID1 by name, or SSD=3 by number.
    node_generic_resources: "node-generic-resource", "SHOAL_NODE_GENERIC_RESOURCES", "KIND=VALUE", "",
        parse::owned;
}}

/// Everything the daemon is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Identity, Raft log, tasks.
    pub state_dir: PathBuf,
    /// The local socket.
    pub socket: PathBuf,
    /// On a BPF file system.
    pub pin_dir: PathBuf,
    /// `None`: below the cgroup2 mount.
    pub cgroup_root: Option<PathBuf>,
    /// Where a manager's gRPC server listens.
    pub listen_addr: SocketAddr,
    /// `None`: the only usable address.
    pub advertise_addr: Option<Advertise>,
    /// `None`: the advertised one.
    pub data_path_addr: Option<IpOrInterface>,
    /// VXLAN's UDP port.
    pub data_path_port: u16,
    /// Where nodes must be to send by any way; `None`: anywhere.
    pub data_path_allow: Option<Vec<IpNetwork>>,
    /// Names and patterns. Empty: the interface that has the data path address, and all that have a
    /// default route.
    pub uplinks: Vec<String>,
    /// `None`: the host name.
    pub name: Option<String>,
    /// How XDP is attached.
    pub xdp: Xdp,
    /// How answers reach clients of other nodes.
    pub replies: Replies,
    /// Names and patterns of uplinks by which they leave straight in any case.
    pub dsr_uplinks: Vec<String>,
    /// Entries of lists that cannot mean what they say. No errors: 0.1.0 starts with them.
    pub doubts: Vec<String>,
    /// Where an address must be to answer published ports; everywhere if empty.
    pub publish_on: Vec<IpNetwork>,
    /// When tasks' images are asked for.
    pub image_pull: ImagePull,
    /// Bytes of an unpacked image.
    pub image_size_max: u64,
    /// From an image's last use to its end; zero is for ever.
    pub image_keep: Duration,
    /// Names and networks.
    pub insecure_registries: Vec<String>,
    /// Of Docker Hub.
    pub registry_mirrors: Vec<String>,
    /// What runs new tasks.
    pub runtime: Runtime,
    /// Where the Docker Engine is asked.
    pub docker_socket: PathBuf,
    /// Where clients of the Docker Engine API are answered; `None`: nowhere.
    pub api_socket: Option<PathBuf>,
    /// Who may ask there beside root.
    pub api_group: Option<String>,
    /// Where they are answered from other machines; `None`: nowhere.
    pub api_addr: Option<SocketAddr>,
    /// Certificates for that.
    pub api_tls: PathBuf,
    /// A filter of `tracing-subscriber`.
    pub log_level: String,
    /// How lines look.
    pub log_format: LogFormat,
    /// What this host has beside CPUs and memory.
    pub offers: Offers,
    /// Where a service manager waits to hear that the daemon serves. No setting: systemd gives it.
    pub notify_socket: Option<PathBuf>,
}

/// Bytes that an image may unpack to unless somebody says otherwise: more than almost any has.
const IMAGE_SIZE_MAX: u64 = 16 << 30;
/// A week: whoever goes back to what ran before the last update need not wait for a registry.
const IMAGE_KEEP: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// Ports that VXLAN may use.
const DATA_PATH_PORTS: std::ops::RangeInclusive<u16> = 1024..=49_151;

/// The socket that the command line talks to.
///
/// # Errors
/// A named configuration file that cannot be read, or a value that does not parse.
pub fn socket(
    flag: Option<PathBuf>,
    file: Option<&Path>,
    env: &Environment<'_>,
) -> Result<PathBuf, ConfigError> {
    if let Some(socket) = flag {
        return Ok(socket);
    }
    match env.read::<PathBuf>("SHOAL_SOCKET")? {
        Some(socket) => Ok(socket),
        None => Ok(file::read(file, env)?.socket.unwrap_or_else(|| DEFAULT_SOCKET.into())),
    }
}

/// Merges the daemon's sources.
///
/// # Errors
/// A named configuration file that cannot be read, or a value that does not parse or is out of
/// range.
pub fn load(
    flags: Flags,
    socket: Option<PathBuf>,
    file: Option<&Path>,
    env: &Environment<'_>,
) -> anyhow::Result<Config> {
    let mut read = file::read(file, env)?;
    let socket = match socket {
        Some(socket) => Some(socket),
        None => env.read("SHOAL_SOCKET")?.or_else(|| read.socket.take()),
    };
    let merged = Merged::new(flags, env, read)?;
    let doubts = merged.doubts();
    let publish_on = merged.publish_on.iter().map(|text| parse::network(text));
    let publish_on = publish_on
        .collect::<Result<_, _>>()
        .map_err(|error| anyhow::anyhow!("publish_on: {error}"))?;
    let allowed = merged.data_path_allow.iter();
    let allowed = allowed
        .filter_map(|text| parse::network_or_none(text).transpose())
        .collect::<Result<_, _>>()
        .map_err(|error| anyhow::anyhow!("data_path_allow: {error}"))?;
    let config = Config {
        state_dir: merged.state_dir.unwrap_or_else(|| "/var/lib/shoal".into()),
        socket: socket.unwrap_or_else(|| DEFAULT_SOCKET.into()),
        pin_dir: merged.pin_dir.unwrap_or_else(|| "/sys/fs/bpf/shoal".into()),
        cgroup_root: merged.cgroup_root,
        listen_addr: merged
            .listen_addr
            .unwrap_or_else(|| SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 2377)),
        advertise_addr: merged.advertise_addr,
        data_path_addr: merged.data_path_addr,
        data_path_port: merged.data_path_port.unwrap_or(4789),
        data_path_allow: (!merged.data_path_allow.is_empty()).then_some(allowed),
        uplinks: merged.uplink,
        name: merged.name,
        xdp: merged.xdp.unwrap_or_default(),
        replies: merged.replies.unwrap_or_default(),
        dsr_uplinks: merged.dsr_uplink,
        doubts,
        publish_on,
        image_pull: merged.image_pull.unwrap_or_default(),
        image_size_max: merged.image_size_max.map_or(IMAGE_SIZE_MAX, |size| size.0),
        image_keep: merged.image_keep.map_or(IMAGE_KEEP, |span| span.0),
        insecure_registries: merged.insecure_registries,
        registry_mirrors: merged.registry_mirrors,
        runtime: merged.runtime.unwrap_or_default(),
        docker_socket: merged.docker_socket.unwrap_or_else(|| DOCKER_SOCKET.into()),
        api_socket: merged.api_socket,
        api_group: merged.api_group,
        api_addr: merged.api_addr,
        api_tls: merged.api_tls.unwrap_or_else(|| "/etc/shoal/tls".into()),
        log_level: merged.log_level.unwrap_or_else(|| "info".to_owned()),
        log_format: merged.log_format.unwrap_or_default(),
        offers: Offers::new(&merged.labels, &merged.node_generic_resources)?,
        notify_socket: env.read("NOTIFY_SOCKET")?,
    };
    let port = config.data_path_port;
    anyhow::ensure!(
        DATA_PATH_PORTS.contains(&port),
        "Datapath port number is not in valid range (1024-49151) : {port}"
    );
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nothing(_: &str) -> Option<OsString> {
        None
    }

    fn with_file(text: &str) -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("shoal.toml");
        std::fs::write(&path, text).unwrap();
        (dir, path)
    }

    fn error(text: &str) -> String {
        let (_dir, path) = with_file(text);
        let error = load(Flags::default(), None, Some(&path), &Environment(&nothing)).unwrap_err();
        error.to_string().replace(&path.display().to_string(), "FILE")
    }

    #[test]
    fn a_flag_beats_the_environment_and_that_beats_the_file() {
        let (_dir, path) = with_file("state_dir = '/f'\npin_dir = '/f'\nname = 'f'\nxdp = 'off'");
        let env = |name: &str| match name {
            "SHOAL_STATE_DIR" | "SHOAL_PIN_DIR" => Some(OsString::from("/e")),
            "SHOAL_NAME" => Some(OsString::new()),
            _ => None,
        };
        let flags = Flags { state_dir: Some("/a".into()), ..Flags::default() };
        let config = load(flags, None, Some(&path), &Environment(&env)).unwrap();
        assert_eq!(config.state_dir, Path::new("/a"));
        assert_eq!(config.pin_dir, Path::new("/e"));
        assert_eq!(config.name.as_deref(), Some("f"), "an empty variable is not set");
        assert_eq!(config.xdp, Xdp::Off);
        assert_eq!(config.listen_addr, "0.0.0.0:2377".parse().unwrap());
    }

    #[test]
    fn the_runtime_is_chosen_by_itself_unless_somebody_says_otherwise() {
        let check = |text: &str, runtime: Runtime, socket: &str| {
            let (_dir, path) = with_file(text);
            let config = load(Flags::default(), None, Some(&path), &Environment(&nothing)).unwrap();
            assert_eq!((config.runtime, config.docker_socket), (runtime, socket.into()), "{text}");
        };
        check("", Runtime::Auto, "/var/run/docker.sock");
        check("runtime = 'native'", Runtime::Native, "/var/run/docker.sock");
        check("runtime = 'docker'\ndocker_socket = '/d.sock'", Runtime::Docker, "/d.sock");
    }

    #[test]
    fn images_of_tasks_stay_a_week_after_their_last_use_unless_somebody_says_otherwise() {
        let check = |text: &str, hours: u64| {
            let (_dir, path) = with_file(text);
            let config = load(Flags::default(), None, Some(&path), &Environment(&nothing)).unwrap();
            assert_eq!(config.image_keep, Duration::from_secs(hours * 3_600), "{text}");
        };
        check("", 168);
        check("image_keep = '24h'", 24);
        check("image_keep = '0'", 0);
        let text = "configuration file FILE: line 1: use a duration such as 500ms, 10s or 1m30s";
        assert_eq!(error("image_keep = '7 days'"), text);
    }

    #[test]
    fn the_socket_follows_the_same_order() {
        let (_dir, path) = with_file("socket = '/f.sock'");
        let set = |name: &str| (name == "SHOAL_SOCKET").then(|| OsString::from("/e.sock"));
        let get = |flag: Option<&str>, env: &dyn Fn(&str) -> Option<OsString>| {
            socket(flag.map(PathBuf::from), Some(&path), &Environment(env)).unwrap()
        };
        assert_eq!(get(Some("/a.sock"), &set), Path::new("/a.sock"));
        assert_eq!(get(None, &set), Path::new("/e.sock"));
        assert_eq!(get(None, &nothing), Path::new("/f.sock"));
    }

    #[test]
    fn an_unknown_key_names_itself_and_the_file() {
        let message = error("name = 'n1'\nport = 80\n");
        assert!(
            message.starts_with("configuration file FILE: line 2: unknown key `port`"),
            "{message}"
        );
        assert!(!message.contains('\n'), "{message}");
    }

    #[test]
    fn an_entry_of_a_list_that_its_flag_would_refuse_is_told() {
        for (key, value, expected) in [
            ("insecure_registries", "http://reg.example:5000", "expected HOST[:PORT] or"),
            ("registry_mirrors", "mirror.example", "invalid mirror 'mirror.example'"),
            ("uplink", "eth0, eth1", "invalid interface 'eth0, eth1'"),
        ] {
            let (_dir, path) = with_file(&format!("{key} = ['{value}']"));
            let config = load(Flags::default(), None, Some(&path), &Environment(&nothing)).unwrap();
            let text = config.doubts.concat();
            assert!(text.starts_with(&format!("{key}: {expected}")), "{text}");
        }
    }

    #[test]
    fn a_value_that_does_not_parse_says_what_was_expected() {
        assert_eq!(
            error("advertise_addr = 'not an address'"),
            "configuration file FILE: line 1: expected an IP address or an interface name, \
             and maybe :PORT"
        );
        assert_eq!(
            error("data_path_port = 80"),
            "Datapath port number is not in valid range (1024-49151) : 80"
        );
        let text = error("data_path_allow = ['nobody']");
        assert!(text.starts_with("data_path_allow: ") && text.contains("or none"), "{text}");
        let text = error("publish_on = ['nowhere']");
        assert!(text.starts_with("publish_on: ") && text.contains("nowhere"), "{text}");
        let env = |name: &str| (name == "SHOAL_XDP").then(|| OsString::from("maybe"));
        let error = load(Flags::default(), None, Some(&with_file("").1), &Environment(&env));
        assert!(error.is_err(), "the file is gone with its directory");
        let (_dir, path) = with_file("");
        let error = load(Flags::default(), None, Some(&path), &Environment(&env)).unwrap_err();
        assert_eq!(
            error.to_string(),
            "environment variable SHOAL_XDP=\"maybe\": expected auto, native, generic or off"
        );
    }

    #[test]
    fn the_file_of_the_package_names_every_setting_with_its_default() {
        let read = |text: &str| {
            let (_dir, path) = with_file(text);
            load(Flags::default(), None, Some(&path), &Environment(&nothing)).unwrap()
        };
        let text = include_str!("../../../packaging/shoal.toml");
        let default = read(text);
        assert_eq!(default, read(""), "all of it is commented out");
        // Words have a space behind their `#`, settings have none.
        let settings = text.lines().filter_map(|line| line.strip_prefix('#'));
        let is_setting = |line: &&str| line.starts_with(|c: char| c.is_ascii_lowercase());
        let settings: Vec<_> = settings.filter(is_setting).collect();
        let mut named: Vec<_> = settings.iter().filter_map(|line| line.split(' ').next()).collect();
        let mut keys: Vec<_> = SETTINGS.iter().map(|setting| setting.key).collect();
        named.sort_unstable();
        keys.sort_unstable();
        assert_eq!(named, keys);
        let said = read(&settings.join("\n"));
        // These are found out on the host, and stand there with an example.
        let examples = Config {
            name: said.name.clone(),
            advertise_addr: said.advertise_addr.clone(),
            data_path_addr: said.data_path_addr.clone(),
            cgroup_root: said.cgroup_root.clone(),
            api_socket: said.api_socket.clone(),
            api_group: said.api_group.clone(),
            api_addr: said.api_addr,
            ..default
        };
        assert_eq!(said, examples);
    }

    #[test]
    fn the_defaults_that_help_and_reference_tell_hold() {
        // Found out on the host, and told in words.
        let in_words = [
            "cgroup_root",
            "advertise_addr",
            "data_path_addr",
            "data_path_allow",
            "name",
            "api_group",
            "uplink",
            "publish_on",
        ];
        let told = |variable: &str| {
            let setting = SETTINGS.iter().find(|setting| setting.variable == variable)?;
            (!in_words.contains(&setting.key)).then(|| OsString::from(setting.default))
        };
        let (_dir, path) = with_file("");
        let read = |env: &dyn Fn(&str) -> Option<OsString>| {
            load(Flags::default(), None, Some(&path), &Environment(env)).unwrap()
        };
        assert_eq!(read(&told), read(&nothing));
    }

    #[test]
    fn uplinks_are_named_one_by_one_or_as_a_list() {
        let uplinks = |text: &str| {
            let (_dir, path) = with_file(text);
            load(Flags::default(), None, Some(&path), &Environment(&nothing)).unwrap().uplinks
        };
        assert_eq!(uplinks(""), [""; 0]);
        assert_eq!(uplinks("uplink = 'eth0'"), ["eth0"]);
        assert_eq!(uplinks("uplink = ['eth0', 'bond0.*']"), ["eth0", "bond0.*"]);
        assert_eq!(
            error("uplink = 0"),
            "configuration file FILE: line 1: invalid type: integer `0`, expected a text or a list \
             of texts"
        );
    }

    #[test]
    fn what_a_host_offers_comes_from_one_source() {
        let (_dir, path) = with_file(
            "labels = ['disk=ssd', 'zone']\nnode_generic_resources = ['GPU=UUID1', 'SSD=3']",
        );
        let env = |name: &str| (name == "SHOAL_LABELS").then(|| OsString::from("a=1, b=2"));
        let read = |flags: &[&str], env: &dyn Fn(&str) -> Option<OsString>| {
            let flags = Flags {
                labels: flags.iter().map(|&label| label.to_owned()).collect(),
                ..Flags::default()
            };
            load(flags, None, Some(&path), &Environment(env)).unwrap().offers
        };
        let labels = |offers: &Offers| {
            offers.labels.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>()
        };
        assert_eq!(labels(&read(&["x=9"], &env)), ["x=9"]);
        assert_eq!(labels(&read(&[], &env)), ["a=1", "b=2"]);
        let offers = read(&[], &nothing);
        assert_eq!(labels(&offers), ["disk=ssd", "zone="]);
        assert_eq!(offers.generic.len(), 2);
        assert_eq!(error("labels = ['=x']"), "labels: invalid label '=x': empty name");
    }
}
