//! The spec of a secret or a config.

use base64::Engine as _;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use shoal_api as cluster;

use crate::convert::non_default;
use crate::error::{Error, refuse};
use crate::{Rest, Texts, object};

object! {
    /// A secret or a config.
    FileSpec {
        name: String = "Name",
        labels: Texts = "Labels" always,
        /// In base64.
        data: String = "Data",
        templating: Option<Driver> = "Templating",
    }

    /// A driver by its name.
    Driver { name: String = "Name", }
}

/// Clients pad as they like.
const ANY_PADDING: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);

impl FileSpec {
    /// Docker's form of a stored spec, with its data if it has any.
    #[must_use]
    pub fn of(spec: &cluster::FileSpec) -> Self {
        let cluster::FileSpec { name, labels, data, template_driver } = spec.clone();
        Self {
            name,
            labels,
            data: GeneralPurpose::new(&STANDARD, ANY_PADDING).encode(data),
            templating: non_default(Driver { name: template_driver, rest: Rest::new() }),
            rest: Rest::new(),
        }
    }

    /// The spec to store.
    ///
    /// # Errors
    /// The data is not base64, or the spec names a secret driver.
    pub fn into_cluster(self) -> Result<cluster::FileSpec, Error> {
        refuse(&self.rest, "Spec", &["Driver"])?;
        let plain = GeneralPurpose::new(&STANDARD, ANY_PADDING).decode(&self.data);
        // Docker's own documentation names this alphabet.
        let data =
            plain.or_else(|_| GeneralPurpose::new(&URL_SAFE, ANY_PADDING).decode(&self.data));
        let data = data.map_err(|error| Error::Invalid(format!("invalid JSON: Data: {error}")))?;
        let template_driver = self.templating.unwrap_or_default().name;
        Ok(cluster::FileSpec {
            name: self.name,
            labels: self.labels,
            data: data.into(),
            template_driver,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(value: serde_json::Value) -> Result<cluster::FileSpec, Error> {
        serde_json::from_value::<FileSpec>(value).unwrap().into_cluster()
    }

    #[test]
    fn data_is_read_in_both_alphabets() {
        for data in ["+/8=", "-_8=", "+/8"] {
            assert_eq!(&read(json!({ "Data": data })).unwrap().data[..], [0xfb, 0xff], "{data}");
        }
        assert!(matches!(read(json!({ "Data": "a b" })), Err(Error::Invalid(_))));
    }

    #[test]
    fn a_driver_for_secrets_is_refused() {
        assert!(read(json!({ "Driver": null })).is_ok());
        let error = read(json!({ "Driver": { "Name": "vault" } })).unwrap_err();
        assert_eq!(error, Error::Unsupported("Spec.Driver is not supported by Shoal".into()));
    }
}
