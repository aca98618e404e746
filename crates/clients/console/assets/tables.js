// Sorts the rows of a table by the heading that the user has chosen, and keeps that order while the page changes.
"use strict";

// Column, key of the value, and direction of each sorted table, by the name of the table.
const tableOrders = new Map();
const collator = new Intl.Collator("en", { numeric: true });

const nameTable = (table) => `${table.closest("[id]")?.id} ${table.parentElement.getAttribute("aria-label")}`;
const listHeadings = (table) => [...table.tHead.rows[0].cells];

// Returns a number for an amount or a time, or else the text. An empty cell has no value.
function readSortValue(cell, key) {
  const amount = cell.querySelector(`[data-${key}]`);
  if (amount) return Number(amount.dataset[key]);
  if (key !== "value") return null;
  const time = cell.querySelector("time");
  if (time && cell.textContent.trim().startsWith(time.textContent)) return Date.parse(time.dateTime);
  return cell.textContent.trim() || null;
}

// Numbers come before texts, and cells without a value last, in both directions.
function compareSortValues(a, b, direction) {
  const rank = (value) => (value === null ? 2 : Number(typeof value === "string"));
  if (rank(a) !== rank(b) || a === null) return rank(a) - rank(b);
  return direction * (typeof a === "number" ? a - b : collator.compare(a, b));
}

function sortTables() {
  if (tableOrders.size === 0) return;
  for (const table of document.querySelectorAll("main table")) {
    const order = tableOrders.get(nameTable(table));
    if (!order) continue;
    const { column, key, direction } = order;
    const name = direction > 0 ? "ascending" : "descending";
    for (const heading of listHeadings(table)) {
      if (heading.cellIndex === column) heading.setAttribute("aria-sort", name);
      else heading.removeAttribute("aria-sort");
      for (const sorter of heading.querySelectorAll("[data-sort]")) {
        sorter.classList.toggle("sorted", heading.cellIndex === column && sorter.dataset.sort === key);
      }
    }
    const body = table.tBodies[0];
    const rows = Array.from(body.rows, (row) => [row, row.cells[column] ? readSortValue(row.cells[column], key) : null]);
    rows.sort(([, a], [, b]) => compareSortValues(a, b, direction));
    // An element loses the focus when it is moved.
    const focused = document.activeElement;
    for (const [index, [row]] of rows.entries()) {
      if (body.rows[index] !== row) body.insertBefore(row, body.rows[index]);
    }
    if (focused !== document.activeElement) focused.focus({ preventScroll: true });
  }
}

// Gives the rows in a new version of the page their present order, so that an update need not move them.
function keepRowOrder(content) {
  if (tableOrders.size === 0) return;
  const shown = new Map(Array.from(document.querySelectorAll("main table"), (table) => [nameTable(table), table]));
  for (const table of content.querySelectorAll("table")) {
    const name = nameTable(table);
    if (!tableOrders.has(name) || !shown.has(name)) continue;
    const places = new Map(Array.from(shown.get(name).tBodies[0].rows, (row, index) => [row.dataset.key, index]));
    const findPlace = (row) => places.get(row.dataset.key) ?? places.size;
    table.tBodies[0].append(...[...table.tBodies[0].rows].sort((a, b) => findPlace(a) - findPlace(b)));
  }
}

function chooseOrder({ target, type, key: pressed }) {
  if (!target.matches("[data-sort]") || (type === "keydown" && pressed !== "Enter")) return;
  const table = target.closest("table");
  const [column, key] = [target.closest("th").cellIndex, target.dataset.sort];
  const last = tableOrders.get(nameTable(table));
  // People look for the largest amounts and the latest times.
  const hasNumbers = [...table.tBodies[0].rows].some((row) => typeof readSortValue(row.cells[column], key) === "number");
  const first = hasNumbers || key !== "value" ? -1 : 1;
  const direction = last?.column === column && last.key === key ? -last.direction : first;
  tableOrders.set(nameTable(table), { column, key, direction });
  sortTables();
}

document.addEventListener("click", chooseOrder);
document.addEventListener("keydown", chooseOrder);
document.addEventListener("patching", (event) => keepRowOrder(event.detail));
document.addEventListener("patched", sortTables);
