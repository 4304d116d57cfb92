//! Decides what a name refers to for a caller.

use core::net::Ipv4Addr;

use proto::catalog::{Catalog, DOMAIN, GroupEntry, GroupKey, REPLICAS_SUFFIX};
use proto::ids::JobKey;

use super::cluster_network;

/// The name server of containers. The node's rules redirect it to the network process.
pub const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(169, 254, 53, 53);
/// Replaces [`NAME_SERVER`] in containers that look up a bare name before they append a search domain.
pub const BARE_FIRST_NAME_SERVER: Ipv4Addr = Ipv4Addr::new(169, 254, 53, 54);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resolution {
    Address(Ipv4Addr),
    /// The addresses of a name on a cluster network. There is at least one.
    Addresses(Vec<Ipv4Addr>),
    /// The name belongs to the caller's job, but has no virtual address or is on another Docker network.
    NoSuchName,
    /// The host's name servers resolve the name.
    Foreign,
    /// The answer depends on the caller, which is unknown or not in the catalog yet.
    NeedsCaller,
}

/// The group or slot that a label refers to.
#[derive(Clone, Copy)]
struct Match {
    /// `None` if the label gives the caller no virtual address, for example that of a batch group.
    address: Option<Ipv4Addr>,
}

/// Resolves a name, given as its labels in any case.
///
/// `search_domain` is the domain that the caller's resolver appends before it tries a name by itself. Such a query
/// is the same as one for a real host in that domain, and the service wins. Later search domains need no such
/// rule, because a resolver stops at the first answer.
#[must_use]
pub fn resolve(
    catalog: &Catalog,
    caller: Option<&GroupKey>,
    labels: &[&[u8]],
    search_domain: Option<&str>,
) -> Resolution {
    let lowercase = |label: &&[u8]| String::from_utf8_lossy(label).to_ascii_lowercase();
    let labels: Vec<String> = labels.iter().map(lowercase).collect();
    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();

    let as_written = resolve_exactly(catalog, caller, &labels);
    let suffix: Option<Vec<&str>> = search_domain.map(|domain| domain.split('.').collect());
    let found = match suffix.and_then(|suffix| labels.strip_suffix(suffix.as_slice())) {
        Some(short) if as_written == Resolution::Foreign => resolve_exactly(catalog, caller, short),
        _ => as_written,
    };

    match (&found, caller) {
        (Resolution::Address(address), Some(caller)) if catalog.separates(caller, *address) => {
            Resolution::NoSuchName
        }
        _ => found,
    }
}

fn resolve_exactly(catalog: &Catalog, caller: Option<&GroupKey>, labels: &[&str]) -> Resolution {
    if let Some(addresses) = caller.and_then(|caller| cluster_network::resolve(catalog, caller, labels)) {
        return if addresses.is_empty() { Resolution::NoSuchName } else { Resolution::Addresses(addresses) };
    }

    let found = match *labels {
        [name] => return resolve_bare(catalog, caller, name),
        [name, namespace, DOMAIN] => find_job(catalog, namespace, name),
        [name, job, namespace, DOMAIN] => find_group(catalog, &JobKey::new(namespace, job), name),
        _ => None,
    };
    if let Some(Match { address: Some(address) }) = found {
        return Resolution::Address(address);
    }

    // An alias with dots is often also a public name, which stays resolvable where the alias does not apply.
    if let Some(caller) = caller
        && let Some(Match { address: Some(address) }) = find_alias(catalog, caller, &labels.join("."))
        && !catalog.separates(caller, address)
    {
        return Resolution::Address(address);
    }
    Resolution::Foreign
}

/// Resolves a name without dots: first within the caller's job, and then among the jobs of its namespace.
fn resolve_bare(catalog: &Catalog, caller: Option<&GroupKey>, name: &str) -> Resolution {
    let Some(caller) = caller.filter(|caller| catalog.groups().contains_key(caller)) else {
        return Resolution::NeedsCaller;
    };

    let in_own_job = find_group(catalog, &caller.job, name).or_else(|| find_alias(catalog, caller, name));
    if let Some(found) = in_own_job {
        return found.address.map_or(Resolution::NoSuchName, Resolution::Address);
    }

    match find_job(catalog, &caller.job.namespace, name) {
        Some(Match { address: Some(address) }) => Resolution::Address(address),
        _ => Resolution::Foreign,
    }
}

