// The editor for Compose files: line numbers, colours, checks while the user types, and opening a file.
"use strict";

const form = find("deploy");
const file = find("file");
// The text area is transparent. This element lies behind it, and has the same lines with their numbers and colours.
const coloured = find("coloured");
// Text of each of these lines, after a character that says whether it is coloured as YAML.
let shownLines = [];
let checkTimer = 0;
let lastCheck = null;
// Number of changes of the form. An answer for an earlier text is outdated.
let revision = 0;
let submittedRevision = 0;

// The colours only have to be right for usual YAML, because the server checks the text.
const QUOTED = String.raw`"(?:[^"\\]|\\.)*"?|'(?:[^']|'')*'?`;
const LINE_START = /^(\s*(?:-\s+)*)(?:("[^"]*"|'[^']*'|[^\s#"'[\]{},&*!][^\s:]*)(?=:(?:\s|$)))?/;
const VALUE_PART = new RegExp(
  String.raw`(?<comment>(?:^|\s)#.*)|(?<name>[\w.-]+(?=:\s))|(?<string>${QUOTED})|(?<variable>\$\{[^}]*\}?|[&*!][\w.!-]+)|(?<word>[^\s,[\]{}$]+)|[^]`,
  "gy",
);
const LITERAL = /^(?:true|false|null|~|-?\d+(?:\.\d+)?)$/;
const MAX_COLOURED_LENGTH = 2000;

// Returns the parts of a line as pairs of a class, which can be empty, and a text.
function splitYaml(line) {
  if (line.length > MAX_COLOURED_LENGTH) return [["", line]];
  const [start, indent, key = ""] = line.match(LINE_START);
  const parts = [["", indent], ["name", key]];
  for (const match of line.slice(start.length).matchAll(VALUE_PART)) {
    const [kind] = Object.entries(match.groups).find(([, text]) => text) ?? [""];
    parts.push([kind === "word" ? (LITERAL.test(match[0]) ? "literal" : "") : kind, match[0]]);
  }
  return parts;
}

// Returns for each line whether it belongs to a block of text, which follows `|` or `>`.
function findBlocks(lines) {
  let blockIndent = Infinity;
  return lines.map((line) => {
    const indent = line.search(/\S/);
    if (indent < 0 || indent > blockIndent) return true;
    blockIndent = /[:-] [|>][+\-\d]*\s*$/.test(line) ? indent : Infinity;
    return false;
  });
}

function createLine(line) {
  const element = document.createElement("div");
  for (const [className, textContent] of line[0] === "y" ? splitYaml(line.slice(1)) : [["", line.slice(1)]]) {
    element.append(className ? Object.assign(document.createElement("span"), { className, textContent }) : textContent);
  }
  element.normalize();
  return element;
}

// Replaces the lines that have changed, and marks those with findings.
function showLines() {
  const texts = file.value.split("\n");
  const blocks = coloured.hasAttribute("data-yaml") && findBlocks(texts);
  const lines = texts.map((text, index) => (blocks && !blocks[index] ? "y" : "t") + text);
  const common = Math.min(lines.length, shownLines.length);
  let [head, tail] = [0, 0];
  while (head < common && lines[head] === shownLines[head]) head++;
  while (head + tail < common && lines.at(-1 - tail) === shownLines.at(-1 - tail)) tail++;
  for (const outdated of [...coloured.children].slice(head, shownLines.length - tail)) outdated.remove();
  const added = document.createDocumentFragment();
  for (const line of lines.slice(head, lines.length - tail)) added.append(createLine(line));
  coloured.insertBefore(added, coloured.children[head] ?? null);
  shownLines = lines;
  for (const marked of coloured.querySelectorAll("div[class]")) marked.removeAttribute("class");
  for (const button of find("findings").querySelectorAll("[data-line]")) {
    coloured.children[button.dataset.line - 1]?.classList.add(button.closest(".bad") ? "bad" : "warning");
  }
}

function noteChange() {
  const checked = ++revision;
  find("plan").replaceChildren();
  showLines();
  clearTimeout(checkTimer);
  checkTimer = setTimeout(async () => {
    // A large file takes a while, so checks must not pile up.
    await lastCheck;
    if (checked !== revision) return;
    if (file.value.trim() && form.hasAttribute("data-checked")) {
      lastCheck = post("check", new URLSearchParams(new FormData(form)), () => checked === revision);
      await lastCheck;
    }
    else find("findings").replaceChildren();
    showLines();
  }, 400);
}

// Editors on Windows also save UTF-16.
function decode(bytes) {
  const encoding = { "255,254": "utf-16le", "254,255": "utf-16be" }[bytes.slice(0, 2).join()] ?? "utf-8";
  return new TextDecoder(encoding, { fatal: true }).decode(bytes);
}

async function openFile(opened) {
  if (opened.size > 2 ** 20) return showFailure(`${opened.name} is larger than 1 MiB. Use wharf apply.`);
  try {
    file.value = decode(new Uint8Array(await opened.arrayBuffer()));
  } catch {
    return showFailure(`${opened.name} is not text in UTF-8 or UTF-16. Save it as UTF-8.`);
  }
  noteChange();
}

form.addEventListener("input", noteChange);
// Browsers ask before they drop the user's work, unless it has just been applied.
addEventListener("beforeunload", (event) => {
  const hasChanges = [...form.querySelectorAll("textarea")].some((field) => field.value !== field.defaultValue);
  if (!document.body.hasAttribute("data-leaving") && hasChanges) event.preventDefault();
});
form.addEventListener("submit", () => {
  if (form.ariaBusy) return;
  clearTimeout(checkTimer);
  submittedRevision = ++revision;
});
form.addEventListener("answered", () => {
  if (submittedRevision !== revision) return noteChange();
  showLines();
  if (find("plan").hasChildNodes()) find("plan").focus();
  else find("findings").scrollIntoView({ block: "nearest" });
});
find("open").addEventListener("change", async (event) => {
  if (event.target.files.length > 0) await openFile(event.target.files[0]);
  // Otherwise, opening the same file again would be no change.
  event.target.value = "";
});
// The text area is as high as its text, except in the moment in which a line is added.
file.addEventListener("scroll", () => (file.scrollTop = 0));
file.addEventListener("keydown", (event) => {
  if (event.key !== "Enter" || event.isComposing) return;
  event.preventDefault();
  if (event.ctrlKey || event.metaKey) return form.requestSubmit();
  const line = file.value.slice(0, file.selectionStart).split("\n").pop();
  // Unlike a change of the value, this command can be undone.
  document.execCommand("insertText", false, `\n${line.match(/^ */)[0]}${line.endsWith(":") ? "  " : ""}`);
});
find("findings").addEventListener("click", (event) => {
  const { line, column } = event.target.dataset;
  if (!line) return;
  const start = file.value.split("\n", line - 1).reduce((length, text) => length + text.length + 1, column - 1);
  file.focus();
  file.setSelectionRange(start, start);
  coloured.children[line - 1]?.scrollIntoView({ block: "center" });
});
showLines();
loadParts();
