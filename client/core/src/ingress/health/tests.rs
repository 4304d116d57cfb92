use proto::ids::NodeId;

use super::*;

const COPY: AllocId = AllocId(1);
const FAST: Duration = Duration::from_millis(5);

/// Returns the status for a path and the number of a request, or `None` if the request hangs.
type App = fn(&str, u32) -> Option<u16>;

struct Site {
    health: RouteHealth,
    now: BootTime,
    requests: u32,
    probes: u32,
    is_probing: bool,
    /// Set if the probes get other answers than the visitors.
    for_probes: Option<App>,
    /// A probe that hangs, and its end.
    pending: Option<(Probe, BootTime)>,
}

impl Site {
    fn new(fault: Option<CopyFault>) -> Self {
        let mut health = RouteHealth::new("/".into());
        let entry = CopyEntry { node: NodeId(1), slot: 0, is_eligible: true, fault, services: Vec::new() };
        health.set_copies(&[(COPY, entry)].into(), BootTime(0));
        Self {
            health,
            now: BootTime(0),
            requests: 0,
            probes: 0,
            is_probing: false,
            for_probes: None,
            pending: None,
        }
    }

    /// Each client requests its path ten times a second. Returns the state after each second.
    fn run(&mut self, seconds: u32, clients: &[&str], app: App) -> Vec<Option<CopyState>> {
        let second = |_| {
            self.is_probing |= !self.health.take_suspects(self.now).is_empty();
            (0..10).for_each(|_| self.step(clients, app));
            self.health.evaluate("shop", self.now).pop().map(|(_, verdict)| verdict.state)
        };
        (0..seconds).map(second).collect()
    }

    fn step(&mut self, clients: &[&str], app: App) {
        self.now = self.now.plus(Duration::from_millis(100));
        self.requests += 1;
        for (path, number) in clients.iter().zip(1..) {
            let status = app(path, self.requests);
            let client = [10, 0, 0, number].into();
            let visit =
                Visit { client, method: "GET", url: path, is_page: !path.contains('?'), copy: Some(COPY) };
            self.health.record(visit, status, if status.is_some() { FAST } else { MIN_TIME_LIMIT }, self.now);
        }

        if let Some((probe, _)) = self.pending.take_if(|(_, end)| *end <= self.now) {
            self.health.record_probe(
                COPY,
                &probe,
                ProbeResult::Failed(CopyState::Unanswered, String::new()),
                self.now,
            );
        }
        if !self.is_probing || self.pending.is_some() {
            return;
        }
        let Some(probe) = self.health.next_probe(COPY, Duration::from_secs(60), self.now) else {
            self.is_probing = false;
            return;
        };
        self.probes += 1;
        let result = match self.for_probes.unwrap_or(app)(&probe.path, self.probes) {
            Some(..500) => ProbeResult::Answered(FAST),
            Some(_) => ProbeResult::Failed(CopyState::Errors, String::new()),
            None => {
                self.pending = Some((probe.clone(), self.now.plus(probe.time_limit)));
                return;
            }
        };
        self.health.record_probe(COPY, &probe, result, self.now);
    }
}

const WORKS: App = |path, _| match path {
    "/broken" => Some(500),
    "/poll" => None,
    _ => Some(200),
};

#[test]
fn hanging_copy_is_ejected_and_stays_failing_without_visitors() {
    let mut site = Site::new(None);
    site.run(5, &["/"], WORKS);

    site.run(4, &["/"], |_, _| None);
    assert_eq!(site.health.ejected(site.now), [COPY]);
    assert!(site.run(600, &[], |_, _| None)[9..].iter().all(|it| *it == Some(CopyState::Unanswered)));

    site.run(12, &[], WORKS);
    assert_eq!(site.health.ejected(site.now), []);
}

#[test]
fn site_that_has_never_answered_fails_within_a_minute() {
    assert_eq!(Site::new(None).run(45, &["/"], |_, _| None).pop(), Some(Some(CopyState::Unanswered)));
}

#[test]
fn forty_percent_of_errors_are_a_fault_and_five_percent_are_not() {
    for path in ["/", "/orders"] {
        let mut site = Site::new(None);
        site.run(5, &[path], WORKS);
        let rare = site.run(60, &[path], |_, number| Some(if number % 20 == 0 { 500 } else { 200 }));
        assert!(!rare.into_iter().flatten().any(CopyState::is_failure));

        let frequent = site.run(60, &[path], |_, number| Some(if number % 5 < 2 { 500 } else { 200 }));
        assert!(frequent[6..].iter().all(|it| *it == Some(CopyState::Errors)), "{frequent:?}");
    }
}

#[test]
fn one_visitor_causes_no_verdict_and_few_probes() {
    for clients in [&["/broken"][..], &["/poll"], &["/broken", "/poll", "/"]] {
        let mut site = Site::new(None);
        assert_eq!(site.run(600, clients, WORKS).into_iter().flatten().next(), None, "{clients:?}");
        assert!(site.probes < 3 * 600, "{}", site.probes);
    }
}

