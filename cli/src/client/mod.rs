//! A small Redis client: URIs, TLS, one connection. Used by the load generator, the operator's
//! commands and the chaos tests.

mod connection;
mod endpoint;
mod stream;
mod tls;
mod uri;

pub use connection::{CallError, Connection};
pub(crate) use endpoint::{CertificateRefused, Endpoint};
pub use stream::{ClientStream, connect};
pub(crate) use tls::read_identity;
pub use tls::{ClientCertificate, ClientTls};
pub use uri::Uri;
