//! Parses the rules of Traefik routers that consist of `Host`, `HostRegexp`, `Path`, `PathPrefix`, `ClientIP`, `&&`, `||`,
//! parentheses, and `!` before paths.

use proto::model::route::is_host_name;

/// Limits the depth of the recursion and the number of routes of one rule.
const MAX_PARTS: usize = 100;

/// One alternative of a rule. A request must fulfill all its parts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Match<'r> {
    /// A name, or a wildcard such as `*.example.com`.
    pub host: Option<String>,
    pub path: Option<PathMatch<'r>>,
    /// An address or a network.
    pub client: Option<&'r str>,
    pub excluded: Vec<PathMatch<'r>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PathMatch<'r> {
    pub text: &'r str,
    pub is_exact: bool,
}

impl<'r> Match<'r> {
    fn of_host(host: String) -> Self {
        Self { host: Some(host), ..Self::default() }
    }

    fn of_path(text: &'r str, is_exact: bool) -> Self {
        Self { path: Some(PathMatch { text, is_exact }), ..Self::default() }
    }

    /// Returns `None` if both sides limit the same part of a request.
    fn and(&self, other: &Self) -> Option<Self> {
        let overlaps = (self.host.is_some() && other.host.is_some())
            || (self.path.is_some() && other.path.is_some())
            || (self.client.is_some() && other.client.is_some());

        (!overlaps).then(|| Self {
            host: self.host.clone().or_else(|| other.host.clone()),
            path: self.path.or(other.path),
            client: self.client.or(other.client),
            excluded: [&self.excluded[..], &other.excluded].concat(),
        })
    }
}

/// Returns the alternatives of a rule, or `None` if it has any other syntax.
pub(super) fn parse(rule: &str) -> Option<Vec<Match<'_>>> {
    if rule.matches(['(', ',']).count() > MAX_PARTS {
        return None;
    }
    let mut parser = Parser { rest: rule };
    parser.any_of().filter(|_| parser.rest.trim().is_empty())
}

/// Converts a pattern for the subdomains of a domain: `{name:.+}.example.com` in Traefik 2, or `^.+\.example\.com$` in
/// Traefik 3.
fn wildcard(pattern: &str) -> Option<String> {
    const ANY_LABEL: [&str; 6] = [".+", ".*", "[^.]+", "[a-z0-9-]+", "[a-zA-Z0-9-]+", "[A-Za-z0-9-]+"];

    let (label, domain) = match pattern.strip_prefix('{') {
        Some(rest) => {
            let (variable, domain) = rest.split_once("}.")?;
            (variable.split_once(':').map_or("[^.]+", |(_, label)| label), domain.to_owned())
        }
        None => {
            let (label, domain) = pattern.trim_start_matches('^').trim_end_matches('$').split_once("\\.")?;
            (label, domain.replace("\\.", "."))
        }
    };
    (ANY_LABEL.contains(&label) && is_host_name(&domain.to_ascii_lowercase())).then(|| format!("*.{domain}"))
}

struct Parser<'r> {
    rest: &'r str,
}

impl<'r> Parser<'r> {
    fn take(&mut self, token: &str) -> Option<()> {
        self.rest = self.rest.trim_start().strip_prefix(token)?;
        Some(())
    }

    fn any_of(&mut self) -> Option<Vec<Match<'r>>> {
        let mut matches = self.all_of()?;
        while self.take("||").is_some() {
            matches.extend(self.all_of()?);
        }
        (matches.len() <= MAX_PARTS).then_some(matches)
    }

    fn all_of(&mut self) -> Option<Vec<Match<'r>>> {
        let mut matches = self.negatable()?;
        while self.take("&&").is_some() {
            let others = self.negatable()?;
            if matches.len() * others.len() > MAX_PARTS {
                return None;
            }
            let pairs = matches.iter().flat_map(|one| others.iter().map(move |other| one.and(other)));
            matches = pairs.collect::<Option<_>>()?;
        }
        Some(matches)
    }

    fn negatable(&mut self) -> Option<Vec<Match<'r>>> {
        if self.take("!").is_none() {
            return self.operand();
        }

        let only_path = |it: Match<'r>| it.path.filter(|path| it == Match::of_path(path.text, path.is_exact));
        let excluded = self.operand()?.into_iter().map(only_path).collect::<Option<_>>()?;
        Some(vec![Match { excluded, ..Match::default() }])
    }

    fn operand(&mut self) -> Option<Vec<Match<'r>>> {
        let matches = if self.take("Host(").is_some() {
            self.arguments(|host| Some(Match::of_host(host.to_owned())))
        } else if self.take("HostRegexp(").is_some() {
            self.arguments(|pattern| wildcard(pattern).map(Match::of_host))
        } else if self.take("Path(").is_some() {
            self.arguments(|path| Some(Match::of_path(path, true)))
        } else if self.take("PathPrefix(").is_some() {
            self.arguments(|prefix| Some(Match::of_path(prefix, false)))
        } else if self.take("ClientIP(").is_some() {
            self.arguments(|client| Some(Match { client: Some(client), ..Match::default() }))
        } else {
            self.take("(")?;
            self.any_of()
        };
        self.take(")").and(matches)
    }

    fn arguments(&mut self, to_match: fn(&'r str) -> Option<Match<'r>>) -> Option<Vec<Match<'r>>> {
        let mut matches = Vec::new();
        while matches.is_empty() || self.take(",").is_some() {
            let quote = ["`", "\""].into_iter().find(|quote| self.take(quote).is_some())?;
            let (text, rest) = self.rest.split_once(quote)?;
            self.rest = rest;
            matches.push(to_match(text)?);
        }
        Some(matches)
    }
}
