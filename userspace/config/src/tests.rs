//! Configuration tests: precedence, defaults and error messages.

use std::ffi::OsString;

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
fn the_flow_table_has_a_size_within_its_limits() {
    let (_dir, path) = with_file("flows_max = 4_000_000");
    let config = load(Flags::default(), None, Some(&path), &Environment(&nothing)).unwrap();
    assert_eq!(config.flows_max, Some(4_000_000));
    let text = "configuration file FILE: line 1: expected a number of flows from 1024 to 16777216";
    for flows in ["0", "-1", "16777217"] {
        assert_eq!(error(&format!("flows_max = {flows}")), text);
    }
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
        "configuration file FILE: line 1: expected an IP address or an interface name, with an \
         optional :PORT"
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
        "environment variable SHOAL_XDP=\"maybe\": expected auto, boot, native, generic or off"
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
        metrics_addr: said.metrics_addr,
        metrics_token_file: said.metrics_token_file.clone(),
        metrics_tls: said.metrics_tls.clone(),
        flows_max: said.flows_max,
        wireguard_endpoint: said.wireguard_endpoint,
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
        "flows_max",
        "api_group",
        "uplink",
        "publish_on",
        "wireguard_endpoint",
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
        "configuration file FILE: line 1: invalid type: integer `0`, expected a string or a list \
         of strings"
    );
}

#[test]
fn what_a_host_offers_comes_from_one_source() {
    let (_dir, path) =
        with_file("labels = ['disk=ssd', 'zone']\nnode_generic_resources = ['GPU=UUID1', 'SSD=3']");
    let env = |name: &str| (name == "SHOAL_LABELS").then(|| OsString::from("a=1, b=2"));
    let read = |flags: &[&str], env: &dyn Fn(&str) -> Option<OsString>| {
        let flags = Flags {
            labels: flags.iter().map(|&label| label.to_owned()).collect(),
            ..Flags::default()
        };
        load(flags, None, Some(&path), &Environment(env)).unwrap().offers
    };
    let labels =
        |offers: &Offers| offers.labels.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>();
    assert_eq!(labels(&read(&["x=9"], &env)), ["x=9"]);
    assert_eq!(labels(&read(&[], &env)), ["a=1", "b=2"]);
    let offers = read(&[], &nothing);
    assert_eq!(labels(&offers), ["disk=ssd", "zone="]);
    assert_eq!(offers.generic.len(), 2);
    assert_eq!(error("labels = ['=x']"), "labels: invalid label '=x': empty name");
}

#[test]
fn an_empty_name_means_the_host_name() {
    let (_dir, path) = with_file("name = ''");
    let config = load(Flags::default(), None, Some(&path), &Environment(&nothing)).unwrap();
    assert_eq!(config.name, None);
}
