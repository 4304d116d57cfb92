// Shows the lines of a log stream. See server/src/api/ui/logs.rs for its events.

import { follow } from "./live.js";

// The filter searches the kept lines. The document has only the last matches.
const KEPT = 10000;
const SHOWN = 1000;
// For how long the lines of another task may still be on their way when a line arrives.
const TRANSIT_MS = 30000;

const byId = (id) => document.getElementById(`log-${id}`);
const TIME = new Intl.DateTimeFormat(undefined, { month: "short", day: "2-digit", hour: "2-digit", minute: "2-digit", second: "2-digit", fractionalSecondDigits: 3, hourCycle: "h23" });

// Matches an SGR sequence (its parameters are group 1), any other escape sequence, or a character that controls a
// terminal or reorders text.
const ESCAPES = /\x1b\[([\d;:]*)m|\x1b\[[0-?]*[ -/]*[@-~]|\x1b[\]PX^_].*?(?:\x07|\x1b\\|$)|\x1b[ -/]*[0-~]|[\0-\x08\n-\x1f\x7f-\x9f\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;

// Returns the nearest of the eight basic colors, or null for a gray.
function basicColor(rgb) {
  const [low, high] = [Math.min(...rgb), Math.max(...rgb)];
  return high - low > high / 4 ? rgb.reduce((color, part, bit) => color | ((part > (low + high) / 2) << bit), 0) : null;
}

function applySgr(style, parameters) {
  const codes = parameters.replace("2::", "2:").split(/[;:]/).map(Number);
  while (codes.length) {
    const code = codes.shift();
    if (code === 0) style.color = style.weight = null;
    else if (code === 1 || code === 2 || code === 22) style.weight = { 1: "bold", 2: "dim" }[code];
    else if (code === 39) style.color = null;
    else if ((code >= 30 && code < 38) || (code >= 90 && code < 98)) style.color = code % 10;
    else if (code === 38 || code === 48) {
      const value = codes.splice(0, codes.shift() === 5 ? 1 : 3);
      const cube = [36, 6, 1].map((unit) => Math.floor((value[0] - 16) / unit) % 6);
      const indexed = value[0] < 16 ? value[0] % 8 : value[0] < 232 ? basicColor(cube) : null;
      if (code === 38) style.color = value.length === 3 ? basicColor(value) : indexed;
    }
  }
}

function element(tag, className, ...children) {
  const made = Object.assign(document.createElement(tag), { className });
  made.append(...children);
  return made;
}

function colored(text) {
  const style = {};
  // As in a terminal, only the last state of a progress bar is visible.
  return text.slice(text.trimEnd().lastIndexOf("\r") + 1).split(ESCAPES).flatMap((part, index) => {
    if (index % 2 && part !== undefined) applySgr(style, part);
    if (index % 2 || !part) return [];
    const classes = `${style.color == null ? "" : `c${style.color}`} ${style.weight ?? ""}`.trim();
    return classes ? element("span", classes, part) : part;
  });
}

function row({ source, stderr, time, text }) {
  if (!source) return element("div", "note", `minijob: ${text}`);
  const label = Object.assign(element("a", `c${source.color}`, source.label), { href: source.url, title: source.title, tabIndex: -1 });
  const mark = element("b", "", stderr ? "err" : "");
  return element("div", stderr ? "stderr" : "", element("time", "", time ? TIME.format(time) : ""), label, mark, element("span", "", ...colored(text)));
}

// The lines of one selection. They outlast reconnects.
class Log {
  lines = [];
  // The matching lines that are not in the document yet.
  pending = [];
  // The number of matching lines that were removed from the document or never added.
  dropped = 0;
  overflows = 0;
  sources = new Map();
  filter = "";
  status = "Loading…";
  labelWidth = 0;

  constructor(url, view) {
    Object.assign(this, { url, view });
    view.replaceChildren();
  }

  connect() {
    const away = () => `${this.url.includes("?") ? "&" : "?"}away=${Math.max(Date.now() - this.completeUntil, 0)}`;
    this.stop ??= follow(() => this.url + (this.completeUntil ? away() : ""), (event) => this.receive(event));
  }

  disconnect() {
    this.stop?.();
    this.stop = null;
  }

  receive(event) {
    this.completeUntil ??= Date.now();
    if (event.type === "lines") this.receiveLines(event);
    if (event.type === "idle") this.status = `Not live: ${event.text}.`;
    // Each read repeats the notices about unreadable output.
    if (event.type === "notice" && !this.lines.slice(-10).some((line) => !line.source && line.text === event.text)) this.add(event);
    if (event.type !== "read") return;
    if (event.live) this.status = "Live.";
    for (const source of this.sources.values()) {
      source.expectsOverlap = true;
      for (const stream of source.streams) {
        stream.repeated = new Map();
        for (const text of stream.texts) stream.repeated.set(text, (stream.repeated.get(text) ?? 0) + 1);
      }
    }
  }

  // Each stream remembers its latest timestamp and the lines that have it. A new read is skipped up to these lines.
  receiveLines(event) {
    this.completeUntil = Math.max(this.completeUntil, Date.now() - TRANSIT_MS);
    const source = this.source(event);
    const stream = source.streams[Number(event.stderr)];
    const time = event.time ?? stream.time;
    if (source.expectsOverlap && source.streams.every((it) => it.time < time)) {
      this.add({ text: `some lines of ${source.label} may be missing here; the download has all stored lines` });
    }
    source.expectsOverlap = false;
    if (stream.repeated && time < stream.time) return;
    if (time !== stream.time) Object.assign(stream, { time, texts: [], repeated: null });
    for (const text of event.lines) {
      const repeats = stream.repeated?.get(text);
      if (repeats) stream.repeated.set(text, repeats - 1);
      else {
        stream.texts.push(text);
        this.add({ source, stderr: event.stderr, time: event.time, text });
      }
    }
    if (stream.texts.length > 2 * KEPT) stream.texts.splice(0, KEPT);
  }

  source({ alloc, name, task, node }) {
    const key = `${alloc}/${task}`;
    if (!this.sources.has(key)) {
      const full = `${name}${name.startsWith(`${task}.`) ? "" : `/${task}`} ${alloc.slice(0, 4)}`;
      const label = full.length > 32 ? `…${full.slice(-31)}` : full;
      const color = 2 + ([...name + task].reduce((sum, char) => sum + char.charCodeAt(0), 0) % 5);
      const streams = [0, 1].map(() => ({ time: 0, texts: [] }));
      this.sources.set(key, { label, color, streams, url: `/ui/allocs/${alloc}`, title: `Task ${task} of ${name} on ${node}` });
      this.view.style.setProperty("--label", `${(this.labelWidth = Math.max(this.labelWidth, label.length))}ch`);
    }
    return this.sources.get(key);
  }

  add(line) {
    if (this.lines.push(line) > 2 * KEPT) this.lines.splice(0, KEPT);
    this.queue(line);
  }

  queue(line) {
    if (this.filter && line.source && !line.text.replace(ESCAPES, "").toLowerCase().includes(this.filter)) return;
    if (this.pending.push(line) > 2 * SHOWN) this.dropped += this.pending.splice(0, SHOWN).length;
  }

  setFilter(filter) {
    Object.assign(this, { filter, pending: [], dropped: 0, overflows: 0 });
    this.view.replaceChildren();
    this.lines.forEach((line) => this.queue(line));
    this.flush(true);
  }

  // Moves the pending lines into the document. Lines that the user has scrolled to are never removed.
  flush(follows) {
    const { view } = this;
    // If the lines keep arriving faster than anybody can read, a few screens are enough.
    this.overflows = this.pending.length > SHOWN ? this.overflows + 1 : 0;
    const limit = !follows ? 2 * SHOWN : this.overflows > 2 ? SHOWN / 10 : SHOWN;
    const surplus = view.childElementCount + this.pending.length - limit;
    if (surplus > 0 && !follows) return;
    const removed = [...view.children].slice(0, Math.max(surplus, 0));
    removed.forEach((old) => old.remove());
    view.append(...this.pending.splice(0).slice(-limit).map(row));
    this.dropped += Math.max(surplus, 0);
    if (follows) view.scrollTop = view.scrollHeight;
  }

  describe() {
    const number = (count) => `${count.toLocaleString()} ${count === 1 ? "line" : "lines"}`;
    const count = this.view.childElementCount;
    return [
      this.isPaused ? "Paused." : document.getElementById("offline").hidden ? this.status : "Reconnecting…",
      count ? `Showing the last ${number(count)}${this.filter && " that matched"}.` : this.filter ? "No recent line matches the filter. Press Enter to search all stored logs." : "No output yet. If no task has started, the Overview tab says why.",
      this.dropped ? "The download has the older lines." : "",
      this.pending.length ? "There are new lines." : "",
    ].join(" ").trim();
  }
}

let log;

function setText(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

// Live updates can replace or remove the controls at any time, so each update looks them up.
function update() {
  const [form, view] = [byId("controls"), byId("lines")];
  if (log?.view !== view || log.url !== form.dataset.stream) {
    log?.disconnect();
    log = view && new Log(form.dataset.stream, view);
  }
  if (!log) return;
  if (document.hidden) return log.disconnect();
  log.connect();
  const filter = form.elements.q.value.toLowerCase();
  if (filter !== log.filter) log.setFilter(filter);
  const isAtBottom = () => view.scrollHeight - view.scrollTop - view.clientHeight < 8;
  if (log.pending.length && !log.isPaused) log.flush(isAtBottom());
  byId("latest").hidden = isAtBottom();
  setText(byId("pause"), log.isPaused ? "Resume" : "Pause");
  setText(byId("status"), log.describe());
}

// Under load, the browser spends at most a quarter of its time on adding lines.
(function loop() {
  const start = performance.now();
  update();
  setTimeout(loop, Math.max(100, 3 * (performance.now() - start)));
})();

document.addEventListener("click", ({ target }) => {
  if (target !== byId("pause") && target !== byId("latest")) return;
  log.isPaused = target === byId("pause") && !log.isPaused;
  if (!log.isPaused) log.flush(true);
  update();
});

// Timestamps change how lines wrap, which must not end the following.
document.addEventListener("change", ({ target }) => {
  if (target.name === "times" && byId("latest").hidden) log.view.scrollTop = log.view.scrollHeight;
});

document.addEventListener("submit", ({ target }) => {
  if (target.dataset.search) location.assign(`${target.dataset.search}&q=${encodeURIComponent(target.elements.q.value)}`);
});
