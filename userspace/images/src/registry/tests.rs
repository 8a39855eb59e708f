//! Error responses of registries, and how the client recovers from them.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use shoal_tests::images::{Layer, Registry, saved};
use shoal_tests::needs_root;

use super::*;
use crate::pull;

/// Status, headers, body.
type Answer = (u16, &'static str, &'static str);

/// A server whose answers a test writes, by the request's first line and its `Authorization`.
struct Server {
    addr: std::net::SocketAddr,
    asked: Arc<Mutex<Vec<String>>>,
}

impl Server {
    fn new(answer: impl Fn(&str, &str) -> Answer + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (addr, asked) = (listener.local_addr().unwrap(), Arc::<Mutex<Vec<_>>>::default());
        let known = Arc::clone(&asked);
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let mut lines = BufReader::new(client.try_clone().unwrap()).lines();
                let Some(Ok(line)) = lines.next() else { continue };
                let (mut authorization, mut length) = (String::new(), 0);
                for header in lines.by_ref().map_while(Result::ok).take_while(|it| !it.is_empty()) {
                    let (name, value) = header.split_once(": ").unwrap_or_default();
                    match name.to_lowercase().as_str() {
                        "authorization" => value.clone_into(&mut authorization),
                        "content-length" => length = value.parse().unwrap(),
                        _ => {}
                    }
                }
                known.lock().push(format!("{line} {authorization} {length}"));
                let (status, headers, body) = answer(&line, &authorization);
                let headers = headers.replace("ADDR", &addr.to_string());
                let length = body.len();
                let _ = write!(
                    client,
                    "HTTP/1.1 {status} x\r\n{headers}connection: close\r\n\
                     content-length: {length}\r\n\r\n{body}"
                );
            }
        });
        Self { addr, asked }
    }

    async fn open(&self, login: Option<&Login>) -> Result<Vec<u8>, RegistryError> {
        let reference = Reference::parse(&format!("{}/team/app", self.addr)).unwrap();
        // It speaks no TLS: the second way leads there.
        let opened = Repository::open(&reference, login, &Registries::default(), 0).await;
        opened.map(|(_, manifest)| manifest)
    }
}

const UNAUTHORIZED: &str =
    r#"{"errors":[{"code":"UNAUTHORIZED","message":"authentication required"}]}"#;
const BEARER: &str = "www-authenticate: Basic realm=\"x\"\r\n\
     www-authenticate: Bearer realm=\"http://ADDR/token\",service=\"s\",scope=\"repository:a:pull\"\r\n";

