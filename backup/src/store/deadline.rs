//! A time limit for single requests over a shared HTTP client, whose own limits apply to all of them alike.

use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use std::time::Duration;

/// For requests with short responses: it reads them whole.
#[derive(Clone, Debug)]
pub(super) struct Deadline {
    pub(super) client: HttpClient,
    /// Of each attempt, from its first byte to the last of the response.
    pub(super) limit: Duration,
}

impl HttpConnector for Deadline {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Deadline {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let exchange = async {
            let (head, body) = self.client.execute(request).await?.into_parts();
            Ok(HttpResponse::from_parts(head, body.bytes().await?.into()))
        };
        let outcome = tokio::time::timeout(self.limit, exchange).await;
        outcome.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?
    }
}
