//! Finds the route of a request.
//!
//! The ingress forwards a path unchanged, and applications disagree about what it means: some decode it twice, ignore
//! case, merge slashes or drop `;parameters`. A request is therefore refused if any of these readings would put it
//! under the rules of another route.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use proto::model::Route;
use proto::model::route::wildcard_of;

/// The HTTP routes by host: the exact paths first, and then the longest.
#[derive(Debug)]
pub struct Table<T>(BTreeMap<String, Vec<T>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoMatch {
    Unknown,
    AmbiguousPath,
}

impl<T: AsRef<Route>> Table<T> {
    pub fn new(routes: impl IntoIterator<Item = T>) -> Self {
        let mut hosts = BTreeMap::<String, Vec<T>>::new();
        for route in routes.into_iter().filter(|route| route.as_ref().tcp.is_none()) {
            hosts.entry(route.as_ref().host.clone()).or_default().push(route);
        }
        for routes in hosts.values_mut() {
            routes.sort_by_key(|route| std::cmp::Reverse((route.as_ref().exact, route.as_ref().path.len())));
        }
        Self(hosts)
    }

    /// Returns the routes of a host in lowercase, or else those of its wildcard.
    #[must_use]
    pub fn of_host(&self, host: &str) -> &[T] {
        self.0.get(host).or_else(|| self.0.get(&wildcard_of(host)?)).map_or(&[], Vec::as_slice)
    }

    /// Returns the route with the longest matching path. `path` starts with a slash and has no query.
    pub fn find(&self, host: &str, path: &str) -> Result<&T, NoMatch> {
        let routes = self.of_host(host);
        let found = routes.iter().find(|route| matches(route.as_ref(), path)).ok_or(NoMatch::Unknown)?;
        // An exact path has one reading, and no reading can leave a route that has the whole host.
        if found.as_ref().exact || (routes.len() == 1 && found.as_ref().path == "/") {
            return Ok(found);
        }

        // The found route overrides the routes above it, so only the rules of the others can be bypassed.
        let is_overridden = |route: &Route| !route.exact && is_below(found.as_ref().prefix(), route.prefix());
        let others = routes.iter().map(AsRef::as_ref).filter(|route| !is_overridden(route));
        let protected = others.filter(|route| route.has_access_rules());
        let protected: Vec<(String, bool)> =
            protected.filter_map(|route| Some((simplify(route.prefix())?, route.exact))).collect();

        let is_protected =
            |path: &str| protected.iter().any(|(prefix, exact)| may_mean(path, prefix, *exact));
        let is_safe = |reading: &String| simplify(reading).is_some_and(|path| !is_protected(&path));
        let mut readings = decodings(path);
        let as_urls: Vec<String> =
            readings.iter().filter_map(|path| without_host(found.as_ref(), path)).collect();
        readings.extend(as_urls.iter().flat_map(|path| decodings(path)));

        if readings.iter().all(is_safe) { Ok(found) } else { Err(NoMatch::AmbiguousPath) }
    }
}

/// Returns the host of a `Host` header in lowercase, without its port and a final dot. Returns `None` if it is malformed.
#[must_use]
pub fn host_of(authority: &str) -> Option<String> {
    let (host, port) = authority.split_once(':').unwrap_or((authority, ""));
    let is_valid = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        && port.bytes().all(|byte| byte.is_ascii_digit());
    is_valid.then(|| host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase())
}

/// Returns the path and the query that a route forwards, or appends to its redirect.
#[must_use]
pub fn forwarded_target(route: &Route, target: &str) -> String {
    let rest =
        if route.strip_prefix { target.strip_prefix(route.prefix()).unwrap_or(target) } else { target };
    if rest.starts_with('/') { rest.to_owned() } else { format!("/{rest}") }
}

fn matches(route: &Route, path: &str) -> bool {
    if route.exact { path == route.path } else { is_below(path, route.prefix()) }
}

/// Returns whether `path` is `prefix` itself or lies below it.
fn is_below(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Like [`matches()`], but also accepts an extension, because Rails and others serve `/admin.json` like
/// `/admin`.
fn may_mean(path: &str, prefix: &str, exact: bool) -> bool {
    let Some(rest) = path.strip_prefix(prefix) else { return false };
    let is_below = rest.contains('/');
    (rest.is_empty() || rest.starts_with(['/', '.'])) && !(exact && is_below)
}

/// Returns the path after up to two rounds of percent-decoding, with and without its parameters.
fn decodings(path: &str) -> Vec<String> {
    if !path.contains(['%', ';']) {
        return vec![path.to_owned()];
    }

    let decode = |text: &String| Some(percent_decode_str(text).decode_utf8_lossy().into_owned());
    let bare: Vec<&str> = path.split('/').filter_map(|segment| segment.split(';').next()).collect();
    let readings = [path.to_owned(), bare.join("/")];
    // Each reading yields itself, and the results of the two rounds.
    readings.into_iter().flat_map(|reading| std::iter::successors(Some(reading), decode).take(3)).collect()
}

/// Returns the path that an application sees if it parses the forwarded one as a URL. `new URL("//x/admin", base)` takes
/// `x` for a host, and accepts backslashes too (WHATWG URL Standard). Returns `None` if the path has no such host.
fn without_host(route: &Route, path: &str) -> Option<String> {
    const SLASHES: [char; 2] = ['/', '\\'];

    let stripped = if route.strip_prefix { route.prefix() } else { "" };
    let host_and_path = path.strip_prefix(stripped)?.strip_prefix(SLASHES)?.strip_prefix(SLASHES)?;
    let (_, rest) = host_and_path.trim_start_matches(SLASHES).split_once(SLASHES)?;
    Some(format!("{stripped}/{rest}"))
}

/// Normalizes the differences that applications are known to ignore, such as case, repeated slashes and
/// parameters. Returns `None` for a path that has a dot segment.
fn simplify(path: &str) -> Option<String> {
    let mut simple = String::new();
    for segment in path.split(['/', '\\']) {
        let name = segment.split([';', '?', '#', '\0']).next().unwrap_or_default();
        let name = name
            .trim_matches(|c: char| c.is_whitespace() || c.is_control() || "\u{feff}\u{fffd}".contains(c));
        match name {
            "" => {}
            "." | ".." => return None,
            // Going through uppercase also folds letters such as `ſ` into their ASCII form.
            _ => simple.extend(["/", &name.trim_end_matches('.').to_uppercase().to_lowercase()]),
        }
    }
    Some(simple)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A path that ends with `!` has `basic_auth`.
    fn find(paths: &[&str], path: &str) -> Result<String, NoMatch> {
        let route = |path: &&str| {
            let basic_auth = path.ends_with('!').then(String::new);
            Box::new(Route { path: path.replace('!', ""), basic_auth, ..Route::new("a.example") })
        };
        Table::new(paths.iter().map(route)).find("a.example", path).map(|route| route.path.clone())
    }

    #[test]
    fn longest_prefix_of_whole_segments_wins() {
        let paths = ["/", "/admin!", "/admin/public", "/api"];
        for (path, expected) in [
            ("/apix", "/"),
            ("/api", "/api"),
            ("/api/a%2Fb;v=1", "/api"),
            ("/admin/", "/admin"),
            ("/admin/public/a..b", "/admin/public"),
            ("/administrator", "/"),
        ] {
            assert_eq!(find(&paths, path).as_deref(), Ok(expected), "{path}");
        }
        assert_eq!(find(&["/api"], "/"), Err(NoMatch::Unknown));
    }

    #[test]
    fn no_spelling_gets_around_a_rule() {
        let tricks = "//admin /%61dmin /%2561dmin /ADMIN/x /admin;x/y /;x/admin /;%2fx/admin /admin%2fx /admin\\x /admin%20 \
                      /admin. /admin%00x /admin%3f /./admin /x/../admin /x/%2e%2e/admin /x/..;/admin /admin/public/.. \
                      /admin/public/..%5cx //admin/PUBLIC /admin%a0 /admin.json \
                      //x/admin /\\x/admin ///x\\admin //x/%61dmin /%2fx/admin //a%2fb@x/%61dmin";
        for path in tricks.split(' ') {
            assert_eq!(find(&["/", "/admin!", "/admin/public"], path), Err(NoMatch::AmbiguousPath), "{path}");
            assert_eq!(find(&["/!"], path).as_deref(), Ok("/"), "{path}");
        }
        assert_eq!(find(&["/api"], "/api/../internal"), Err(NoMatch::AmbiguousPath));
    }

    #[test]
    fn exact_path_matches_nothing_else_and_keeps_its_rules() {
        let exact = |path: &str| Route { path: path.into(), exact: true, ..Route::new("a") };
        let metrics = Route { basic_auth: Some("users".into()), ..exact("/metrics") };
        let table = Table::new([Route::new("a"), exact("/"), metrics].map(Box::new));
        let find = |path| table.find("a", path).map(|route| route.name());

        for (path, name) in [("/", "a/$"), ("/metrics", "a/metrics$"), ("/metrics/x", "a"), ("/other", "a")] {
            assert_eq!(find(path).as_deref(), Ok(name));
        }
        for path in ["/metrics/", "//metrics", "/METRICS", "/metrics.json", "/%6detrics"] {
            assert_eq!(find(path), Err(NoMatch::AmbiguousPath), "{path}");
        }
    }

    #[test]
    fn stripped_prefix_does_not_uncover_a_host() {
        let api = Route { path: "/api".into(), strip_prefix: true, ..Route::new("a") };
        let admin = Route { path: "/api/admin".into(), basic_auth: Some("users".into()), ..Route::new("a") };
        let table = Table::new([api, admin].map(Box::new));

        assert_eq!(table.find("a", "/api//x/admin"), Err(NoMatch::AmbiguousPath));
        assert!(table.find("a", "/api/x/admin").is_ok());
    }

    #[test]
    fn wildcard_matches_one_label_of_a_host_without_its_own_routes() {
        let table = Table::new(["*.example", "a.example"].map(|host| Box::new(Route::new(host))));
        let find = |authority| Some(table.find(&host_of(authority)?, "/").ok()?.host.as_str());
        assert_eq!((find("A.Example.:443"), find("b.example")), (Some("a.example"), Some("*.example")));
        assert_eq!(["example", "x.b.example", "a.example:1@b", "a/b.example"].map(find), [None; 4]);
    }

    #[test]
    fn stripped_target_keeps_its_query_and_a_leading_slash() {
        let route = Route { path: "/api".into(), strip_prefix: true, ..Route::new("a") };
        assert_eq!(
            ["/api", "/api?q", "/api/x?q"].map(|it| forwarded_target(&route, it)),
            ["/", "/?q", "/x?q"]
        );
    }
}