#[test]
fn root_that_has_never_worked_is_one_broken_url() {
    let app: App = |path, _| Some(if path == "/" { 500 } else { 200 });
    let mut site = Site::new(None);
    site.run(5, &["/a", "/b"], app);
    assert_eq!(site.run(60, &["/"], app).into_iter().flatten().next(), None);
}

#[test]
fn failures_of_several_clients_end_only_with_their_successes() {
    let (mut site, clients) = (Site::new(None), ["/broken"; 11]);
    assert_eq!(site.run(7, &clients, WORKS).pop(), Some(Some(CopyState::Errors)));
    assert_eq!(site.run(900, &[], WORKS).pop(), Some(Some(CopyState::Errors)));
    assert_eq!(site.health.ejected(site.now), [], "the copy is tried again");

    site.run(7, &clients, WORKS);
    assert_eq!(site.run(60, &["/"; 3], WORKS).pop(), Some(Some(CopyState::Errors)), "`/` has never failed");
    assert_eq!(site.run(7, &clients, |_, _| Some(200)).pop(), Some(None));
}

#[test]
fn url_that_has_never_worked_is_no_fault_for_ten_addresses() {
    let app: App = |path, _| Some(if matches!(path, "/broken" | "/item/0") { 500 } else { 200 });

    for url in ["/broken", "/item/0"] {
        let mut site = Site::new(None);
        site.run(5, &["/", "/item/1"], app);
        assert_eq!(site.run(600, &[url; 10], app).into_iter().flatten().next(), None, "{url}");
        assert_eq!(site.health.ejected(site.now), []);
    }
}

#[test]
fn three_clients_suffice_for_a_url_that_has_worked_or_for_several_endpoints() {
    let only_root: App = |path, _| Some(if path == "/" { 404 } else { 503 });

    let mut site = Site::new(None);
    site.run(1, &["/pay?x"], WORKS);
    assert_eq!(site.run(7, &["/pay?x"; 3], only_root).pop(), Some(Some(CopyState::Errors)));

    let mut site = Site::new(None);
    assert_eq!(site.run(7, &["/a", "/b", "/c"], only_root).pop(), Some(Some(CopyState::Errors)));
}

#[test]
fn root_that_failed_while_the_site_warmed_up_is_probed_again() {
    let clients = ["/api?x", "/api?y"];
    let mut site = Site::new(None);
    site.run(5, &clients, |path, _| Some(if path == "/" { 503 } else { 200 }));
    site.run(10, &clients, WORKS);

    assert_eq!(site.run(10, &clients, |_, _| Some(503)).pop(), Some(Some(CopyState::Errors)));
}

#[test]
fn new_ingress_process_clears_a_fault_only_after_an_answer() {
    let states = |app| Site::new(Some(CopyFault::Requests)).run(2, &[], app);
    assert!(!states(|_, _| None).contains(&Some(CopyState::Serving)));
    assert!(states(WORKS).contains(&Some(CopyState::Serving)));
}

#[test]
fn page_that_needs_a_header_is_no_fault() {
    for path in ["/", "/item"] {
        let mut site = Site { for_probes: Some(|_, _| Some(500)), ..Site::new(None) };
        assert_eq!(site.run(60, &[path], WORKS).into_iter().flatten().next(), None, "{path}");
    }
}

#[test]
fn one_of_several_visitors_cannot_choose_the_page() {
    let mut site = Site::new(None);
    site.run(10, &["/", "/broken"], |_, _| Some(200));
    assert_eq!(site.run(60, &["/", "/broken"], WORKS).into_iter().flatten().next(), None);
}

#[test]
fn canceled_long_polls_of_many_clients_are_no_fault() {
    let clients = ["/", "/poll", "/poll", "/poll", "/poll"];
    assert_eq!(Site::new(None).run(60, &clients, WORKS).into_iter().flatten().next(), None);
}

#[test]
fn only_client_of_a_route_counts_for_a_url_that_has_worked() {
    let app: App = |path, _| (path == "/").then_some(200);
    let mut site = Site::new(None);
    site.run(5, &["/api?x=1"], WORKS);

    assert_eq!(site.run(20, &["/api?wait=1"], app).pop(), Some(None));
    assert_eq!(site.run(7, &["/api?x=1"], app).pop(), Some(Some(CopyState::Errors)));
    assert_eq!(site.run(20, &["/api?x=1"], WORKS).pop(), Some(None));
}