/// Looks up a container name in the caller's job. Docker forwards an alias, such as the Compose name `my_db`, if its
/// container is on another node.
fn find_alias(catalog: &Catalog, caller: &GroupKey, name: &str) -> Option<Match> {
    let from_first = catalog.groups().range(GroupKey { job: caller.job.clone(), group: String::new() }..);
    let own_groups = from_first.take_while(|(key, _)| key.job == caller.job);
    let mut owners = own_groups
        .filter(|(_, entry)| entry.container_names.iter().any(|own| own.eq_ignore_ascii_case(name)));
    let (owner, entry) = owners.next()?;

    // The name of a container in the caller's own group means that allocation's container, and not any copy.
    let is_own = owner == caller;
    let is_ambiguous = owners.next().is_some();
    let address = if is_own || is_ambiguous { None } else { entry.address };
    Some(Match { address })
}

fn find_group(catalog: &Catalog, job: &JobKey, label: &str) -> Option<Match> {
    find(label, |group| catalog.groups().get(&GroupKey { job: job.clone(), group: group.to_owned() }))
}

/// Looks up the group that is named after its job.
fn find_job(catalog: &Catalog, namespace: &str, label: &str) -> Option<Match> {
    let key = |name: &str| GroupKey { job: JobKey::new(namespace, name), group: name.to_owned() };
    find(label, |name| catalog.groups().get(&key(name)))
}

/// Looks up `NAME`, or else `NAME-replicas` or `NAME-SLOT`.
fn find<'c>(label: &str, entry: impl Fn(&str) -> Option<&'c GroupEntry>) -> Option<Match> {
    if let Some(entry) = entry(label) {
        return Some(Match { address: entry.address });
    }

    if let Some(name) = label.strip_suffix(REPLICAS_SUFFIX) {
        return Some(Match { address: Some(entry(name)?.replicas?) });
    }

    let (name, number) = label.rsplit_once('-')?;
    // A slot has one spelling, so `00` and `+0` do not match.
    let slot = number.parse::<usize>().ok().filter(|slot| slot.to_string() == number)?;
    let address = *entry(name)?.slots.get(slot)?;
    Some(Match { address: Some(address) })
}

#[cfg(test)]
mod tests {
    use proto::catalog::Change;

    use super::Resolution::{Foreign, NeedsCaller, NoSuchName};
    use super::*;

    fn key(path: &str) -> GroupKey {
        let [namespace, job, group] = path.split('/').collect::<Vec<_>>()[..] else { panic!("{path}") };
        GroupKey { job: JobKey::new(namespace, job), group: group.into() }
    }

