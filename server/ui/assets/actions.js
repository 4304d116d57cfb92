// Confirms actions in a dialog and sends them to the HTTP API.

// Sends a request with the session's CSRF token. Returns the response, or throws an error with the server's message.
export async function api(method, url, body = {}) {
  const headers = { "Content-Type": "application/json", "Minijob-Csrf": localStorage.getItem("csrf") ?? "" };
  const response = await fetch(url, { method, headers, body: JSON.stringify(body) }).catch(() => {
    throw new Error("The server did not respond. The request may or may not have been carried out.");
  });
  if (response.ok) return response;
  const { message, details, hint } = await response.json().catch(() => ({ message: `HTTP ${response.status}` }));
  throw new Error([message, ...(details ?? []), hint].filter(Boolean).join("\n"));
}

// Returns an ID with which the servers apply a request only once, however often the user repeats it.
function requestId() {
  return [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}

const dialog = document.getElementById("confirm");
let toastTimer;

// The form is copied out of the page, so that live updates cannot change what the user confirms.
document.addEventListener("click", ({ target }) => {
  const template = target.closest("[data-action]")?.querySelector("template");
  if (template) {
    dialog.replaceChildren(template.content.cloneNode(true));
    dialog.showModal();
    // Typing replaces the value. It would otherwise turn a count of 2 into 32.
    document.activeElement.select?.();
  }
  if (target.closest("[data-close]")) dialog.close();
});

dialog?.addEventListener("input", ({ target }) => delete target.form.dataset.request);

dialog?.addEventListener("submit", async (event) => {
  event.preventDefault();
  const form = event.target;
  const [button, error] = [form.querySelector(".primary"), form.querySelector("[role=alert]")];
  const body = { request_id: (form.dataset.request ??= requestId()) };
  const url = new URL(form.dataset.url, location.href);
  if (form.dataset.method === "DELETE") url.searchParams.set("request_id", body.request_id);
  for (const field of form.querySelectorAll("[name]")) {
    if ("optional" in field.dataset && !field.value) continue;
    const [, outer, key] = field.name.match(/^(?:(\w+)\.)?(.*)$/);
    (outer ? (body[outer] ??= {}) : body)[key] = "number" in field.dataset ? Number(field.value) : field.value;
  }
  button.disabled = true;
  try {
    const { changed } = await (await api(form.dataset.method, url, body)).json();
    if (form.isConnected) dialog.close();
    toast(form.dataset.done || `${button.textContent}: ${changed === false ? "nothing had to change" : "request accepted"}`);
    document.dispatchEvent(new Event("action-done"));
  } catch ({ message }) {
    error.textContent = message;
    error.hidden = button.disabled = false;
    button.focus();
    if (!dialog.open || !form.isConnected) toast(`${button.textContent} failed: ${message}`);
  }
});

export function toast(text) {
  const element = document.getElementById("toast");
  element.textContent = text;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => (element.textContent = ""), 6000);
}
