//! An object in the store: shared by all readers, and never changed in place by them.

use std::sync::Arc;

use shoal_api::features::ManagerLevel as _;
use shoal_api::{
    Address, Cluster, Config, DenyList, Event, EventAction, Kind, Meta, Network, Node, Object,
    Secret, Service, Task, VolumeLocation, object,
};

use crate::id::Id;

macro_rules! stored {
    ($($kind:ident),*) => {
        /// An object in the store. Cheap to clone.
        #[derive(Clone, Debug, PartialEq)]
        #[expect(missing_docs, reason = "the variants are the kinds of objects")]
        pub enum Stored {
            $($kind(Arc<$kind>),)*
        }

        impl Stored {
            /// The object's kind.
            #[must_use]
            pub fn kind(&self) -> Kind {
                match self {
                    $(Self::$kind(_) => Kind::$kind,)*
                }
            }

            /// The object's id.
            #[must_use]
            pub fn id(&self) -> &str {
                match self {
                    $(Self::$kind(object) => &object.id,)*
                }
            }

            /// Version and times; `None` before the first write.
            #[must_use]
            pub fn meta(&self) -> Option<&Meta> {
                match self {
                    $(Self::$kind(object) => object.meta.as_ref(),)*
                }
            }

            /// The object as a message. It is copied only if somebody else holds it, too.
            #[must_use]
            pub fn into_object(self) -> Object {
                match self {
                    $(Self::$kind(object) => Arc::unwrap_or_clone(object).into(),)*
                }
            }

            pub(super) fn set_meta(&mut self, meta: Meta) {
                match self {
                    $(Self::$kind(object) => Arc::make_mut(object).meta = Some(meta),)*
                }
            }

            pub(super) fn manager_level(&self) -> u32 {
                self.kind().manager_level().max(match self {
                    $(Self::$kind(object) => object.manager_level(),)*
                })
            }

            pub(crate) fn encoded_len(&self) -> usize {
                match self {
                    $(Self::$kind(object) => prost::Message::encoded_len(&**object),)*
                }
            }

            /// `None` for an object of a newer release.
            pub(super) fn of(object: Object) -> Option<Self> {
                let mut object = object.object?;
                super::migration::add_reasons(&mut object);
                Some(match object {
                    $(object::Object::$kind(object) => Self::$kind(Arc::new(object)),)*
                })
            }
        }

        $(
            impl From<$kind> for Stored {
                fn from(object: $kind) -> Self {
                    Self::$kind(Arc::new(object))
                }
            }
        )*
    };
}

stored!(Cluster, Node, Service, Task, Network, Secret, Config, Address, DenyList, VolumeLocation);

impl Stored {
    pub(crate) fn key(&self) -> Id {
        Id::of(self.id())
    }

    /// The version that a writer must present; 0 before the first write.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.meta().map_or(0, |meta| meta.version)
    }

    /// The object as events show it. Secrets and configs lose their data: those who watch may not
    /// see it, and it would stay in memory with the event. So would a deny list's networks.
    pub(super) fn for_events(self) -> Self {
        match self {
            Self::Secret(secret) => secret.without_data().into(),
            Self::Config(config) => config.without_data().into(),
            Self::DenyList(list) => list.without_networks().into(),
            other => other,
        }
    }
}

/// What a batch did to one object. At least one of the two is there. Secrets and configs are
/// without their data.
#[derive(Clone, Debug, PartialEq)]
pub struct Written {
    /// The object before the batch.
    pub old: Option<Stored>,
    /// The object after it.
    pub new: Option<Stored>,
}

impl Written {
    /// What happened to the object.
    #[must_use]
    pub fn action(&self) -> EventAction {
        match (&self.old, &self.new) {
            (_, None) => EventAction::Remove,
            (None, Some(_)) => EventAction::Create,
            (Some(_), Some(_)) => EventAction::Update,
        }
    }

    /// The event for those who watch. If the object was removed, the event has its last version.
    #[must_use]
    pub fn event(&self) -> Event {
        let object = |stored: &Option<Stored>| stored.clone().map(Stored::into_object);
        let (object, old) = match &self.new {
            Some(_) => (object(&self.new), object(&self.old)),
            None => (object(&self.old), None),
        };
        Event { action: self.action().into(), object, old, user: String::new() }
    }
}
