//! Keeps secrets out of logs, errors and failed tests, and out of what the managers give away.
//!
//! In debug output a secret shows as `…`, and a missing one as an empty text. The code names all
//! fields of each message, so whoever adds a field must decide whether it is secret.
//! [`Object::redacted`] removes secrets from objects before they leave the managers.

use std::fmt;

use crate::{
    BackupPiece, BackupRequest, Cluster, FileSpec, GetUnlockKeyResponse, InitResponse,
    JoinClusterRequest, JoinRequest, JoinTokens, Object, PullImageRequest, PullOptions,
    ResolveImageRequest, RestoreRequest, Service, Shared, SigningCa, Task, TaskSpec, UnlockRequest,
    UpdateClusterWrite, object,
};

/// Stands for a secret.
struct Hidden(bool);

impl Hidden {
    fn of(secret: &(impl AsRef<[u8]> + ?Sized)) -> Self {
        Self(!secret.as_ref().is_empty())
    }
}

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0 { "…" } else { "\"\"" })
    }
}

macro_rules! hides {
    ($($message:ident { $($secret:ident),+ ; $($shown:ident),* })*) => {
        $(
            impl fmt::Debug for $message {
                fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                    let Self { $($secret,)+ $($shown,)* } = self;
                    let mut shown = f.debug_struct(stringify!($message));
                    $(shown.field(stringify!($shown), $shown);)*
                    $(shown.field(stringify!($secret), &Hidden::of($secret));)+
                    shown.finish()
                }
            }
        )*
    };
}

hides! {
    BackupPiece { key; data }
    BackupRequest { key; }
    Cluster {
        unlock_key;
        id, meta, name, seed, last, spec, root_ca, removed_nodes, address_pools, subnet_size,
        changed_after, encryption, volumes_migrated, implied_waits_removed, learns_volumes,
        recovery_pem
    }
    FileSpec { data; name, labels, template_driver }
    GetUnlockKeyResponse { unlock_key; }
    InitResponse { worker_token, unlock_key; node_id, cluster_id, addr, private_addr }
    JoinClusterRequest {
        token;
        addrs, advertise_addr, listen_addr, data_path_addr, availability, ignore_docker_user
    }
    JoinRequest {
        token;
        node_id, spec, description, addr, data_path_addr, data_path_port, csr
    }
    JoinTokens { worker, manager; }
    PullImageRequest { registry_auth; image }
    PullOptions { registry_auth; }
    ResolveImageRequest { registry_auth; image }
    RestoreRequest { key; data }
    SigningCa { key_pem; cert_pem }
    UnlockRequest { unlock_key; }
    UpdateClusterWrite {
        worker_secret, manager_secret, unlock_key;
        request, rotation, signed_by
    }
}

impl Cluster {
    /// The cluster without the CA's key and the managers' disk keys, for reads, watches and logs.
    /// The join tokens stay, since `join-token` shows them.
    #[must_use]
    pub fn redacted(mut self) -> Self {
        self.unlock_key.clear();
        if let Some(root) = &mut self.root_ca {
            let next = root.rotation.as_mut().and_then(|rotation| rotation.next.as_mut());
            for ca in root.signing.iter_mut().chain(next) {
                ca.key_pem.clear();
            }
        }
        self
    }

    /// The cluster without its join tokens.
    #[must_use]
    pub fn without_tokens(mut self) -> Self {
        if let Some(root) = &mut self.root_ca {
            root.tokens = None;
        }
        self
    }
}

impl Service {
    /// The service without the logins for its images' registries, and without the key of its SYN
    /// cookies. It stays visible that there is a login.
    #[must_use]
    pub fn redacted(mut self) -> Self {
        for spec in [&mut self.spec, &mut self.previous_spec].into_iter().flatten() {
            hide_login(&mut spec.task);
        }
        if let Some(key) = self.syn_flood.as_mut().and_then(|it| it.key.as_mut()) {
            (key.low, key.high) = (0, 0);
        }
        self
    }
}

impl Task {
    /// The task without the login for its image's registry. It stays visible that there is a login.
    #[must_use]
    pub fn redacted(mut self) -> Self {
        hide_login(&mut self.spec);
        self
    }
}

impl Object {
    /// The object without secrets, for reads and watches. The data of secrets and configs is
    /// removed before.
    #[must_use]
    pub fn redacted(self) -> Self {
        match self.object {
            Some(object::Object::Cluster(cluster)) => cluster.redacted().without_tokens().into(),
            Some(object::Object::Service(service)) => service.redacted().into(),
            Some(object::Object::Task(task)) => task.redacted().into(),
            object => Self { object },
        }
    }
}

