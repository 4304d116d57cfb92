// The editor for job files. The server renders the plan, including the button that submits the planned text.

import { api } from "./actions.js";

const [form, file, numbers, plan] = ["editor", "job-file", "line-numbers", "plan"].map((id) => document.getElementById(id));
const noPlan = [...plan.childNodes];

// A draft survives a reload and a new login in this tab. It keeps the version that the edit started from.
const key = `draft:${location.pathname}`;
const draft = JSON.parse(sessionStorage.getItem(key));
const { namespace, name } = form.dataset;
const version = draft?.version ?? Number(form.dataset.version);
if (draft) file.value = draft.text;
document.getElementById("restored").hidden = !draft;

const isChanged = () => file.value !== file.defaultValue;
const warn = (event) => isChanged() && event.preventDefault();
addEventListener("beforeunload", warn);

function discardDraft() {
  sessionStorage.removeItem(key);
  removeEventListener("beforeunload", warn);
}

function numberLines() {
  numbers.textContent = file.value.split("\n").map((_, index) => index + 1).join("\n");
  numbers.scrollTop = file.scrollTop;
}
numberLines();
file.addEventListener("scroll", () => (numbers.scrollTop = file.scrollTop));

// Counts edits and requests, so that a late response never shows the plan of an older text.
let latest = 0;

file.addEventListener("input", () => {
  latest++;
  numberLines();
  // Errors stay visible while the user corrects them.
  if (!plan.querySelector("[data-line]")) plan.replaceChildren(...noPlan);
  if (isChanged()) sessionStorage.setItem(key, JSON.stringify({ text: file.value, version }));
  else sessionStorage.removeItem(key);
});

file.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) form.requestSubmit();
});

function showText(className, textContent) {
  plan.replaceChildren(Object.assign(document.createElement("p"), { className, textContent }));
}

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  const request = ++latest;
  showText("muted", "Planning…");
  try {
    const response = await api("POST", "/ui/plan", { job_file: file.value, base: name && [{ namespace, name }, version] });
    const html = await response.text();
    if (request !== latest) return;
    plan.innerHTML = html;
  } catch ({ message }) {
    if (request !== latest) return;
    showText("notice bad", `${message}\nYour text is kept in this tab, even if you reload it or log in again.`);
  }
  plan.focus();
});

plan.addEventListener("click", ({ target }) => {
  if (!target.dataset.line) return;
  const lines = file.value.split("\n").slice(0, Number(target.dataset.line));
  const end = lines.join("\n").length;
  file.focus();
  file.setSelectionRange(end - lines.at(-1).length, end);
  file.scrollTop = (lines.length - 5) * parseFloat(getComputedStyle(file).lineHeight);
});

document.getElementById("reset").addEventListener("click", () => {
  if (isChanged() && !confirm("Discard your changes?")) return;
  discardDraft();
  location.reload();
});

document.addEventListener("action-done", () => {
  const next = plan.querySelector("[data-next]")?.dataset.next;
  // Without a plan, the user has closed the dialog and has edited the text again.
  if (!next) return;
  discardDraft();
  location.assign(next);
});
