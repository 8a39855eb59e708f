//! Writes and signs certificates and certificate requests: only the parts of RFC 5280 that we use.

use std::time::Duration;

use p256::ecdsa::DerSignature;
use sha2::{Digest as _, Sha256};
use shoal_api::time::Timestamp;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::builder::profile::BuilderProfile;
use x509_cert::builder::{self, Builder as _, CertificateBuilder};
use x509_cert::certificate::TbsCertificate;
use x509_cert::der::asn1::{
    Any, BitString, GeneralizedTime, Ia5String, ObjectIdentifier, OctetString, SetOfVec, UtcTime,
    Utf8StringRef,
};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::oid::db::rfc4519::{CN, O, OU};
use x509_cert::der::oid::db::rfc5280::{ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH};
use x509_cert::der::oid::db::rfc5912::ECDSA_WITH_SHA_256;
use x509_cert::der::{DateTime, Decode as _, Encode};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, KeyUsages,
    SubjectAltName, SubjectKeyIdentifier,
};
use x509_cert::name::{Name, RdnSequence, RelativeDistinguishedName};
use x509_cert::request::{CertReq, CertReqInfo};
use x509_cert::serial_number::SerialNumber;
use x509_cert::spki::{
    AlgorithmIdentifierOwned, SubjectPublicKeyInfoOwned, SubjectPublicKeyInfoRef,
};
use x509_cert::time::{Time, Validity};

use crate::key::Key;

/// Why writing cannot fail: all lengths are far below DER's limit of 256 MiB.
const SMALL: &str = "a certificate is small";

/// What a certificate is for.
pub(crate) enum Use<'a> {
    /// Signing other certificates.
    Authority,
    /// TLS, as client and server, with these DNS names.
    Node { dns: [&'a str; 2] },
    /// Nothing: its subject is a statement of the issuer.
    Statement,
}

/// A certificate before it is signed.
pub(crate) struct Template<'a> {
    pub serial: [u8; 16],
    pub issuer: Name,
    /// The issuer's subject key identifier.
    pub issuer_key_id: Vec<u8>,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub subject: Name,
    /// `SubjectPublicKeyInfo`.
    pub public_der: &'a [u8],
    pub usage: Use<'a>,
}

impl Template<'_> {
    /// Signs the certificate, and returns its DER.
    pub(crate) fn sign(self, key: &Key) -> Vec<u8> {
        let public = SubjectPublicKeyInfoOwned::from_der(self.public_der)
            .expect("the public key was checked when it was read");
        let validity = Validity::new(time(self.not_before), time(self.not_after));
        let serial = serial(self.serial);
        let builder = CertificateBuilder::new(self, serial, validity, public).expect(SMALL);
        der(&builder.build::<_, DerSignature>(key.signer()).expect(SMALL))
    }
}

impl BuilderProfile for Template<'_> {
    fn get_issuer(&self, _: &Name) -> Name {
        self.issuer.clone()
    }

    fn get_subject(&self) -> Name {
        self.subject.clone()
    }

    fn build_extensions(
        &self,
        _: SubjectPublicKeyInfoRef<'_>,
        _: SubjectPublicKeyInfoRef<'_>,
        _: &TbsCertificate,
    ) -> builder::Result<Vec<Extension>> {
        let mut extensions = vec![
            extension(true, &constraints(&self.usage)),
            extension(true, &key_usage(&self.usage)),
            extension(false, &SubjectKeyIdentifier(octets(key_id(self.public_der)))),
            extension(false, &authority(self.issuer_key_id.clone())),
        ];
        if let Use::Node { dns } = self.usage {
            let usages = ExtendedKeyUsage(vec![ID_KP_SERVER_AUTH, ID_KP_CLIENT_AUTH]);
            extensions.push(extension(false, &usages));
            let names = dns.iter().filter_map(|name| Ia5String::new(*name).ok());
            let names = SubjectAltName(names.map(GeneralName::DnsName).collect());
            extensions.push(extension(false, &names));
        }
        Ok(extensions)
    }
}

