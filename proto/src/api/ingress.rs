//! The operations on the ingress.

use crate::view::{IngressStatus, WriteResult};

operations! {
    /// List the ingress nodes and the routes
    #[derive(Default)]
    GetIngress -> IngressStatus, Needs(Read), LeaderRead, get "/v1/ingress" {
        query { namespace: String }
    }

    /// Enable or disable ingress nodes, and change the settings that the request names
    #[derive(Default)]
    ConfigureIngress -> WriteResult, Needs(Admin), LeaderWrite, post "/v1/ingress" {
        body + request_id {
            /// The names or IDs of nodes.
            #[serde(default)] enable: Vec<String>,
            #[serde(default)] disable: Vec<String>,
            /// The contact of the ACME account. An empty text removes it.
            email: Option<String>,
            /// The URL of the CA's ACME directory. An empty text selects Let's Encrypt.
            acme_directory: Option<String>,
            /// The certificates that verify the ACME server, in PEM. An empty text selects those of the system.
            acme_ca: Option<String>,
            /// The addresses and networks whose `X-Forwarded-*` headers are trusted.
            trusted_proxies: Option<Vec<String>>,
            /// The addresses and networks of the load balancers that send the PROXY protocol.
            proxy_protocol: Option<Vec<String>>,
            access_log: Option<bool>,
            /// The domain name of the web UI. An empty text removes its route.
            ui_host: Option<String>,
            /// Serves all routes over HTTP under `.localhost`, as `minijob dev` does. A cluster with TLS refuses it.
            localhost: Option<bool>,
        }
    }

    /// Order the certificates of a job now, without waiting for the backoff after a failure
    RetryCertificates -> WriteResult, Needs(Submit), LeaderWrite, post "/v1/jobs/{name}/certificates/retry" {
        path { name: String }
        query { namespace: String }
        body + request_id {}
    }
}
