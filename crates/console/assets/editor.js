// The editor for Compose files: line numbers, checks while the user types, and opening a file.
"use strict";

const form = find("deploy");
const file = find("file");
const numbers = find("numbers");
let checkTimer = 0;
let lastCheck = null;
// Number of changes of the form. An answer for an earlier text is outdated.
let revision = 0;
let submittedRevision = 0;

function showNumbers() {
  const count = file.value.split("\n").length;
  while (numbers.childElementCount > count) numbers.lastElementChild.remove();
  for (let line = numbers.childElementCount + 1; line <= count; line++) numbers.appendChild(document.createElement("div")).textContent = line;
  for (const marked of numbers.querySelectorAll("[class]")) marked.removeAttribute("class");
  for (const button of find("findings").querySelectorAll("[data-line]")) {
    numbers.children[button.dataset.line - 1]?.classList.add(button.closest(".bad") ? "bad" : "warning");
  }
  numbers.scrollTop = file.scrollTop;
}

function noteChange() {
  const checked = ++revision;
  find("plan").replaceChildren();
  showNumbers();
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
    showNumbers();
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
  if (!document.body.hasAttribute("data-leaving") && file.value !== file.defaultValue) event.preventDefault();
});
form.addEventListener("submit", () => {
  if (form.ariaBusy) return;
  clearTimeout(checkTimer);
  submittedRevision = ++revision;
});
form.addEventListener("answered", () => {
  if (submittedRevision !== revision) return noteChange();
  showNumbers();
  if (find("plan").hasChildNodes()) find("plan").focus();
  else find("findings").scrollIntoView({ block: "nearest" });
});
find("open").addEventListener("change", async (event) => {
  if (event.target.files.length > 0) await openFile(event.target.files[0]);
  // Otherwise, opening the same file again would be no change.
  event.target.value = "";
});
file.addEventListener("scroll", () => (numbers.scrollTop = file.scrollTop));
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
  file.scrollTop = (line - 4) * numbers.firstElementChild.offsetHeight;
});
showNumbers();
