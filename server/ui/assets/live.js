// Receives server-sent events and applies them to the page.

// The server sends a comment every 2 s. A connection that stays silent for this long is considered lost.
const SILENCE_MS = 7000;
const RETRY_MS = 500;

const failing = new Set();

function setOffline(stream, isOffline, reason = "") {
  failing[isOffline ? "add" : "delete"](stream);
  document.getElementById("offline").hidden = failing.size === 0;
  document.getElementById("offline-reason").textContent = reason && `Reason: ${reason}.`;
}

// Calls `receive` with the JSON of each event from `url()`, and reconnects until the returned function is called.
// This uses fetch, because EventSource neither reveals a response's status nor notices a silent connection.
export function follow(url, receive) {
  const stream = new AbortController();
  (async () => {
    for (let failures = 0; !stream.signal.aborted; ) {
      const connected = () => {
        failures = 0;
        setOffline(stream, false);
      };
      await read(url(), stream.signal, connected, receive).catch(({ name, cause }) => {
        // One failure is normal when the leader changes or the user leaves the page.
        failures += name === "TimeoutError" ? 2 : 1;
        setOffline(stream, failures > 1 && !stream.signal.aborted, cause?.kind && cause.message);
      });
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS * Math.min(failures, 4) + 100));
    }
  })();
  return () => {
    stream.abort();
    setOffline(stream, false);
  };
}

async function read(url, stopped, connected, receive) {
  const silence = new AbortController();
  let timer;
  const heard = () => {
    clearTimeout(timer);
    timer = setTimeout(() => silence.abort(new DOMException("no data", "TimeoutError")), SILENCE_MS);
  };
  heard();
  const signal = AbortSignal.any([stopped, silence.signal]);
  const response = await fetch(url, { headers: { Accept: "text/event-stream" }, signal, cache: "no-store" });
  // The session has ended, and the server has redirected the request to the login page.
  if (response.redirected) return location.assign(`${response.url}&ended`);
  if (!response.headers.get("content-type")?.startsWith("text/event-stream")) {
    // The cause is an API error, for example one that names a limit.
    throw new Error(response.status, { cause: await response.json() });
  }
  connected();
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = "", part; !(part = await reader.read()).done; ) {
    heard();
    const lines = (rest + part.value).split("\n");
    rest = lines.pop();
    for (const line of lines) if (line.startsWith("data:") && !stopped.aborted) receive(JSON.parse(line.slice(5)));
  }
}

// Changes the children of `element` to match those of `next`. Nodes that are in both stay in place, which keeps the
// scroll position, the focus, the selection and typed text. An element with `data-static` keeps its content.
export function morph(element, next) {
  const wanted = new Set([...next.children].map((child) => child.id));
  const known = new Map();
  for (const child of [...element.children].filter((child) => child.id)) {
    if (wanted.has(child.id)) known.set(child.id, child);
    else child.remove();
  }
  let cursor = element.firstChild;
  for (const node of [...next.childNodes]) {
    let old = node.id ? known.get(node.id) : cursor?.id ? null : cursor;
    known.delete(node.id);
    if (old?.nodeName !== node.nodeName) old = null;
    if (!old) {
      element.insertBefore(node, cursor);
      continue;
    }
    // Moving an element would take its focus, so skip forward to it and remove what was skipped.
    while (cursor !== old && !known.has(cursor.id)) cursor = remove(cursor);
    if (cursor === old) cursor = old.nextSibling;
    else element.insertBefore(old, cursor);
    update(old, node);
  }
  while (cursor) cursor = remove(cursor);
}

function remove(node) {
  const next = node.nextSibling;
  node.remove();
  return next;
}

function update(old, node) {
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.data !== node.data) old.data = node.data;
    return;
  }
  if ("static" in old.dataset && "static" in node.dataset) return;
  for (const name of new Set([...old.getAttributeNames(), ...node.getAttributeNames()])) {
    const value = node.getAttribute(name);
    if (name === "open" || value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  morph(old.content ?? old, node.content ?? node);
}

// The server's time is that of the response, which may have arrived seconds before this script runs.
const sinceResponse = performance.now() - performance.getEntriesByType("navigation")[0].responseStart;
const clockOffset = Number(document.body.dataset.now) + sinceResponse - Date.now();

function duration(millis) {
  const seconds = Math.floor(Math.abs(millis) / 1000);
  const parts = [[seconds / 86400, "d"], [(seconds / 3600) % 24, "h"], [(seconds / 60) % 60, "m"], [seconds % 60, "s"]];
  const first = parts.findIndex(([amount]) => amount >= 1);
  const shown = first < 0 ? parts.slice(3) : parts.slice(first, first < 2 ? first + 2 : first + 1);
  return shown.map(([amount, unit]) => Math.floor(amount) + unit).join(" ");
}

// Formats the <time> elements below `root` for the user's time zone and the current time.
export function showTimes(root) {
  const now = new Date(Date.now() + clockOffset);
  for (const element of root.querySelectorAll("time[data-format]")) {
    const at = new Date(element.dateTime);
    const age = now - at;
    const isToday = at.toDateString() === now.toDateString();
    const text = {
      elapsed: () => duration(Math.max(age, 0)),
      relative: () => (Math.abs(age) < 1000 ? "now" : age > 0 ? `${duration(age)} ago` : `in ${duration(age)}`),
      due: () => (age > 2000 ? `(due ${duration(age)} ago)` : age > -1000 ? "now" : `in ${duration(age)}`),
      short: () => SHORT.format(at),
      clock: () => (isToday ? TIME : DATE_TIME).format(at),
    }[element.dataset.format]();
    if (element.textContent !== text) element.textContent = text;
    element.title ||= DATE_TIME.format(at);
  }
}

const TIME = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });
const DATE_TIME = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });
const SHORT = new Intl.DateTimeFormat(undefined, { month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", hourCycle: "h23" });
