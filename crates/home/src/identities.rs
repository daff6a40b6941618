//! The files with which a cosigner identifies itself to its peers, its nodes and gRPC clients.

mod certificates;
mod noise;
mod service;

pub(crate) use certificates::create_next_certificate;
pub use certificates::{
    CertificateKeyError, read_certificate_key, read_certificates, render_certificates,
    use_next_certificate, write_certificates,
};
pub(crate) use noise::noise_identity_for_start;
pub use noise::{NoiseIdentityError, create_noise_identity, read_noise_identity};
pub use service::{ServiceIdentity, ServiceIdentityError};
