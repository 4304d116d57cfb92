// Logs in with a pasted token, or with the code in the fragment of a login link.

import { api } from "./actions.js";

const [form, token, error] = ["login", "token", "login-error"].map((id) => document.getElementById(id));
const button = form.querySelector("button");

// Anybody can write a link with `next`, so only the UI's own pages are accepted.
function nextPage() {
  const next = new URLSearchParams(location.search).get("next") ?? "";
  const isPage = (path) => /^\/ui($|[/?])/.test(path);
  return isPage(next) && isPage(new URL(next, location.href).pathname) ? next : "/ui";
}

async function login(proof) {
  button.disabled = error.hidden = true;
  try {
    const { csrf } = await (await api("POST", "/ui/login", proof)).json();
    localStorage.setItem("csrf", csrf);
    location.replace(nextPage());
  } catch ({ message }) {
    error.textContent = message;
    button.disabled = error.hidden = false;
    token.select();
  }
}

form.addEventListener("submit", (event) => {
  event.preventDefault();
  login({ token: token.value });
});

if (new URLSearchParams(location.search).has("ended")) {
  error.textContent = "Your session has ended, or its token has expired or was revoked.";
  error.hidden = false;
}

function useCode() {
  const code = location.hash.slice(1);
  if (!code) return;
  history.replaceState(null, "", location.pathname + location.search);
  login({ code });
}
useCode();
addEventListener("hashchange", useCode);
