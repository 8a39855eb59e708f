//! Drivers and their options, as shims are told them.

use shoal_shim::logs::{Syslog, SyslogFormat, Tls};

use super::*;

const ID: &str = "t0123456789abcdef";

fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|&(name, value)| (name.into(), value.into())).collect()
}

fn identity() -> Identity {
    let task = Task { id: ID.into(), service_name: "web".into(), slot: 1, ..Task::default() };
    let container = ContainerSpec {
        image: "shop/web:2".into(),
        command: vec!["serve".into()],
        args: vec!["--key=hidden".into()],
        labels: map(&[("team", "blue"), ("_a.b", "two\nlines")]),
        env: ["STAGE=image", "STAGE=test", "GONE=1", "GONE", "KEY=hidden"].map(Into::into).into(),
        ..ContainerSpec::default()
    };
    let image_id = "sha256:fedcba9876543210".into();
    Identity { image_id, ..Identity::of(&task, &container, None, "n1") }
}

fn driver(name: &str, options: &[(&str, &str)]) -> LogDriver {
    LogDriver { name: name.into(), options: map(options) }
}

fn converted(name: &str, options: &[(&str, &str)]) -> Config {
    check(&driver(name, options)).unwrap();
    convert(&driver(name, options), &identity()).unwrap()
}

#[test]
fn the_log_is_kept_as_the_driver_says() {
    let check = |name, options: &[_], expected: (u64, u32, bool)| {
        let Config { limits, compress, .. } = converted(name, options);
        assert_eq!((limits.max_bytes, limits.max_files, compress), expected, "{name} {options:?}");
    };
    let Limits { max_bytes, max_files } = Limits::default();
    check("json-file", &[], (max_bytes, max_files, false));
    check("", &[("max-size", "1k"), ("compress", "true")], (1 << 10, max_files, true));
    check("local", &[("max-size", "3m"), ("max-file", "7")], (3 << 20, 7, false));
    check("none", &[("any", "thing")], (max_bytes, 0, false));
    let buffer = [("mode", "non-blocking"), ("max-buffer-size", "64m")];
    check("json-file", &buffer, (max_bytes, max_files, false));
    check("journald", &buffer, (64 << 20, max_files, false));
    let cache = [("cache-max-size", "1m"), ("cache-max-file", "3"), ("cache-compress", "1")];
    check("syslog", &cache, (1 << 20, 3, true));
}

