//! The keys with which a route changes its requests and responses.

use std::io::Read as _;

use proto::model::{ForwardAuth, RedirectRule};

use super::*;

fn request(first_line: &str, headers: &str) -> String {
    format!("{first_line} HTTP/1.1\r\nHost: shop.example\r\nConnection: close\r\n{headers}\r\n")
}

/// Returns the data of the chunks that have arrived.
fn without_chunks(mut bytes: &[u8]) -> Vec<u8> {
    let mut data = Vec::new();
    while let Some(end) = bytes.iter().position(|byte| *byte == b'\r') {
        let size = usize::from_str_radix(str::from_utf8(&bytes[..end]).unwrap(), 16).unwrap();
        let (chunk, rest) = bytes[end + 2..].split_at(size);
        data.extend(chunk);
        bytes = &rest[2..];
    }
    data
}

fn chunked(body: &str) -> String {
    let header = "POST / HTTP/1.1\r\nHost: shop.example\r\nTransfer-Encoding: chunked";
    format!("{header}\r\n\r\n{:x}\r\n{body}\r\n", body.len())
}

impl Fixture {
    /// Returns the header that the copy gets, and the header and the body that the client gets.
    async fn exchange(&self, request: &str, response: &str) -> (String, String, Vec<u8>) {
        let mut backend = self.backend().await;
        let mut client = self.client(request).await;
        let forwarded = read_header(&mut backend).await;
        backend.write_all(response.as_bytes()).await.unwrap();

        let header = read_header(&mut client).await;
        let mut body = Vec::new();
        timeout(WAIT_LIMIT, client.read_to_end(&mut body)).await.unwrap().unwrap();
        (forwarded, header, body)
    }
}

#[tokio::test(start_paused = true)]
async fn headers_are_set_and_removed_in_every_spelling() {
    let pairs = |all: &[(&str, &str)]| {
        all.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
    };
    let fixture = Fixture::with(|route| {
        route.request_headers = pairs(&[("x-tenant", "a"), ("x-debug", ""), ("host", "inner")]);
        route.response_headers = pairs(&[("strict-transport-security", "max-age=9"), ("server", "")]);
    })
    .await;

    let forged = "X_Tenant: forged\r\nX-Debug: forged\r\nConnection: X-Tenant\r\n";
    let response = "HTTP/1.1 200 OK\r\nServer: old\r\nContent-Length: 0\r\n\r\n";
    let (forwarded, header, _) = fixture.exchange(&request("GET /", forged), response).await;
    assert!(forwarded.contains("X-Tenant: a\r\n") && !forwarded.contains("forged"), "{forwarded}");
    assert!(
        forwarded.contains("\nHost: inner\r\n") && forwarded.contains("-Host: shop.example"),
        "{forwarded}"
    );
    assert!(header.contains("max-age=9") && !header.contains("old"), "{header}");

    fixture.set_copy(false, Vec::new());
    let own_page = read_header(&mut fixture.client(GET).await).await;
    assert!(own_page.contains(" 503 ") && own_page.contains("max-age=9"), "{own_page}");
}

