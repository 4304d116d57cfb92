// Confirms actions in a dialog and sends them to the HTTP API.

// Sends a request with the session's CSRF token. Returns the response, or throws an error with the server's message.
export async function api(method, url, body = {}) {
  const headers = { "Content-Type": "application/json", "Minijob-Csrf": localStorage.getItem("csrf") ?? "" };
  const response = await fetch(url, { method, headers, body: method === "POST" ? JSON.stringify(body) : null }).catch(() => {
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
  // A secret is shown only once, so its request cannot be repeated.
  const body = form.dataset.reveals ? {} : { request_id: (form.dataset.request ??= requestId()) };
  const url = new URL(form.dataset.url.replace(/{(\w+)}/g, (_, name) => encodeURIComponent(form.elements[name].value)), location.href);
  if (!url.searchParams.get("namespace")) url.searchParams.delete("namespace");
  if (form.dataset.method === "DELETE") url.searchParams.set("request_id", body.request_id);
  for (const field of form.querySelectorAll("[name]")) {
    if (("optional" in field.dataset && !field.value) || form.dataset.url.includes(`{${field.name}}`)) continue;
    const [, outer, key] = field.name.match(/^(?:(\w+)\.)?(.*)$/);
    (outer ? (body[outer] ??= {}) : body)[key] = valueOf(field);
  }
  button.disabled = true;
  try {
    const { changed, skipped = {}, [form.dataset.reveals]: secret } = await (await api(form.dataset.method, url, body)).json();
    if (secret) return showResult(form, form.dataset.done, secret);
    const behind = Object.entries(skipped).map(([job, reason]) => `${job}: ${reason}`).join("\n");
    if (behind) return showResult(form, "These jobs keep the old value:", behind);
    if (form.dataset.open) return location.assign(form.dataset.open);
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

function valueOf({ dataset, value }) {
  if ("list" in dataset) return value.split(/[\s,]+/).filter(Boolean);
  return "number" in dataset ? Number(value) : value;
}

// Replaces the fields of a form with a text to read or copy.
function showResult(form, message, text) {
  const [heading, note, close] = ["h2", "p", "[data-close]"].map((selector) => form.querySelector(selector));
  const result = Object.assign(document.createElement("pre"), { className: "output", textContent: text });
  [note.textContent, close.textContent] = [message, "Close"];
  form.replaceChildren(heading, note, result, close);
  dialog.replaceChildren(form);
  dialog.showModal();
  getSelection().selectAllChildren(result);
}

// The form may contain a secret.
dialog?.addEventListener("close", () => dialog.open || dialog.replaceChildren());

export function toast(text) {
  const element = document.getElementById("toast");
  element.textContent = text;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => (element.textContent = ""), 6000);
}
