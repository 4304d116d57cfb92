// Starts what every page has: live updates, times, actions, filters and the theme switch.

import { api, toast } from "./actions.js";
import { follow, morph, showTimes } from "./live.js";

const main = document.querySelector("main");
showTimes(document);
setInterval(() => showTimes(document), 1000);

let stop;

// Follows the page at the current URL. A hidden tab does not, because browsers allow only six HTTP/1 connections.
function connect() {
  stop?.();
  if (document.hidden || !("live" in main.dataset)) return;
  stop = follow(() => location.href, ({ title, content, stale }) => {
    const next = document.createElement("template");
    next.innerHTML = content;
    showTimes(next.content);
    const hadFocus = main.contains(document.activeElement);
    morph(main, next.content);
    if (hadFocus && !main.contains(document.activeElement)) main.focus({ preventScroll: true });
    document.title = title;
    document.getElementById("stale").hidden = !stale;
  });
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
  api("POST", "/ui/logout").then(leave, () => toast("You are still logged in, because the server did not respond."));
});

// Another tab has logged out.
addEventListener("storage", ({ key, newValue }) => key === "csrf" && !newValue && leave());