#[tokio::test(start_paused = true)]
async fn only_text_is_compressed_and_only_for_a_client_that_accepts_it() {
    let fixture = Fixture::with(|route| route.compress = true).await;
    let text = "teapot ".repeat(1000);

    for (accepted, headers, is_compressed) in [
        ("br, gzip", "Content-Type: text/html; charset=utf-8", true),
        ("gzip", "Content-Type: application/problem+json", true),
        ("gzip;q=0", "Content-Type: text/html", false),
        ("br, identity;q=0", "Content-Type: text/html", false),
        ("gzip", "Content-Type: image/png", false),
        ("gzip", "Content-Type: text/event-stream", false),
        ("gzip", "Content-Type: text/html\r\nCache-Control: no-transform", false),
    ] {
        let response =
            format!("HTTP/1.1 200 OK\r\n{headers}\r\nETag: \"1\"\r\nContent-Length: 7000\r\n\r\n{text}");
        let request = request("GET /", &format!("Accept-Encoding: {accepted}\r\n"));
        let (_, header, body) = fixture.exchange(&request, &response).await;

        let marks = ["content-encoding: gzip", "etag: W/"].map(|mark| header.contains(mark));
        assert_eq!(marks, [is_compressed; 2], "{header}");
        assert!(header.starts_with("HTTP/1.1 200 "), "{header}");
        let mut received = String::new();
        if is_compressed {
            flate2::read::GzDecoder::new(&without_chunks(&body)[..]).read_to_string(&mut received).unwrap();
        } else {
            received = String::from_utf8(body).unwrap();
        }
        assert_eq!(received, text);

        let (_, header, _) = fixture.exchange(&request.replace("HTTP/1.1", "HTTP/1.0"), &response).await;
        assert!(!header.contains("gzip"), "{header}");
    }
}

