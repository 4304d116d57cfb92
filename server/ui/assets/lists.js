// Orders the rows of tables and of the inbox. A live update is ordered before it is applied, so no row moves twice.

const compare = new Intl.Collator(undefined, { numeric: true }).compare;
// The column and the direction that the user has chosen, by the headings of the table.
const orders = new Map();

// The list of jobs has pages, so the server sorts it.
export function sortTables(root) {
  for (const table of root.querySelectorAll("table:not(.jobs):has(thead):has(tbody)")) {
    const { column, sign } = orders.get(table.tHead.textContent) ?? {};
    for (const heading of table.querySelectorAll("th:not(:empty)")) {
      heading.tabIndex = 0;
      heading.ariaSort = heading.cellIndex !== column ? null : sign > 0 ? "ascending" : "descending";
    }
    if (!sign) continue;
    const key = ({ cells: { [column]: cell } }) => cell?.querySelector("time")?.dateTime ?? cell?.textContent.trim() ?? "";
    table.tBodies[0].append(...[...table.tBodies[0].rows].sort((one, other) => sign * compare(key(one), key(other))));
  }
}

function chooseOrder({ target, key = "Enter" }) {
  if (!target.matches("th[tabindex]") || key !== "Enter") return;
  orders.set(target.closest("thead").textContent, { column: target.cellIndex, sign: target.ariaSort === "ascending" ? -1 : 1 });
  sortTables(document);
}
document.addEventListener("click", chooseOrder);
document.addEventListener("keydown", chooseOrder);

// While the user reads the inbox, its lines keep their places: an ended problem is dimmed, and a new one comes last.
// Returns whether that is the case.
export function holdInbox(next) {
  const [shown, list] = [document, next].map((root) => root.getElementById("inbox"));
  if (!list || !shown?.matches(":hover, :has([open])")) return false;
  const kept = (row) => next.getElementById(row.id) ?? Object.assign(row.cloneNode(true), { className: "ended" });
  list.prepend(...[...shown.children].filter((row) => row.id).map(kept));
  return true;
}