fn hide_login(spec: &mut Option<Shared<TaskSpec>>) {
    let Some(spec) = spec else { return };
    // Changing the spec would copy it, so this is done only if there is a login.
    if spec.login().is_none_or(|login| login.registry_auth.is_empty()) {
        return;
    }
    if let Some(login) = spec.container.as_mut().and_then(|it| it.pull_options.as_mut()) {
        login.registry_auth.clear();
    }
}

impl TaskSpec {
    /// The options for pulling the image. An empty login says that there is one which is not shown.
    #[must_use]
    pub fn login(&self) -> Option<&PullOptions> {
        self.container.as_ref()?.pull_options.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ContainerSpec, RootCa, RootRotation, ServiceSpec};

    const SECRET: &str = "VERY-SECRET";

    fn ca() -> Option<SigningCa> {
        Some(SigningCa { cert_pem: "CERT".into(), key_pem: SECRET.into() })
    }

    fn cluster() -> Cluster {
        let tokens = JoinTokens { worker: SECRET.into(), manager: SECRET.into() };
        let rotation = RootRotation { next: ca(), ..RootRotation::default() };
        let root = RootCa {
            signing: ca(),
            tokens: Some(tokens),
            rotation: Some(rotation),
            ..RootCa::default()
        };
        Cluster { unlock_key: SECRET.into(), root_ca: Some(root), ..Cluster::default() }
    }

    #[test]
    fn a_message_does_not_show_its_secrets() {
        let join = JoinRequest { token: SECRET.into(), ..JoinRequest::default() };
        let write = UpdateClusterWrite {
            worker_secret: SECRET.into(),
            manager_secret: SECRET.into(),
            unlock_key: SECRET.into(),
            rotation: cluster().root_ca.and_then(|root| root.rotation),
            ..UpdateClusterWrite::default()
        };
        let unlock = UnlockRequest { unlock_key: SECRET.into() };
        let init = InitResponse { worker_token: SECRET.into(), ..InitResponse::default() };
        let spec = FileSpec { data: SECRET.into(), ..FileSpec::default() };
        let secret = crate::Secret { spec: Some(spec), ..crate::Secret::default() };
        for shown in [
            format!("{:?}", cluster()),
            format!("{:?}", Object::from(cluster())),
            format!("{join:?}"),
            format!("{write:?}"),
            format!("{unlock:?}"),
            format!("{init:?}"),
            format!("{:?}", Object::from(secret)),
        ] {
            assert!(!shown.contains(SECRET) && shown.contains('…'), "{shown}");
        }
        assert_eq!(format!("{:?}", UnlockRequest::default()), "UnlockRequest { unlock_key: \"\" }");
    }

    #[test]
    fn a_redacted_object_shows_that_there_is_a_login_and_not_which() {
        let spec = |registry_auth: &str| {
            let pull_options = Some(PullOptions { registry_auth: registry_auth.into() });
            let container = ContainerSpec { pull_options, ..ContainerSpec::default() };
            Some(TaskSpec { container: Some(container), ..TaskSpec::default() }.into())
        };
        let service = |auth: &str| {
            let spec = Some(ServiceSpec { task: spec(auth), ..ServiceSpec::default() });
            Service { previous_spec: spec.clone(), spec, ..Service::default() }
        };
        let task = |auth: &str| Task { spec: spec(auth), ..Task::default() };
        assert_eq!(Object::from(service(SECRET)).redacted(), service("").into());
        assert_eq!(Object::from(task(SECRET)).redacted(), task("").into());
        let without = Task { spec: Some(TaskSpec::default().into()), ..Task::default() };
        let shared = without.spec.clone().unwrap();
        assert!(without.redacted().spec.unwrap().is_same(&shared), "nothing is copied for it");
    }

    #[test]
    fn a_redacted_cluster_has_its_tokens_and_no_key() {
        let redacted = cluster().redacted();
        assert_eq!(redacted.unlock_key, "");
        let root = redacted.root_ca.unwrap();
        assert_eq!(root.tokens.unwrap().worker, SECRET);
        for ca in [root.signing.unwrap(), root.rotation.unwrap().next.unwrap()] {
            assert_eq!((ca.cert_pem.as_str(), ca.key_pem.as_str()), ("CERT", ""));
        }
    }
}
