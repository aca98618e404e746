// Keeps a page up to date, and sends its forms. The server sends HTML, whose elements replace those with the same ids.
"use strict";

const find = (id) => document.getElementById(id);

// ---- Times

const AGE_UNITS = [["day", 86400], ["hour", 3600], ["minute", 60]];
const ages = new Intl.RelativeTimeFormat("en", { style: "short" });

function formatTime(time, format) {
  // This locale writes dates as ISO 8601 does.
  const local = time.toLocaleString("sv-SE");
  if (format === "full") return local;
  if (format === "weekday") return `${time.toLocaleDateString("en", { weekday: "short" })} ${local.slice(11, 16)}`;
  if (format === "clock") return time.toDateString() === new Date().toDateString() ? local.slice(11) : local;
  const seconds = (time - Date.now()) / 1000;
  const unit = AGE_UNITS.find(([, length]) => Math.abs(seconds) >= length);
  return unit ? ages.format(Math.trunc(seconds / unit[1]), unit[0]) : "just now";
}

function showTimes(root, selector = "time") {
  for (const element of root.querySelectorAll(selector)) {
    const time = new Date(element.dateTime);
    const text = formatTime(time, element.dataset.format);
    if (element.textContent !== text) element.textContent = text;
    if (element.dataset.format === "age") element.title = formatTime(time, "full");
  }
}

// ---- Updates

const getKey = (node) => (node.nodeType === Node.ELEMENT_NODE && (node.id || node.dataset.key)) || "";

// Changes an element to look like another one. What stays the same keeps its focus, its selection and its input.
function morph(element, wanted) {
  if (element.nodeType !== Node.ELEMENT_NODE) {
    if (element.data !== wanted.data) element.data = wanted.data;
    return;
  }
  if (wanted.hasAttribute("data-keep") || element.isEqualNode(wanted)) return;
  // Users open details, and scripts set styles.
  for (const name of element.getAttributeNames()) {
    if (name !== "open" && !wanted.hasAttribute(name)) element.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (name === "style") element.style.cssText = value;
    else if (element.getAttribute(name) !== value) element.setAttribute(name, value);
  }
  const wantedKeys = new Set(Array.from(wanted.childNodes, getKey));
  const keyed = new Map();
  for (const child of [...element.children]) {
    const key = getKey(child);
    if (key && !wantedKeys.has(key)) child.remove();
    else if (key) keyed.set(key, child);
  }
  let next = element.firstChild;
  for (const child of [...wanted.childNodes]) {
    const key = getKey(child);
    const known = key ? keyed.get(key) : next && !getKey(next) && next;
    keyed.delete(key);
    const isSame = known && known.nodeName === child.nodeName;
    if (isSame && known === next) next = next.nextSibling;
    else element.insertBefore(isSame ? known : child, next);
    if (isSame) morph(known, child);
  }
  while (next) {
    const surplus = next;
    next = next.nextSibling;
    surplus.remove();
  }
}

// `append` gets the elements that add lines to a list. `prepare` can change the new HTML first.
function patch(html, { append, prepare } = {}) {
  const template = document.createElement("template");
  template.innerHTML = html;
  showTimes(template.content);
  prepare?.(template.content);
  for (const part of [...template.content.children]) {
    const target = find(part.id);
    if (target && part.hasAttribute("data-append")) append(target, [...part.children]);
    else if (target) morph(target, part);
  }
}

function openSocket() {
  return new WebSocket(location.href.replace(/^http/, "ws").replace(/#.*/, ""));
}

// Browsers do not say why a WebSocket has ended. If the user has lost access, the page must not stay on the screen.
async function leaveIfRefused() {
  const response = await fetch("icon.svg", { cache: "no-store" }).catch(() => null);
  if (response?.status === 403) location.reload();
}

// Keeps a WebSocket open while the page is visible.
function stayConnected(onMessage, onOpen) {
  let socket = null;
  let delay = 0;
  const showLost = (isLost) => {
    find("connection").textContent = isLost ? "No connection, so this page is outdated. Is wharf console still running? Trying again…" : "";
    document.body.classList.toggle("outdated", isLost);
  };
  const connect = () => {
    if (socket || document.hidden) return;
    socket = openSocket();
    socket.onopen = () => onOpen?.();
    socket.onmessage = (event) => {
      delay = 0;
      showLost(false);
      onMessage(event.data);
    };
    socket.onclose = async () => {
      socket = null;
      if (document.hidden) return;
      // The first attempt usually reaches another controller, so users need not see it.
      showLost(delay > 0);
      setTimeout(connect, delay + 100);
      delay = Math.min(2 * delay + 500, 5000);
      await leaveIfRefused();
    };
  };
  document.addEventListener("visibilitychange", () => (document.hidden ? socket?.close() : connect()));
  connect();
}

// ---- Actions

let noticeTimer = 0;

function showFailure(text) {
  patch('<div id="notice" role="status"><p class="bad"><span></span><button type="button" data-dismiss>Close</button></p></div>');
  find("notice").querySelector("span").textContent = text;
}

function ask(question, answer) {
  const dialog = find("confirm");
  find("question").textContent = question;
  dialog.querySelector(".primary").textContent = answer;
  dialog.returnValue = "";
  dialog.showModal();
  return new Promise((resolve) => dialog.addEventListener("close", () => resolve(dialog.returnValue === "yes"), { once: true }));
}

// Sends a form, and shows the answer unless `isWanted` says that it is outdated.
async function post(action, fields, isWanted = () => true) {
  let response, text;
  try {
    response = await fetch(action, { method: "POST", body: fields });
    text = await response.text();
  } catch {
    return showFailure("No answer, so the result is unknown. Is wharf console still running?");
  }
  const nextPage = response.headers.get("wharf-next-page");
  if (nextPage) return location.assign(nextPage);
  if (!response.headers.get("content-type").startsWith("text/html")) return showFailure(text);
  if (text.startsWith("<!DOCTYPE")) return location.reload();
  if (isWanted()) patch(text);
  clearTimeout(noticeTimer);
  noticeTimer = setTimeout(() => find("notice").querySelector(".good")?.remove(), 8000);
}

document.addEventListener("submit", async (event) => {
  const form = event.target;
  const button = event.submitter ?? form.querySelector("button");
  if (form.getAttribute("method") !== "post") return;
  event.preventDefault();
  if (form.ariaBusy) return;
  // The page can change while the user reads the question. The request is that of the moment of the click.
  const fields = new URLSearchParams(new FormData(form));
  const action = button.getAttribute("formaction") ?? form.getAttribute("action");
  const question = (button.dataset.confirm ?? form.dataset.confirm)?.replace("{replicas}", fields.get("replicas"));
  if (question && !(await ask(question, button.textContent))) return;
  find("notice").replaceChildren();
  form.ariaBusy = "true";
  await post(action, fields);
  form.ariaBusy = null;
  form.dispatchEvent(new CustomEvent("answered"));
  // A field shows the cluster's value again.
  if (form.dataset.confirm) form.reset();
});

document.addEventListener("click", (event) => {
  if (event.target.matches("[data-dismiss]")) event.target.parentElement.remove();
});

showTimes(document);
setInterval(() => showTimes(document, "time[data-format=age]"), 15000);
document.querySelector("nav [aria-current]")?.parentElement.parentElement.scrollTo(document.querySelector("nav [aria-current]").offsetLeft - 80, 0);
if (document.body.hasAttribute("data-live")) stayConnected((html) => patch(html));
