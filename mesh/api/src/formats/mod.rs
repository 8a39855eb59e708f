//! Values as users write and read them.

pub mod duration;
pub mod escape;
pub mod rate;
pub(crate) mod reference;
pub mod rfc3339;
pub mod size;
pub mod suggest;
pub mod text;
pub mod token;
pub(crate) mod words;