#[tokio::test(start_paused = true)]
async fn compressed_stream_is_not_held_back_and_ends_if_its_client_stalls() {
    let fixture = Fixture::with(|route| route.compress = true).await;
    let mut backend = fixture.backend().await;
    let mut client = fixture.client(&request("GET /", "Accept-Encoding: gzip\r\n")).await;
    read_header(&mut backend).await;
    let start =
        "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n";
    backend.write_all(start.as_bytes()).await.unwrap();

    read_header(&mut client).await;
    settle().await;
    let mut bytes = Vec::new();
    timeout(SECOND, client.read_buf(&mut bytes)).await.unwrap().unwrap();
    let mut first = [0; 5];
    flate2::read::GzDecoder::new(&without_chunks(&bytes)[..]).read_exact(&mut first).unwrap();
    assert_eq!(&first, b"first");
    drop(client);

    // The last byte of this header block is `accept-encoding: gzip, deflate`.
    let mut backend = fixture.backend().await;
    let mut client = fixture.client("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    let closed_window = [0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0];
    let get = b"\0\0\x12\x01\x05\0\0\0\x01\x82\x86\x84\x01\x0cshop.example\x90";
    client.write_all(&[&closed_window[..], get].concat()).await.unwrap();
    read_header(&mut backend).await;
    backend.write_all(start.as_bytes()).await.unwrap();

    sleep(SECOND).await;
    assert_eq!(fixture.ingress.compressions.used(), 1);
    sleep(301 * SECOND).await;
    assert_eq!(fixture.ingress.compressions.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn redirect_rule_answers_only_the_urls_that_it_changes() {
    let rule = |from: &str, to: &str, permanent| RedirectRule { from: from.into(), to: to.into(), permanent };
    let rules =
        vec![rule("/old/(.*)", "/new/$1", true), rule("^http://shop.example/$", "https://a.example/", false)];
    let fixture = Fixture::with(|route| route.redirect_rules = rules).await;

    for (first_line, status, location) in [
        ("GET /old/a?b", "301", "http://shop.example/new/a?b"),
        ("GET /old/a?ü", "301", "http://shop.example/new/a?ü"),
        ("POST /old/a", "308", "http://shop.example/new/a"),
        ("GET /", "302", "https://a.example/"),
    ] {
        let header = read_header(&mut fixture.client(&request(first_line, "")).await).await;
        assert!(header.contains(status) && header.contains(&format!("location: {location}\r\n")), "{header}");
    }
    assert!(fixture.exchange(&request("GET /new/a", ""), OK).await.1.contains(" 200 "));
}

#[tokio::test(start_paused = true)]
async fn body_over_the_limit_gets_413_whether_or_not_it_is_announced() {
    for buffer in [false, true] {
        let fixture = Fixture::with(|route| (route.max_body, route.buffer) = (Some(2), buffer)).await;
        for request in [POST.to_owned(), chunked("abc")] {
            let _backend = fixture.backend().await;
            assert_status(&read_header(&mut fixture.client(&request).await).await, 413);
        }
    }
}

// A large body is written by another thread, for which paused time would not wait.
#[tokio::test]
async fn buffered_body_reaches_the_copy_only_when_it_is_complete() {
    let fixture = Fixture::with(|route| route.buffer = true).await;
    for size in [3, 3 << 20] {
        let body: String = (0..size).map(|index| char::from(b'a' + (index % 23) as u8)).collect();
        let mut client = fixture.client(&chunked(&body)).await;

        let mut backend = fixture.backend().await;
        assert!(timeout(SECOND / 10, backend.read_u8()).await.is_err());
        client.write_all(b"0\r\n\r\n").await.unwrap();

        let header = read_header(&mut backend).await;
        assert!(
            header.contains(&format!("Content-Length: {size}\r\n")) && !header.contains("chunked"),
            "{header}"
        );
        let mut received = vec![0; size];
        backend.read_exact(&mut received).await.unwrap();
        assert!(received == body.as_bytes());

        backend.write_all(OK.as_bytes()).await.unwrap();
        assert_status(&read_header(&mut client).await, 200);
        settle().await;
        assert_eq!(fixture.ingress.spool.uploads.by_client.used(), 0);
    }
}

#[tokio::test]
async fn copy_finishes_a_buffered_response_before_its_client_unless_the_space_is_full() {
    let fixture = Fixture::with(|route| route.buffer = true).await;
    let space = &fixture.ingress.spool.responses.by_job;
    let body: Vec<u8> = (0..3 << 20).map(|index| (index % 251) as u8).collect();
    let response =
        [format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len()).as_bytes(), &body].concat();

    for free_mib in [0, 1, 4] {
        let owner = pool::Owner::Job(JobKey::new("default", "shop"));
        let mut taken = Vec::from_iter(std::iter::from_fn(|| space.try_acquire(&owner, 1).ok()));
        taken.truncate(taken.len() - free_mib);

        let mut backend = fixture.backend().await;
        let mut client = fixture.client(GET).await;
        read_header(&mut backend).await;
        let response = response.clone();
        let sent = tokio::spawn(async move { backend.write_all(&response).await.unwrap() });

        let fits = free_mib == 4;
        assert_eq!(timeout(if fits { 30 * SECOND } else { SECOND / 2 }, sent).await.is_ok(), fits);

        read_header(&mut client).await;
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert!(received == body);
        settle().await;
        assert_eq!(space.used(), taken.len());
    }
}

#[tokio::test]
async fn buffered_response_is_compressed_only_as_its_client_reads() {
    let fixture = Fixture::with(|route| (route.buffer, route.compress) = (true, true)).await;
    let space = &fixture.ingress.spool.responses.by_client;
    // About 7 MiB, and 2 MiB when compressed.
    let text = Vec::from_iter((0..1 << 20).map(|number: u32| number.to_string())).join(" ");
    let response = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: {}\r\n\r\n{text}",
        text.len()
    );

    let mut backend = fixture.backend().await;
    let mut client = fixture.client(&request("GET /", "Accept-Encoding: gzip\r\n")).await;
    read_header(&mut backend).await;
    backend.write_all(response.as_bytes()).await.unwrap();
    assert!(space.used() > 3, "only {} MiB are buffered", space.used());

    read_header(&mut client).await;
    let (mut body, mut received) = (Vec::new(), String::new());
    client.read_to_end(&mut body).await.unwrap();
    flate2::read::GzDecoder::new(&without_chunks(&body)[..]).read_to_string(&mut received).unwrap();
    assert!(received == text);
}

/// Answers one request at a time, like a worker of gunicorn.
async fn serve_downloads(listener: Arc<TcpListener>, bytes: usize) {
    while let Ok((mut socket, _)) = listener.accept().await {
        let mut request = [0; 4096];
        let is_download = socket.read(&mut request).await.is_ok() && request.starts_with(b"GET /file");
        let body = "x".repeat(if is_download { bytes } else { 2 });
        let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
        socket.write_all((head + &body).as_bytes()).await.ok();
    }
}

#[tokio::test]
async fn client_with_a_full_space_occupies_at_most_two_workers_and_never_the_last() {
    const BYTES: usize = 12 << 20;

    for (workers, expected) in [(1, 0), (2, 1), (4, 2)] {
        let fixture = Fixture::with(|route| route.buffer = true).await;
        let space = &fixture.ingress.spool.responses.by_client;
        let owner = pool::Owner::Address([192, 0, 2, 1].into());
        let _taken = Vec::from_iter(std::iter::from_fn(|| space.try_acquire(&owner, 1).ok()));

        let listener = Arc::new(TcpListener::bind("127.0.0.1:0").await.unwrap());
        fixture.set_copy(true, vec![listener.local_addr().unwrap()]);
        for _ in 0..workers {
            tokio::spawn(serve_downloads(listener.clone(), BYTES));
        }

        let download = request("GET /file", "");
        let mut clients = vec![fixture.client(&download).await];
        sleep(2 * SECOND).await;
        for _ in 0..8 {
            clients.push(fixture.client(&download).await);
            sleep(SECOND / 10).await;
        }
        // Eight probes in a row would exceed the route's timeout.
        assert_status(&read_header(&mut fixture.client(GET).await).await, 200);

        let mut complete = 0;
        for mut client in clients.into_iter().rev() {
            complete += usize::from(client.read_to_end(&mut Vec::new()).await.unwrap() > BYTES);
        }
        assert_eq!(complete, expected, "with {workers} workers");
    }
}

#[tokio::test(start_paused = true)]
async fn buffered_stream_is_not_held_back_and_never_looks_complete_after_a_crash() {
    let fixture = Fixture::with(|route| route.buffer = true).await;
    let mut backend = fixture.backend().await;
    let mut client = fixture.client(GET).await;
    read_header(&mut backend).await;
    backend.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n").await.unwrap();

    read_header(&mut client).await;
    let mut first = [0; 10];
    timeout(SECOND, client.read_exact(&mut first)).await.unwrap().unwrap();
    assert_eq!(&first, b"5\r\nfirst\r\n");

    drop(backend);
    assert_eq!(client.read_to_end(&mut Vec::new()).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn sticky_cookie_is_set_unless_it_names_the_copy() {
    let fixture = Fixture::with(|route| route.sticky = true).await;
    for (named, is_set) in [(AllocId(99), true), (COPY, false)] {
        let request = request("GET /", &format!("Cookie: é=1; minijob_copy={named}\r\n"));
        let (_, header, _) = fixture.exchange(&request, OK).await;
        assert_eq!(header.contains(&format!("set-cookie: minijob_copy={COPY}; Path=/;")), is_set, "{header}");
    }
}

#[tokio::test(start_paused = true)]
async fn request_fails_closed_and_is_reported_if_its_approval_is_unavailable() {
    let auth = ForwardAuth { url: "http://misspelled/verify".into(), headers: Vec::new() };
    let fixture = Fixture::with(|route| route.forward_auth = Some(auth)).await;
    let _backend = fixture.backend().await;

    assert_status(&read_header(&mut fixture.client(GET).await).await, 502);
    let problem = fixture.ingress.routes.load().auth_problem().unwrap();
    assert!(problem.contains("no service has the name misspelled"), "{problem}");
}

#[tokio::test(start_paused = true)]
async fn only_the_route_can_set_a_header_that_changes_the_path() {
    let fixture =
        Fixture::with(|route| route.request_headers = [("path_info".into(), "/own".into())].into()).await;
    let forged = "SCRIPT_NAME: /forged\r\nScript-Name: /forged\r\nPATH_INFO: /forged\r\n";

    let (forwarded, ..) = fixture.exchange(&request("GET /", forged), OK).await;
    assert!(forwarded.contains("/own") && !forwarded.contains("forged"), "{forwarded}");
}
