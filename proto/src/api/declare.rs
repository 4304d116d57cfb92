//! The macro that declares operations.

/// Declares the operations of a module, and a function `register` that adds all of them to a
/// [`Registry`](super::Registry).
///
/// ```text
/// /// The summary, in one line.
/// ScaleJob -> WriteResult, Needs(Submit), LeaderWrite, post "/v1/jobs/{name}/scale" {
///     path { name: String }
///     query { namespace: String }
///     body + request_id { count: u32 }
/// }
/// ```
///
/// This defines `struct ScaleJob` with the fields of all three sections, and implements
/// [`Operation`](super::Operation) for it. Each section may be omitted, and so may the HTTP endpoint. Query
/// parameters are optional, whereas a field of the body needs `#[serde(default)]` or an `Option` for that.
///
/// `+ request_id` lets an HTTP client send a request ID in that section. The ID is not a field of the struct,
/// because gRPC carries it in a header.
macro_rules! operations {
    ($(
        #[doc = $summary:literal]
        $(#[$attribute:meta])*
        $name:ident -> $response:ty, $access:ident($capability:ident), $mode:ident
        $(, $method:ident $route:literal)? {
            $(path { $($(#[$path_meta:meta])* $path:ident: $path_type:ty),* $(,)? })?
            $(query $(+ $query_id:ident)? { $($(#[$query_meta:meta])* $query:ident: $query_type:ty),* $(,)? })?
            $(body $(+ $body_id:ident)? { $($(#[$body_meta:meta])* $body:ident: $body_type:ty),* $(,)? })?
        }
    )*) => {
        /// Adds the operations of this module to a registry.
        pub fn register<R>(registry: &mut R)
        where
            $(R: super::Registry<$name>,)*
        {
            $(super::Registry::<$name>::add(registry);)*
        }

        $(
            #[doc = $summary]
            $(#[$attribute])*
            #[derive(Clone, serde::Serialize, serde::Deserialize)]
            #[serde(deny_unknown_fields)]
            pub struct $name {
                $($($(#[$path_meta])* pub $path: $path_type,)*)?
                $($($(#[$query_meta])* #[serde(default)] pub $query: $query_type,)*)?
                $($($(#[$body_meta])* pub $body: $body_type,)*)?
            }

            const _: () = {
                #[derive(serde::Deserialize, schemars::JsonSchema)]
                #[serde(deny_unknown_fields)]
                #[schemars(inline)]
                pub struct Query {
                    $($($(#[$query_meta])* #[serde(default)] $query: $query_type,)*)?
                    $($(#[doc = "An idempotency key of 32 hexadecimal digits."] $query_id: Option<String>,)?)?
                }

                #[derive(serde::Deserialize, schemars::JsonSchema)]
                #[serde(deny_unknown_fields)]
                #[schemars(inline)]
                pub struct Body {
                    $($($(#[$body_meta])* $body: $body_type,)*)?
                    $($(#[doc = "An idempotency key of 32 hexadecimal digits."] $body_id: Option<String>,)?)?
                }

                impl super::Operation for $name {
                    const RPC: &'static str = concat!("Control/", stringify!($name));
                    const SUMMARY: &'static str = $summary.trim_ascii();
                    const ACCESS: super::Access = super::Access::$access(super::Capability::$capability);
                    const MODE: super::Mode = super::Mode::$mode;
                    const HTTP: Option<super::HttpRoute> =
                        optional!($(super::HttpRoute { method: stringify!($method), path: $route })?);

                    type Response = $response;
                    type Query = Query;
                    type Body = Body;

                    fn from_http(
                        _path: &[(String, String)],
                        _query: Query,
                        _body: Body,
                    ) -> Result<(Self, Option<String>), crate::error::Error> {
                        let operation = Self {
                            $($($path: super::path_field(_path, stringify!($path))?,)*)?
                            $($($query: _query.$query,)*)?
                            $($($body: _body.$body,)*)?
                        };
                        Ok((operation, optional!($($(_query.$query_id)?)? $($(_body.$body_id)?)?).flatten()))
                    }
                }
            };
        )*
    };
}

/// Expands to `Some` of its argument, or to `None` without one.
macro_rules! optional {
    () => {
        None
    };
    ($value:expr) => {
        Some($value)
    };
}