#[test]
fn what_cannot_be_done_is_refused_with_a_remedy() {
    let check = |name, option, expected: &str| {
        let error = check(&driver(name, &[option])).unwrap_err().0;
        assert!(error.contains(expected), "{error}");
    };
    let text = "log driver \"gelf\" needs a Docker Engine: without one, use one of json-file, \
                local, journald, syslog, none";
    check("gelf", ("tag", "x"), text);
    let text = "unknown log option \"max-size\" for the driver journald, which has tag, labels,";
    check("journald", ("max-size", "1m"), text);
    check("", ("max-size", "0"), "invalid value for log option max-size: \"0\": use a size above");
    check("", ("max-file", "0"), "max-file: \"0\": use a number from 1 to 1000");
    check("", ("max-file", "1001"), "max-file: \"1001\": use a number from 1 to 1000");
    check("", ("compress", "yes"), "use true or false");
    check("", ("mode", "fast"), "use blocking or non-blocking");
    check("", ("env-regex", "("), "invalid value for log option env-regex: \"(\": ");
    check("", ("tag", "{{.Service.Name}}"), "there is no field Service: use one such as Name");
    check("", ("tag", "{{.Name"), "no }} in");
    check("", ("tag", "{{range .ContainerArgs}}{{end}}"), "loops and variables need a Docker");
    check("", ("tag", "{{$name := .Name}}"), "loops and variables need a Docker");
    check("", ("tag", "{{upper}}"), "wrong arguments for upper");
    let wide = "x".repeat(100);
    let huge = format!(r#"{{{{join (split "{wide}" "") "{wide}"}}}}"#);
    check("", ("tag", &huge), "a tag must be at most 4096 bytes");
    for address in ["host:514", "http://host", "tcp://host:x", "tcp://::1", "unix://log"] {
        check("syslog", ("syslog-address", address), "use udp://, tcp:// or tcp+tls:// with");
    }
    check("syslog", ("syslog-facility", "24"), "a number from 0 to 23");
    check("syslog", ("syslog-format", "json"), "use rfc3164, rfc5424 or rfc5424micro");
    check("syslog", ("syslog-tls-key", "/key.pem"), "must be set together");

    let options = [("syslog-address", "tcp+tls://logs"), ("syslog-tls-ca-cert", "/no/ca.pem")];
    let error = super::check(&driver("syslog", &options)).unwrap_err().0;
    assert!(error.starts_with("TLS for syslog: /no/ca.pem: "), "{error}");
    let large = Identity { env: map(&[("A", &"x".repeat(40_000))]), ..identity() };
    let error = convert(&driver("", &[("env", "A")]), &large).unwrap_err().0;
    assert!(error.ends_with("to each line: select fewer"), "{error}");
}

#[test]
fn tags_have_dockers_fields() {
    let check = |template, expected: &str| {
        assert_eq!(tag::fill(template, &identity()).as_deref(), Ok(expected), "{template}");
        tag::fill(template, &Identity::default()).unwrap();
    };
    check("{{.ImageName}}|{{.Name}}", "shop/web:2|web.1.t0123456789abcdef");
    check("{{.DaemonName}}/{{ .ID }}/{{.FullID}}", "docker/t0123456789a/t0123456789abcdef");
    check("{{.ImageID}} {{.ImageFullID}}", "fedcba987654 sha256:fedcba9876543210");
    check("{{.Hostname}} {{.Command}}", "n1 serve --key=hidden");
    check(r#"{{index .ContainerLabels "com.docker.swarm.service.name"}}"#, "web");
    check(r#"{{with split .ImageName ":"}}{{join . "_"}}{{end}}"#, "shop/web_2");
    check(r#"{{index (split .Name ".") 1}}-{{truncate .Name 2 | upper}}"#, "1-WE");
    check("<{{.ContainerLabels.none | upper}}{{index .ContainerArgs 9}}>", "<>");
    check("{{if .ContainerLabels.none}}a{{else}}{{$.ContainerLabels.team}}{{end}}", "blue");
}

#[test]
fn json_lines_carry_the_tag_and_the_named_labels_and_variables() {
    let check = |options: &[_], expected: &[_]| {
        assert_eq!(converted("", options).format, Format::Json { attrs: map(expected) });
    };
    check(&[("tag", ""), ("labels", "")], &[]);
    check(
        &[("tag", "{{.ID}}"), ("labels", "team,none"), ("env", "STAGE,GONE")],
        &[("tag", "t0123456789a"), ("team", "blue"), ("STAGE", "test")],
    );
    check(
        &[("labels-regex", r"service\.name$"), ("env-regex", "^(?i)st")],
        &[("com.docker.swarm.service.name", "web"), ("STAGE", "test")],
    );
}

#[test]
fn shippers_are_told_name_image_and_labels_and_no_secret() {
    let entry = |name| entry(Path::new("/state"), &identity(), &converted(name, &[]).format);
    let Entry { dir, description, output } = entry("json-file");
    assert_eq!(dir, Path::new("/state/containers").join(ID));
    assert_eq!(output, Some(dir.join(format!("{ID}-json.log"))));
    assert!(!description.contains("hidden"), "{description}");
    let description: serde_json::Value = serde_json::from_str(&description).unwrap();
    assert_eq!(description["Name"], format!("/web.1.{ID}"));
    assert_eq!(description["LogPath"], format!("/var/lib/docker/containers/{ID}/{ID}-json.log"));
    assert_eq!(description["Config"]["Image"], "shop/web:2");
    assert_eq!(description["Config"]["Labels"]["com.docker.swarm.service.name"], "web");
    assert_eq!(["local", "journald", "syslog"].map(|name| entry(name).output), [None, None, None]);
}

#[test]
fn the_journal_gets_dockers_fields() {
    let receiver = converted("journald", &[("labels", "_a.b")]).receiver.unwrap();
    let fields = map(&[
        ("A_B", "two\nlines"),
        ("CONTAINER_ID", "t0123456789a"),
        ("CONTAINER_ID_FULL", ID),
        ("CONTAINER_LOG_EPOCH", ID),
        ("CONTAINER_NAME", "web.1.t0123456789abcdef"),
        ("CONTAINER_TAG", "t0123456789a"),
        ("IMAGE_NAME", "shop/web:2"),
        ("SYSLOG_IDENTIFIER", "t0123456789a"),
    ]);
    assert_eq!(receiver.protocol, Protocol::Journal { fields });
}

#[test]
fn syslog_options_say_where_and_how() {
    let receiver = |options: &[_]| converted("syslog", options).receiver.unwrap();
    let check = |address, expected| {
        assert_eq!(receiver(&[("syslog-address", address)]).addresses, [expected]);
    };
    check("udp://logs", Address::Udp("logs".into(), 514));
    check("tcp://[fd00::1]:601/", Address::Tcp("fd00::1".into(), 601));
    check("udp://:1514", Address::Udp("localhost".into(), 1514));
    check("unix:///run/a", Address::Unix("/run/a".into()));
    check("unixgram:///run/a", Address::Unixgram("/run/a".into()));

    let plain = receiver(&[]);
    assert_eq!(plain.addresses[0], Address::Unixgram("/dev/log".into()));
    let (format, hostname, tag) = (SyslogFormat::Unix, "n1".into(), "t0123456789a".into());
    let header = Syslog { format, facility: 3, hostname, tag, counted: false };
    assert_eq!(plain.protocol, Protocol::Syslog(header.clone()));

    let secure = receiver(&[
        ("syslog-address", "tcp+tls://logs:6514"),
        ("syslog-tls-skip-verify", "true"),
        ("syslog-format", "rfc5424"),
        ("syslog-facility", "local1"),
        ("tag", r#"{{index .ContainerLabels "_a.b"}}"#),
    ]);
    let tls = Tls { skip_verify: true, ..Tls::default() };
    assert_eq!(secure.addresses, [Address::Tls("logs".into(), 6514, tls)]);
    let (format, tag) = (SyslogFormat::Rfc5424, r"two\nlines".into());
    let header = Syslog { format, facility: 17, tag, counted: true, ..header };
    assert_eq!(secure.protocol, Protocol::Syslog(header));
}

#[test]
fn a_short_tag_cannot_take_much_memory_on_its_way() {
    // The first has many parts; the second doubles its backslashes at each step.
    for (by, steps) in [("", 8), ("~", 20)] {
        let split = |inner, _| format!("(split {inner} {by:?})");
        let nested = (0..steps).fold(".ContainerLabels".to_owned(), split);
        let error = tag::fill(&format!("{{{{truncate {nested} 1}}}}"), &identity()).unwrap_err();
        assert!(error.contains("must be at most") || error.contains("exceed"), "{error}");
    }
}

#[test]
fn tls_options_that_would_not_protect_the_logs_are_refused() {
    let refused = |address, option, expected: &str| {
        let error = check(&driver("syslog", &[("syslog-address", address), option])).unwrap_err();
        assert!(error.0.contains(expected), "{error}");
    };
    let large = tempfile::NamedTempFile::new().unwrap();
    large.as_file().set_len(2 << 20).unwrap();
    for value in ["no", "off", ""] {
        refused("tcp+tls://logs", ("syslog-tls-skip-verify", value), "must be true or false");
    }
    refused("tcp://logs", ("syslog-tls-ca-cert", "/ca.pem"), "unencrypted");
    for path in large.path().ancestors().take(2) {
        refused("tcp+tls://logs", ("syslog-tls-ca-cert", path.to_str().unwrap()), "regular file");
    }
}
