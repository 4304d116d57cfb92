// Starts what every page has: live updates, times, actions, filters and the theme switch.

import { api, toast } from "./actions.js";
import { holdInbox, sortTables } from "./lists.js";
import { follow, morph, showTimes } from "./live.js";

const main = document.querySelector("main");
showTimes(document);
sortTables(document);
setInterval(() => showTimes(document), 1000);

// The search results scroll to the selected time, and the page itself stays at the top.
const results = document.querySelector(".results #log-lines"), selected = document.querySelector("#selected");
if (selected) results.scrollTop = selected.getBoundingClientRect().top - results.getBoundingClientRect().top - results.clientHeight / 2;

let stop;

// Follows the page at the current URL. A hidden tab does not, because browsers allow only six HTTP/1 connections.
function connect() {
  stop?.();
  if (document.hidden || !("live" in main.dataset)) return;
  stop = follow(() => location.href, show);
}

let releaseTimer;

function show(update) {
  const next = document.createElement("template");
  next.innerHTML = update.content;
  showTimes(next.content);
  sortTables(next.content);
  clearTimeout(releaseTimer);
  if (holdInbox(next.content)) releaseTimer = setTimeout(show, 2000, update);
  const hadFocus = main.contains(document.activeElement);
  morph(main, next.content);
  if (hadFocus && !main.contains(document.activeElement)) main.focus({ preventScroll: true });
  document.title = update.title;
  document.getElementById("stale").hidden = !update.stale;
}
connect();
document.addEventListener("visibilitychange", connect);

// A form with `data-filter` keeps its values in the URL, and the page follows that URL.
function filter(event) {
  const form = event.target.closest("form[data-filter]");
  if (!form) return;
  event.preventDefault();
  const query = new URLSearchParams([...new FormData(form)].filter(([, value]) => value)).toString();
  history.replaceState(null, "", location.pathname + (query && `?${query}`));
  connect();
}
main.addEventListener("input", filter);
main.addEventListener("submit", filter);

document.addEventListener("keydown", (event) => {
  const search = main.querySelector("input[type=search]");
  if (event.key !== "/" || !search || event.target.matches("input, textarea, select")) return;
  event.preventDefault();
  search.focus();
});

document.addEventListener("keydown", (event) => {
  if (event.key !== "k" || !(event.ctrlKey || event.metaKey)) return;
  event.preventDefault();
  location.assign("/ui/find");
});

// Enter opens the best match. The list on the page may still be that of an earlier keystroke.
document.getElementById("find")?.addEventListener("submit", async () => {
  const page = new DOMParser().parseFromString(await (await fetch(location.href)).text(), "text/html");
  const best = page.querySelector("#found a");
  if (best) location.replace(best.getAttribute("href"));
});

document.getElementById("theme")?.addEventListener("click", () => {
  const root = document.documentElement.dataset;
  const isDark = root.theme ? root.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  localStorage.setItem("theme", (root.theme = isDark ? "light" : "dark"));
});

function leave() {
  localStorage.removeItem("csrf");
  sessionStorage.clear();
  location.assign("/ui/login");
}

document.getElementById("logout")?.addEventListener("click", () => {
  const warn = async (response) => {
    const { warning } = await response.json();
    if (warning) alert(warning);
  };
  api("POST", "/ui/logout").then(warn).then(leave, () => toast("You are still logged in, because the server did not respond."));
});

// Another tab has logged out.
addEventListener("storage", ({ key, newValue }) => key === "csrf" && !newValue && leave());
