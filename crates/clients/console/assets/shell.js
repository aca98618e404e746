// The terminal: sends keys and its size. The server interprets the output, and sends the screen as HTML.
"use strict";

const terminal = find("terminal");
const keys = find("keys");
const socket = openSocket();
const MAX_HISTORY_LINES = 5000;
// The server refuses longer messages.
const MAX_MESSAGE_BYTES = 16384;
const CURSOR_KEYS = { ArrowUp: "A", ArrowDown: "B", ArrowRight: "C", ArrowLeft: "D", Home: "H", End: "F" };
const OTHER_KEYS = {
  Enter: "\r", Backspace: "\x7f", Tab: "\t", Escape: "\x1b", Insert: "\x1b[2~", Delete: "\x1b[3~", PageUp: "\x1b[5~", PageDown: "\x1b[6~",
  F1: "\x1bOP", F2: "\x1bOQ", F3: "\x1bOR", F4: "\x1bOS", F5: "\x1b[15~", F6: "\x1b[17~", F7: "\x1b[18~", F8: "\x1b[19~", F9: "\x1b[20~",
  F10: "\x1b[21~",
};
let sentSize = "";

function sendSize() {
  const sample = terminal.appendChild(document.createElement("div")).appendChild(document.createElement("span"));
  sample.textContent = "0".repeat(100);
  const [width, height] = [sample.getBoundingClientRect().width / 100, sample.parentElement.getBoundingClientRect().height];
  sample.parentElement.remove();
  const padding = 2 * parseFloat(getComputedStyle(terminal).paddingLeft);
  const size = `${Math.max(0, Math.floor((terminal.clientHeight - padding) / height))} ${Math.max(0, Math.floor((terminal.clientWidth - padding) / width))}`;
  if (size !== sentSize && socket.readyState === WebSocket.OPEN) {
    sentSize = size;
    socket.send(size);
  }
}

function type(text) {
  if (socket.readyState !== WebSocket.OPEN) return;
  const bytes = new TextEncoder().encode(text);
  for (let start = 0; start < bytes.length; start += MAX_MESSAGE_BYTES) socket.send(bytes.subarray(start, start + MAX_MESSAGE_BYTES));
  terminal.scrollTop = terminal.scrollHeight;
}

// Returns what a terminal sends for a key, or nothing if the browser handles it.
function translateKey({ key, ctrlKey, altKey, shiftKey, metaKey, isComposing }) {
  if (metaKey || isComposing || (shiftKey && (key === "Tab" || key === "Insert"))) return undefined;
  if (key in CURSOR_KEYS) {
    const plain = find("screen").hasAttribute("data-application-cursor") ? "\x1bO" : "\x1b[";
    return (ctrlKey ? "\x1b[1;5" : plain) + CURSOR_KEYS[key];
  }
  // Windows reports AltGr as Ctrl and Alt together.
  if (ctrlKey && !altKey && /^[a-uw-z[\\\]_ ]$/i.test(key)) return String.fromCharCode(key.charCodeAt(0) & 31);
  if (altKey && !ctrlKey && /^[a-z.]$/.test(key)) return `\x1b${key}`;
  return OTHER_KEYS[key];
}

function typeEntered(event) {
  if (event.isComposing) return;
  type(keys.value.replaceAll("\n", "\r"));
  keys.value = "";
}

function addHistory(history, added) {
  history.append(...added);
  for (let surplus = history.childElementCount - MAX_HISTORY_LINES; surplus > 0; surplus--) history.firstElementChild.remove();
}

function setColours(root) {
  for (const span of root.querySelectorAll("[data-colour], [data-background]")) {
    span.style.color = span.dataset.colour ?? "";
    span.style.backgroundColor = span.dataset.background ?? "";
  }
}

socket.onopen = () => {
  sendSize();
  keys.focus();
};
socket.onmessage = (event) => {
  const isAtEnd = terminal.scrollHeight - terminal.scrollTop - terminal.clientHeight < 40;
  patch(event.data, { append: addHistory, prepare: setColours });
  if (isAtEnd) terminal.scrollTop = terminal.scrollHeight;
};
socket.onclose = () => {
  const state = find("shell-state");
  if (!state.hasAttribute("data-ended")) state.textContent = "The connection has ended.";
  keys.disabled = true;
  leaveIfRefused();
};
keys.addEventListener("keydown", (event) => {
  const sequence = translateKey(event);
  if (sequence === undefined) return;
  event.preventDefault();
  type(sequence);
});
keys.addEventListener("input", typeEntered);
keys.addEventListener("compositionend", typeEntered);
document.addEventListener("paste", (event) => {
  event.preventDefault();
  // With an escape character, a text could end the paste early and run the rest.
  const text = event.clipboardData.getData("text/plain").replaceAll("\x1b", "").replace(/\r?\n/g, "\r");
  type(find("screen").hasAttribute("data-bracketed-paste") ? `\x1b[200~${text}\x1b[201~` : text);
  keys.focus({ preventScroll: true });
});
// While text is selected, the keys are those of the browser, so Ctrl+C copies.
terminal.addEventListener("click", () => getSelection().isCollapsed && keys.focus({ preventScroll: true }));
document.addEventListener("copy", () => setTimeout(() => keys.focus({ preventScroll: true })));
find("more-keys").addEventListener("click", (event) => {
  const key = event.target.dataset.press;
  if (key) type(translateKey({ key, ctrlKey: key.length === 1 }));
  keys.focus({ preventScroll: true });
});
new ResizeObserver(() => {
  sendSize();
  terminal.scrollTop = terminal.scrollHeight;
}).observe(terminal);