/// A registry that wants a token, and what its token server answers.
fn with_token(token: Answer) -> Server {
    Server::new(move |line, authorization| match line.split(' ').nth(1).unwrap_or_default() {
        path if path.starts_with("/token") => token,
        _ if authorization == "Bearer good" => (200, "", "{}"),
        _ => (401, BEARER, UNAUTHORIZED),
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_had_from_where_the_refusal_says() {
    let server = with_token((200, "", r#"{"token":"good"}"#));
    assert_eq!(server.open(None).await.as_deref(), Ok(b"{}".as_slice()));
    let asked = server.asked.lock().join("\n");
    assert!(asked.contains("/token?service=s&scope=repository%3Aa%3Apull HTTP/1.1  0"), "{asked}");
    let login = Login { user: "robot".into(), password: "p".into(), ..Login::default() };
    server.open(Some(&login)).await.unwrap();
    let asked = server.asked.lock().join("\n");
    assert!(asked.contains("&account=robot HTTP/1.1 Basic cm9ib3Q6cA== 0"), "{asked}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_target_of_a_redirect_gets_a_token_of_its_own_and_never_the_login() {
    let target = with_token((200, "", r#"{"token":"good"}"#));
    let location: &str = format!("location: http://{}/v2/a/manifests/1\r\n", target.addr).leak();
    let front = Server::new(move |_, _| (307, location, ""));
    let login = Login { user: "robot".into(), password: "p".into(), ..Login::default() };
    assert_eq!(front.open(Some(&login)).await.as_deref(), Ok(b"{}".as_slice()));
    let asked = target.asked.lock().join("\n");
    assert!(!asked.contains("robot") && !asked.contains("Basic"), "{asked}");
    assert!(!front.asked.lock().join("\n").contains("Bearer"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manifest_is_fetched_again_only_if_it_has_changed_or_is_refused() {
    let current = Arc::new(Mutex::new((200, "{}")));
    let served = Arc::clone(&current);
    let server = Server::new(move |line, _| {
        let (status, body) = *served.lock();
        let header = format!("docker-content-digest: {}\r\n", Digest::of(body.as_bytes()));
        (status, header.leak(), if line.starts_with("HEAD") { "" } else { body })
    });
    let reference = Reference::parse(&format!("{}/team/app", server.addr)).unwrap();
    let registries = Registries::default();
    let check = async |response: (u16, &'static str), methods: &[&str]| {
        *current.lock() = response;
        let manifest = Repository::open(&reference, None, &registries, 0).await.ok();
        let expected = (response.0 == 200).then_some(response.1.as_bytes());
        assert_eq!(manifest.as_ref().map(|(_, bytes)| &bytes[..]), expected);
        let asked = std::mem::take(&mut *server.asked.lock());
        let asked = asked.iter().filter(|it| it.contains("/manifests/"));
        assert_eq!(Vec::from_iter(asked.filter_map(|it| it.split(' ').next())), methods);
    };
    check((200, "{}"), &["GET"]).await;
    check((200, "{}"), &["HEAD"]).await;
    check((200, "{ }"), &["HEAD", "GET"]).await;
    check((403, "{ }"), &["HEAD", "GET"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manifest_has_a_limit() {
    let endless: &str = " ".repeat((4 << 20) + 1).leak();
    let refused = Server::new(move |_, _| (200, "", endless)).open(None).await.unwrap_err();
    assert_eq!(refused, RegistryError::Refused("its manifest has more than 4194304 bytes".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_identity_token_is_exchanged_for_one_of_the_registry() {
    let server = with_token((200, "", r#"{"access_token":"good"}"#));
    let login = Login { identity_token: "t".into(), ..Login::default() };
    assert_eq!(server.open(Some(&login)).await.as_deref(), Ok(b"{}".as_slice()));
    let form = "service=s&scope=repository%3Aa%3Apull&grant_type=refresh_token&client_id=shoal\
                &refresh_token=t";
    let asked = server.asked.lock().join("\n");
    assert!(asked.contains(&format!("POST /token HTTP/1.1  {}", form.len())), "{asked}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_server_is_no_refusal_and_says_when_to_come_back() {
    let check = async |server: Server, reason: &str, wait: Option<u64>| {
        let wait = wait.map(Duration::from_secs);
        let reason = reason.replace("ADDR", "127.0.0.1");
        assert_eq!(server.open(None).await, Err(RegistryError::Busy { reason, wait }));
    };
    let token = with_token((503, "retry-after: 7\r\n", "busy"));
    check(token, "the registry's token server ADDR returned status 503", Some(7)).await;
    let plain = Server::new(|_, _| (429, "retry-after: 2\r\n", "Too Many Requests"));
    check(plain, "the registry returned status 429", Some(2)).await;
    let json = r#"{"errors":[{"code":"TOOMANYREQUESTS","message":"slow down"}]}"#;
    let limited = Server::new(move |_, _| (429, "", json));
    check(limited, "toomanyrequests: slow down", None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_that_is_busy_for_a_moment_is_asked_again_before_a_service_does_without_its_answer() {
    let asked = Mutex::new(0);
    let server = Server::new(move |_, _| {
        *asked.lock() += 1;
        if *asked.lock() == 1 { (429, "retry-after: 1\r\n", "") } else { (200, "", "{}") }
    });
    let reference = Reference::parse(&format!("{}/team/app", server.addr)).unwrap();
    let (_, manifest) = pull::ask(&reference, None, &Registries::default()).await.unwrap();
    assert_eq!(manifest, b"{}");
    let hours = Server::new(|_, _| (429, "retry-after: 7200\r\n", ""));
    let reference = Reference::parse(&format!("{}/team/app", hours.addr)).unwrap();
    assert!(pull::ask(&reference, None, &Registries::default()).await.is_err());
    assert_eq!(hours.asked.lock().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_login_is_told_from_a_missing_image() {
    let check = async |server: Server, expected: &str| {
        let error = server.open(None).await.unwrap_err();
        assert!(matches!(error, RegistryError::Refused(_)), "{error:?}");
        assert!(error.to_string().starts_with(expected), "{error}");
    };
    let wrong = with_token((401, "", ""));
    check(wrong, "unauthorized: incorrect username or password for 127.0.0.1").await;
    check(with_token((200, "", r#"{"token":"bad"}"#)), "pull access denied for 127.0.0.1:").await;
    let unknown = r#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"unknown"}]}"#;
    let gone = Server::new(move |_, _| (404, "", unknown));
    check(gone, "manifest for 127.0.0.1:").await;
}

#[tokio::test]
async fn a_registry_that_is_not_there_is_said_to_be_away() {
    // Taken and let go: nobody listens there.
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let reference = Reference::parse(&format!("127.0.0.1:{port}/a")).unwrap();
    let opened = Repository::open(&reference, None, &Registries::default(), 0).await;
    let Err(RegistryError::Away(text)) = opened else { panic!("somebody answered") };
    let expected = format!("registry 127.0.0.1:{port} does not respond: Connection refused");
    assert!(text.starts_with(&expected), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn docker_hubs_images_come_from_a_mirror_that_has_them() {
    needs_root!();
    let registry = Registry::start().unwrap();
    let layer = Layer::default().file("text", b"mirrored").bytes();
    registry.push(&saved("x", &serde_json::json!({}), &[layer]), "library/app:1").unwrap();
    let mirrors = [format!("http://{}/", registry.addr)];
    let registries = Registries::new(&[], &mirrors, PathBuf::new());
    let reference = Reference::parse("app:1").unwrap();
    let (repository, manifest) = Repository::open(&reference, None, &registries, 0).await.unwrap();
    let manifest = pull::read_manifest(&manifest).unwrap();
    repository.whole(&manifest.config.unwrap()).await.unwrap();
}

/// Makes a certificate that is its own authority; gives its file and its key's.
fn certificate(directory: &Path, name: &str) -> [PathBuf; 2] {
    fs::create_dir_all(directory).unwrap();
    let files = ["cert", "key"].map(|ending| directory.join(name).with_extension(ending));
    let made = Command::new("openssl")
        .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"])
        .args(["-nodes", "-days", "2", "-subj", &format!("/CN={name}")])
        .args(["-addext", "subjectAltName=IP:127.0.0.1"])
        .args([Path::new("-out"), &files[0], Path::new("-keyout"), &files[1]])
        .output()
        .unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    files
}

/// A registry that has the image `app`.
fn with_tls(certificate: &[PathBuf; 2], client: Option<&Path>) -> Registry {
    let registry = Registry::start_with_tls(certificate, client).unwrap();
    let image = saved("x", &serde_json::json!({}), &[Layer::default().bytes()]);
    registry.push(&image, "app").unwrap();
    registry
}

/// Asks as for a registry of another host: those of this one may have any certificate.
async fn ask_by_tls(registry: &Registry, directory: &Path) -> Result<Vec<u8>, RegistryError> {
    let endpoint = Endpoint::trusting(directory, &format!("https://{}", registry.addr))?;
    let reference = Reference::parse(&registry.name("app")).unwrap();
    let (authorizations, manifests) = Default::default();
    Repository { endpoint, number: 0, reference, login: None, authorizations, manifests }
        .named()
        .await
}

/// A file as it is, and as a shell of Windows writes it.
fn encodings(file: &Path) -> [Vec<u8>; 2] {
    let text = fs::read_to_string(file).unwrap();
    let wide = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    [text.into_bytes(), wide]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registrys_own_certificate_is_trusted_where_docker_has_it() {
    needs_root!();
    let (dir, directory) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (own, directory) = (certificate(dir.path(), "registry"), directory.path());
    let registry = with_tls(&own, None);
    let refused = ask_by_tls(&registry, directory).await.unwrap_err().to_string();
    assert!(refused.contains("invalid peer certificate"), "{refused}");
    for saved in encodings(&own[0]) {
        fs::write(directory.join("ca.crt"), saved).unwrap();
        ask_by_tls(&registry, directory).await.unwrap();
    }
    fs::write(directory.join("other.crt"), [0x30, 0x82]).unwrap();
    ask_by_tls(&registry, directory).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_that_wants_a_certificate_is_shown_the_one_that_docker_has_for_it() {
    needs_root!();
    let dir = tempfile::tempdir().unwrap();
    let (known, directory) = (dir.path().join("known"), dir.path().join("asking"));
    let (own, client) = (certificate(dir.path(), "registry"), certificate(&known, "client"));
    let registry = with_tls(&own, Some(&known));
    fs::create_dir(&directory).unwrap();
    fs::copy(&own[0], directory.join("ca.crt")).unwrap();
    // Its alert and the end of the connection race, so the words vary.
    let without = ask_by_tls(&registry, &directory).await;
    assert!(matches!(without, Err(RegistryError::Away(_))), "{without:?}");
    // Any name will do, if certificate and key have the same.
    let shown = certificate(&directory, "node");
    let stranger = ask_by_tls(&registry, &directory).await;
    assert!(matches!(stranger, Err(RegistryError::Away(_))), "{stranger:?}");
    fs::copy(&client[0], &shown[0]).unwrap();
    let other_key = ask_by_tls(&registry, &directory).await.unwrap_err().to_string();
    assert!(other_key.starts_with("cannot use the certificates in "), "{other_key}");
    for (certificate, key) in encodings(&client[0]).into_iter().zip(encodings(&client[1])) {
        fs::write(&shown[0], certificate).unwrap();
        fs::write(&shown[1], key).unwrap();
        ask_by_tls(&registry, &directory).await.unwrap();
    }
}
