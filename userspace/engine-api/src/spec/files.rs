//! What a secret or a config is made of.

use base64::Engine as _;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use shoal_api as cluster;

use super::{Texts, refuse};
use crate::error::Error;
use crate::object::object;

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
const EASY: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);

impl FileSpec {
    /// As Docker shows it, with what data there is.
    pub fn of(spec: &cluster::FileSpec) -> Self {
        let templating = Driver { name: spec.template_driver.clone(), ..Driver::default() };
        Self {
            name: spec.name.clone(),
            labels: spec.labels.clone(),
            data: GeneralPurpose::new(&STANDARD, EASY).encode(&spec.data),
            templating: super::non_default(templating),
            ..Self::default()
        }
    }

    /// As the cluster keeps it.
    ///
    /// # Errors
    /// The data is no base64, or it asks for what Shoal has not.
    pub fn into_cluster(self) -> Result<cluster::FileSpec, Error> {
        refuse(&self.rest, "Spec", &["Driver"])?;
        let plain = GeneralPurpose::new(&STANDARD, EASY).decode(&self.data);
        // Docker's own documentation names this alphabet.
        let data = plain.or_else(|_| GeneralPurpose::new(&URL_SAFE, EASY).decode(&self.data));
        let data = data.map_err(|error| Error::bad(format!("invalid JSON: Data: {error}")))?;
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
        assert_eq!(read(json!({ "Data": "a b" })).unwrap_err().status, 400);
    }

    #[test]
    fn a_driver_for_secrets_is_refused() {
        assert!(read(json!({ "Driver": null })).is_ok());
        let error = read(json!({ "Driver": { "Name": "vault" } })).unwrap_err();
        assert_eq!(
            (error.status.as_u16(), &*error.message),
            (501, "Spec.Driver is not supported by Shoal")
        );
    }
}