/// A certificate request, signed by its own key. It contains no name, because the cluster chooses
/// it.
pub(crate) fn request(key: &Key) -> Vec<u8> {
    let info = CertReqInfo {
        version: x509_cert::request::Version::V1,
        subject: Name::default(),
        public_key: SubjectPublicKeyInfoOwned::from_der(&key.public_der())
            .expect("our own public key can be read"),
        attributes: SetOfVec::default(),
    };
    let signature = bits(&key.sign(&der(&info)));
    der(&CertReq { info, algorithm: algorithm(), signature })
}

/// The name of a root.
pub(crate) fn root_name(common_name: &str) -> Name {
    name(&[(CN, common_name)])
}

/// The name of a node.
pub(crate) fn node_name(cluster_id: &str, role: &str, node_id: &str) -> Name {
    name(&[(O, cluster_id), (OU, role), (CN, node_id)])
}

/// RFC 7093, section 2, method 1: the leftmost 160 bits of SHA-256 over the key.
pub(crate) fn key_id(public_der: &[u8]) -> Vec<u8> {
    let digest = Sha256::digest(public_der);
    digest.iter().copied().take(20).collect()
}

/// ECDSA with SHA-256.
pub(crate) fn algorithm() -> AlgorithmIdentifierOwned {
    AlgorithmIdentifierOwned { oid: ECDSA_WITH_SHA_256, parameters: None }
}

/// Converts an instant from X.509. Those after the year 2554 become the last one that fits.
pub(crate) fn instant(time: Time) -> Timestamp {
    Timestamp(u64::try_from(time.to_unix_duration().as_nanos()).unwrap_or(u64::MAX))
}

/// Encodes a value as DER.
pub(crate) fn der(thing: &impl Encode) -> Vec<u8> {
    thing.to_der().expect(SMALL)
}

/// A name with these parts.
pub(crate) fn name(parts: &[(ObjectIdentifier, &str)]) -> Name {
    let part = |(oid, text): &(ObjectIdentifier, &str)| {
        let text = Utf8StringRef::new(text).expect(SMALL);
        let value = Any::encode_from(&text).expect(SMALL);
        let pair = AttributeTypeAndValue { oid: *oid, value };
        RelativeDistinguishedName::try_from(vec![pair]).expect("one is in order")
    };
    Name::hazmat_from_rdn_sequence(RdnSequence::from(parts.iter().map(part).collect::<Vec<_>>()))
}

/// Encodes an instant in whole seconds, as `UTCTime` until 2049 (RFC 5280, section 4.1.2.5).
fn time(at: Timestamp) -> Time {
    let at = Duration::from_secs(at.nanos() / 1_000_000_000);
    let at = DateTime::from_unix_duration(at).expect("64 bits of nanoseconds end in 2554");
    match UtcTime::from_date_time(at) {
        Ok(time) => Time::UtcTime(time),
        Err(_) => Time::GeneralTime(GeneralizedTime::from_date_time(at)),
    }
}

/// The two highest bits are set to 01, so the number is positive and always has 16 bytes.
fn serial(mut bytes: [u8; 16]) -> SerialNumber {
    bytes[0] = bytes[0] & 0x3f | 0x40;
    SerialNumber::new(&bytes).expect("16 bytes are fewer than 20")
}

fn constraints(usage: &Use<'_>) -> BasicConstraints {
    BasicConstraints { ca: matches!(usage, Use::Authority), path_len_constraint: None }
}

fn key_usage(usage: &Use<'_>) -> KeyUsage {
    match usage {
        Use::Authority => KeyUsage(KeyUsages::KeyCertSign | KeyUsages::CRLSign),
        Use::Node { .. } | Use::Statement => KeyUsage(KeyUsages::DigitalSignature.into()),
    }
}

fn authority(key_id: Vec<u8>) -> AuthorityKeyIdentifier {
    AuthorityKeyIdentifier { key_identifier: Some(octets(key_id)), ..Default::default() }
}

fn extension<T: Encode + AssociatedOid>(critical: bool, value: &T) -> Extension {
    Extension { extn_id: T::OID, critical, extn_value: octets(der(value)) }
}

fn octets(bytes: Vec<u8>) -> OctetString {
    OctetString::new(bytes).expect(SMALL)
}

fn bits(bytes: &[u8]) -> BitString {
    BitString::from_bytes(bytes).expect(SMALL)
}