#[test]
fn repeated_stalls_are_a_fault_only_if_visitors_give_up() {
    const STALL: Duration = Duration::from_secs(5);

    for (status, expected) in [(None, Some(CopyState::Unanswered)), (Some(200), None)] {
        let mut site = Site::new(None);
        site.run(5, &["/"], WORKS);

        for expected in [None, expected] {
            let visit = Visit {
                client: [10, 0, 0, 1].into(),
                method: "GET",
                url: "/",
                is_page: true,
                copy: Some(COPY),
            };
            site.health.suspect(visit);
            site.health.take_suspects(site.now);
            let probe = site.health.next_probe(COPY, Duration::from_secs(60), site.now).expect("a suspect");

            site.now = site.now.plus(STALL);
            site.health.record(visit, status, STALL, site.now);
            site.health.record_probe(COPY, &probe, ProbeResult::Answered(STALL), site.now);
            assert_eq!(site.run(20, &["/"], WORKS).pop(), Some(expected));
        }
        assert_eq!(site.run(45, &["/"], WORKS).pop(), Some(None));
    }
}

/// Sends one request a second, each for another item, from `clients` clients in turn. They give up after three seconds.
fn request_items(
    site: &mut Site,
    seconds: u32,
    clients: u32,
    method: &str,
    status: Option<u16>,
) -> Option<Verdict> {
    let latency = if status.is_some() { FAST } else { Duration::from_secs(3) };
    for second in 0..seconds {
        let client = [10, 0, 0, (second % clients) as u8].into();
        let url = format!("/item/{}", site.requests);
        let visit = Visit { client, method, url: &url, is_page: method == "GET", copy: Some(COPY) };

        site.health.record(visit, status, latency, site.now);
        site.run(1, &[], WORKS);
    }

    site.health.evaluate("shop", site.now).pop().map(|(_, verdict)| verdict)
}

#[test]
fn endpoint_that_hangs_is_a_fault_although_no_url_repeats() {
    let mut site = Site::new(None);
    request_items(&mut site, 70, 6, "POST", Some(200));
    assert_eq!(request_items(&mut site, 60, 2, "POST", None), None, "that may be one visitor");

    let mut state_after =
        |method, status| request_items(&mut site, 60, 6, method, status).map(|verdict| verdict.state);
    assert_eq!(state_after("POST", None), Some(CopyState::Errors));
    assert_eq!(state_after("GET", Some(200)), Some(CopyState::Errors), "a GET has never failed");
    assert_eq!(state_after("POST", Some(200)), None);
}

#[test]
fn first_failures_of_a_new_copy_hold_its_deployment_for_a_minute() {
    let mut site = Site::new(None);
    request_items(&mut site, 3, 3, "GET", Some(200));
    assert_eq!(request_items(&mut site, 2, 1, "GET", Some(500)), None);

    let suspected = Verdict { failed_percent: 100, ..CopyState::Suspected.into() };
    assert_eq!(request_items(&mut site, 2, 2, "GET", Some(500)), Some(suspected));
    assert_eq!(request_items(&mut site, 60, 2, "GET", Some(500)), None);
}

#[test]
fn two_clients_suffice_if_the_route_has_no_others_and_both_fail() {
    for clients in [["/pay?x", "/ship?x"], ["/pay", "/ship"]] {
        let mut site = Site::new(None);
        site.run(5, &clients, WORKS);

        let one_fails: App = |path, _| Some(if path.starts_with("/pay") { 500 } else { 200 });
        assert_eq!(site.run(60, &clients, one_fails).into_iter().flatten().next(), None);

        let both_fail: App = |path, _| Some(if path == "/" { 404 } else { 500 });
        assert_eq!(site.run(12, &clients, both_fail).pop(), Some(Some(CopyState::Errors)));
        assert_eq!(site.run(20, &clients, WORKS).pop(), Some(None));
    }
}

/// For a minute, four clients request URLs that consist of `prefix` and a new word. Returns the last state.
fn request_words(site: &mut Site, prefix: &str, app: App) -> Option<CopyState> {
    let mut state = None;
    for _ in 0..60 {
        for client in 0..4 {
            let digits = (site.requests + client).to_string();
            let word: String = digits.bytes().map(|digit| char::from(digit - b'0' + b'a')).collect();
            let url = format!("{prefix}{word}");

            let status = app(&url, 0);
            let client = [10, 0, 1, client as u8].into();
            let visit = Visit { client, method: "GET", url: &url, is_page: true, copy: Some(COPY) };
            site.health.record(visit, status, if status.is_some() { FAST } else { MIN_ABANDONED }, site.now);
        }
        state = site.run(1, &[], WORKS).pop().flatten();
    }
    state
}

#[test]
fn pages_with_words_as_ids_are_one_endpoint() {
    let mut site = Site::new(None);
    request_words(&mut site, "/post/", WORKS);

    let polls: App = |path, _| (path == "/").then_some(200);
    assert_eq!(site.run(60, &["/post/feed"; 4], polls).into_iter().flatten().next(), None);
    assert_eq!(request_words(&mut site, "/poll/", polls), None);
    assert_eq!(request_words(&mut site, "/bug", |_, _| Some(500)), None, "that handler has never worked");

    assert_eq!(request_words(&mut site, "/post/", |_, _| None), Some(CopyState::Errors));
    assert_eq!(request_words(&mut site, "/post/", WORKS), None);
}
