//! The `SHOAL_*` variables, and how their texts become values.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::ValueEnum;

use super::duration::Span;
use super::flows::Flows;
use super::size::Size;
use super::{
    Advertise, ConfigError, ImagePull, IpOrInterface, LogFormat, Replies, Runtime, Wireguard, Xdp,
};

/// The `SHOAL_*` variables, by a function so that tests can have their own.
pub struct Environment<'a>(pub &'a dyn Fn(&str) -> Option<OsString>);

/// How a variable's text becomes a value.
pub trait FromText: Sized {
    /// The value, or what was expected.
    fn from_text(text: &str) -> Result<Self, String>;
}

macro_rules! from_text {
    ($($type:ty => $parse:expr;)*) => {
        $(impl FromText for $type {
            fn from_text(text: &str) -> Result<Self, String> {
                let parse: fn(&str) -> Result<Self, String> = $parse;
                parse(text)
            }
        })*
    };
}

from_text! {
    PathBuf => |text| Ok(PathBuf::from(text));
    String => |text| Ok(text.to_owned());
    SocketAddr => |text| text.parse().map_err(|_| "expected IP:PORT".to_owned());
    Advertise => str::parse;
    IpOrInterface => str::parse;
    Vec<String> => |text| Ok(text.split(',').map(|item| item.trim().to_owned()).collect());
    u16 => |text| text.parse().map_err(|_| "expected a port number".to_owned());
    Xdp => |text| <Xdp as ValueEnum>::from_str(text, false)
        .map_err(|_| "expected auto, boot, native, generic or off".to_owned());
    Replies => |text| <Replies as ValueEnum>::from_str(text, false)
        .map_err(|_| "expected tunnel, dsr or auto".to_owned());
    Wireguard => |text| <Wireguard as ValueEnum>::from_str(text, false)
        .map_err(|_| "expected kernel or userspace".to_owned());
    ImagePull => |text| <ImagePull as ValueEnum>::from_str(text, false)
        .map_err(|_| "expected always or missing".to_owned());
    Flows => str::parse;
    Size => str::parse;
    Span => str::parse;
    Runtime => |text| <Runtime as ValueEnum>::from_str(text, false)
        .map_err(|_| "expected auto, docker or native".to_owned());
    LogFormat => |text| <LogFormat as ValueEnum>::from_str(text, false)
        .map_err(|_| "expected text or json".to_owned());
}

impl Environment<'_> {
    /// This process's own environment.
    pub fn process() -> Environment<'static> {
        Environment(&|name| std::env::var_os(name))
    }

    /// Parses a variable. An empty one counts as not set.
    ///
    /// # Errors
    /// It does not parse.
    pub fn read_with<T>(
        &self,
        variable: &str,
        parse: fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        let Some(value) = (self.0)(variable).filter(|value| !value.is_empty()) else {
            return Ok(None);
        };
        let error = |message| ConfigError::Environment {
            variable: variable.to_owned(),
            value: value.to_string_lossy().into_owned(),
            message,
        };
        let text = value.to_str().ok_or_else(|| error("expected UTF-8".to_owned()))?;
        parse(text).map(Some).map_err(error)
    }

    pub(crate) fn read<T: FromText>(&self, variable: &str) -> Result<Option<T>, ConfigError> {
        self.read_with(variable, T::from_text)
    }
}