    fn vip(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, 0, last)
    }

    fn at(last: u8) -> Resolution {
        Resolution::Address(vip(last))
    }

    fn ask(caller: &str, name: &str, search_domain: Option<&str>) -> Resolution {
        let mut catalog = Catalog::default();
        for (path, address, slots, containers) in [
            ("prod/shop/web", Some(1), &[][..], &["Cache", "proxy"][..]),
            ("prod/shop/db", Some(2), &[20, 21], &["my_db", "proxy", "pg.example"]),
            ("prod/shop/migrate", None, &[], &[]),
            ("prod/db/db", Some(3), &[30, 31, 32], &[]),
            ("prod/db-1/db-1", Some(4), &[], &[]),
            ("prod/cache/cache", Some(5), &[], &[]),
            ("prod/migrate/migrate", Some(6), &[], &[]),
            ("prod/backup/backup", None, &[], &[]),
            ("test/db/db", Some(7), &[], &[]),
        ] {
            let entry = GroupEntry {
                address: address.map(vip),
                slots: slots.iter().copied().map(vip).collect(),
                container_names: containers.iter().map(|name| (*name).to_owned()).collect(),
                ..GroupEntry::default()
            };
            catalog.apply(Change::Group(key(path), Some(entry)));
        }
        let labels: Vec<&[u8]> = name.split('.').map(str::as_bytes).collect();
        resolve(&catalog, (!caller.is_empty()).then(|| key(caller)).as_ref(), &labels, search_domain)
    }

    #[test]
    fn full_names_do_not_depend_on_the_caller() {
        for (name, expected) in [
            ("db.shop.prod.internal", at(2)),
            ("DB-1.Shop.prod.INTERNAL", at(21)),
            ("db.prod.internal", at(3)),
            ("db.db.prod.internal", at(3)),
            ("db-0.prod.internal", at(30)),
            ("db-1.prod.internal", at(4)),
            ("db-00.prod.internal", Foreign),
            ("db-3.prod.internal", Foreign),
            ("shop.prod.internal", Foreign),
            ("backup.prod.internal", Foreign),
            ("metadata.google.internal", Foreign),
            ("db.shop", Foreign),
            ("db.prod", Foreign),
        ] {
            for caller in ["", "prod/shop/web", "test/db/db"] {
                assert_eq!(ask(caller, name, None), expected, "{name} for {caller}");
            }
        }
    }

    #[test]
    fn bare_names_prefer_the_own_job_and_stay_in_the_namespace() {
        for (caller, name, expected) in [
            ("prod/shop/web", "db", at(2)),
            ("prod/shop/migrate", "db-1", at(21)),
            ("prod/shop/web", "cache", NoSuchName),
            ("prod/shop/db", "cache", at(1)),
            ("prod/shop/web", "My_DB", at(2)),
            ("prod/shop/migrate", "proxy", NoSuchName),
            ("prod/backup/backup", "my_db", Foreign),
            ("prod/shop/web", "migrate", NoSuchName),
            ("prod/shop/web", "db-2", at(32)),
            ("prod/backup/backup", "db", at(3)),
            ("prod/backup/backup", "cache", at(5)),
            ("prod/backup/backup", "web", Foreign),
            ("prod/db/db", "backup", Foreign),
            ("test/db/db", "db", at(7)),
            ("test/db/db", "cache", Foreign),
            ("prod/new/new", "db", NeedsCaller),
            ("", "db", NeedsCaller),
        ] {
            assert_eq!(ask(caller, name, None), expected, "{name} for {caller}");
            let extended = format!("{name}.Corp.example");
            assert_eq!(ask(caller, &extended, Some("corp.example")), expected, "{extended} for {caller}");
            assert_eq!(ask(caller, &extended, Some("example")), Foreign, "{extended} for {caller}");
        }
    }

    #[test]
    fn alias_with_dots_applies_only_to_the_other_groups_of_its_job() {
        let found = ["prod/shop/web", "prod/shop/db", "prod/db/db", ""].map(|it| ask(it, "pg.example", None));
        assert_eq!(found, [at(2), Foreign, Foreign, Foreign]);
    }

    #[test]
    fn private_groups_without_a_common_network_are_hidden_from_each_other() {
        let mut catalog = Catalog::default();
        let groups = [("web", &["front"][..]), ("api", &["front", "back"]), ("db", &["back"]), ("open", &[])];
        for (last, (group, networks)) in (1..).zip(groups) {
            let networks = networks.iter().map(|name| (*name).to_owned()).collect();
            let entry = GroupEntry { address: Some(vip(last)), networks, ..GroupEntry::default() };
            catalog.apply(Change::Group(key(&format!("prod/shop/{group}")), Some(entry)));
        }
        let web = key("prod/shop/web");
        let found = groups.map(|(group, _)| resolve(&catalog, Some(&web), &[group.as_bytes()], None));
        assert_eq!(found, [at(1), at(2), NoSuchName, at(4)]);
    }

    #[test]
    fn search_domain_may_follow_a_full_name_or_end_in_internal() {
        let caller = "prod/shop/web";
        assert_eq!(ask(caller, "db.prod.internal.corp.example", Some("corp.example")), at(3));
        assert_eq!(ask(caller, "db.ec2.internal", Some("ec2.internal")), at(2));
        assert_eq!(ask(caller, "db.prod.internal", Some("prod.internal")), at(3));
        assert_eq!(ask(caller, "corp.example", Some("corp.example")), Foreign);
    }
}
