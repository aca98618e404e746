// Keeps a page up to date, and sends its forms. The server sends HTML, whose elements replace those with the same ids.
"use strict";

const find = (id) => document.getElementById(id);
const TUNNEL_HINT = location.protocol === "http:" ? " Is wharf console still running?" : "";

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
  if (unit) return ages.format(Math.trunc(seconds / unit[1]), unit[0]);
  // The clocks of browser and cluster differ a little.
  return seconds > 5 ? "within a minute" : "just now";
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

// The property `id` of a form is its field with that name.
const getKey = (node) => (node.nodeType === Node.ELEMENT_NODE && (node.getAttribute("id") || node.dataset.key)) || "";

// Changes an element to look like another one. What stays the same keeps its focus, its selection and its input.
function morph(element, wanted) {
  if (element.nodeType !== Node.ELEMENT_NODE) {
    if (element.data !== wanted.data) element.data = wanted.data;
    return;
  }
  if (wanted.hasAttribute("data-keep") || element.isEqualNode(wanted)) return;
  // Users open details, and scripts set styles and the focus.
  for (const name of element.getAttributeNames()) {
    if (name !== "open" && name !== "tabindex" && !wanted.hasAttribute(name)) element.removeAttribute(name);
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
  document.dispatchEvent(new CustomEvent("patching", { detail: template.content }));
  const focused = [];
  for (let element = document.activeElement; element; element = element.parentElement) focused.push(element);
  for (const part of [...template.content.children]) {
    const target = find(part.id);
    if (target && part.hasAttribute("data-append")) append(target, [...part.children]);
    else if (target) morph(target, part);
  }
  document.dispatchEvent(new CustomEvent("patched"));
  // A button can disappear because it has worked. The keyboard then continues at its former place.
  const heir = focused.find((element) => element.isConnected);
  if (heir && heir !== document.activeElement) {
    if (heir.tabIndex < 0) heir.tabIndex = -1;
    heir.focus({ preventScroll: true });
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

// Milliseconds without a message after which a page is outdated. The server sends a heartbeat each second.
const MAX_SILENCE = 4000;
// Milliseconds without a quorum or a message after which another controller is tried.
const RECONNECT_AFTER = 10000;

// Keeps a WebSocket open while the page is visible. Returns a function that opens another one, for a new address.
function stayConnected(onMessage, onOpen) {
  const NO_CONNECTION = `No connection, so this page is outdated.${TUNNEL_HINT} Trying again…`;
  const NO_QUORUM = "This controller reaches no majority of the controllers, so this page may be outdated.";
  let socket = null;
  let delay = 0;
  let hasQuorum = true;
  let silenceTimer = 0;
  let reconnectTimer = 0;
  const showOutdated = (text) => {
    if (find("connection").textContent !== text) find("connection").textContent = text;
    document.body.classList.toggle("outdated", text !== "");
  };
  const expectMessage = () => {
    clearTimeout(silenceTimer);
    silenceTimer = setTimeout(() => document.hidden || showOutdated(NO_CONNECTION), MAX_SILENCE);
  };
  const postponeReconnect = () => {
    clearTimeout(reconnectTimer);
    reconnectTimer = setTimeout(reconnect, RECONNECT_AFTER);
  };
  const connect = () => {
    if (socket || document.hidden) return;
    socket = openSocket();
    postponeReconnect();
    socket.onopen = () => onOpen?.();
    socket.onmessage = ({ data }) => {
      const isHeartbeat = data === "alive" || data === "no-quorum";
      if (isHeartbeat) hasQuorum = data === "alive";
      delay = 0;
      expectMessage();
      if (hasQuorum) postponeReconnect();
      showOutdated(hasQuorum ? "" : NO_QUORUM);
      if (!isHeartbeat) onMessage(data);
    };
    socket.onclose = async () => {
      socket = null;
      clearTimeout(reconnectTimer);
      if (document.hidden) return;
      // The first attempt usually reaches another controller, so users need not see it.
      if (delay > 0) showOutdated(NO_CONNECTION);
      setTimeout(connect, delay + 100);
      delay = Math.min(2 * delay + 500, 5000);
      await leaveIfRefused();
    };
  };
  // It does not wait for the end of the old connection, whose machine may be cut off.
  const reconnect = () => {
    if (socket) socket.onopen = socket.onmessage = socket.onclose = null;
    socket?.close();
    socket = null;
    connect();
  };
  document.addEventListener("visibilitychange", () => {
    expectMessage();
    reconnect();
  });
  expectMessage();
  connect();
  return reconnect;
}

// ---- Actions

let noticeTimer = 0;

function showFailure(text) {
  patch('<div id="notice" role="status"><p class="bad"><span></span><button type="button" data-dismiss>Close</button></p></div>');
  find("notice").querySelector("span").textContent = text;
}

// With `name`, the user has to type that first.
function ask(question, answer, name) {
  const dialog = find("confirm");
  const [yes, input] = [dialog.querySelector(".primary"), dialog.querySelector("input")];
  find("question").textContent = question;
  find("proof").hidden = !name;
  find("proof").firstElementChild.textContent = `To confirm, type ${name}`;
  yes.textContent = answer;
  yes.disabled = Boolean(name);
  yes.classList.toggle("danger", Boolean(name));
  input.value = "";
  input.oninput = () => (yes.disabled = input.value.trim() !== name);
  // Enter would press the first button, which cancels.
  input.onkeydown = (event) => {
    if (event.key !== "Enter") return;
    event.preventDefault();
    yes.click();
  };
  dialog.returnValue = "";
  dialog.showModal();
  if (name) input.focus();
  return new Promise((resolve) => dialog.addEventListener("close", () => resolve(dialog.returnValue === "yes"), { once: true }));
}

// Sends a form, and shows the answer unless `isWanted` says that it is outdated. Returns true if it is no refusal.
async function post(action, fields, isWanted = () => true) {
  let response, text;
  try {
    response = await fetch(action, { method: "POST", body: fields });
    text = await response.text();
  } catch {
    return showFailure(`No answer, so the result is unknown.${TUNNEL_HINT}`);
  }
  const nextPage = response.headers.get("wharf-next-page");
  if (nextPage) {
    document.body.toggleAttribute("data-leaving", true);
    return location.assign(nextPage);
  }
  if (!response.headers.get("content-type").startsWith("text/html")) return showFailure(text);
  if (text.startsWith("<!DOCTYPE")) return location.reload();
  if (isWanted()) patch(text);
  clearTimeout(noticeTimer);
  noticeTimer = setTimeout(() => find("notice").querySelector(".good")?.remove(), 8000);
  return response.ok;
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
  const isTaken = form.dataset.taken?.split(" ").includes(fields.get("name").trim());
  const question = (button.dataset.confirm ?? form.dataset.confirm)?.replace(/\{(\w+)\}/g, (text, name) => fields.get(name) ?? text);
  const typed = form.hasAttribute("data-type-name") && fields.get("name");
  const warning = isTaken ? ` ${form.dataset.takenWarning}` : "";
  if (question && !(await ask(question + warning, button.textContent, typed))) return;
  if (typed) fields.set("typed", typed);
  find("notice").replaceChildren();
  const refusal = form.querySelector("#refusal");
  refusal?.replaceChildren();
  form.ariaBusy = "true";
  const isDone = await post(action, fields);
  // A long error would cover the form that the user has to correct.
  if (refusal && !isDone) {
    refusal.textContent = find("notice").querySelector(".bad span")?.textContent ?? "";
    find("notice").replaceChildren();
  }
  form.ariaBusy = null;
  form.dispatchEvent(new CustomEvent("answered"));
  // A field shows the cluster's value again. Longer input stays after a refusal, so that the user can correct it.
  if (form.hasAttribute("data-reset") ? isDone : form.dataset.confirm) form.reset();
});

document.addEventListener("click", (event) => {
  if (event.target.matches("[data-dismiss]")) (event.target.closest(".undo") ?? event.target.parentElement).remove();
});

// Sends the forms that load a part of the page, each time that their version changes.
const loadedVersions = new Map();
function loadParts() {
  for (const form of document.querySelectorAll("form[data-load]")) {
    const version = form.dataset.load;
    if (loadedVersions.get(form.id) === version) continue;
    loadedVersions.set(form.id, version);
    post(form.getAttribute("action"), new URLSearchParams(new FormData(form)), () => form.dataset.load === version);
  }
}

// ---- Finding

let finding = Promise.resolve();

// One request runs at a time, and only for the latest text.
function updateResults() {
  const name = find("wanted").value;
  const isLatest = () => name === find("wanted").value;
  finding = finding.then(async () => {
    if (!isLatest()) return;
    // The dialog would hide the notice with the reason.
    if (!(await post("find", new URLSearchParams({ name }), isLatest))) find("finder").close();
  });
}

function openFinder() {
  find("finder").showModal();
  find("wanted").select();
  updateResults();
}

find("open-finder")?.addEventListener("click", openFinder);
find("wanted").addEventListener("input", updateResults);
find("finder").addEventListener("click", (event) => event.target === find("finder") && find("finder").close());
find("finder").addEventListener("keydown", async (event) => {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (step) {
    event.preventDefault();
    const stops = [find("wanted"), ...find("results").querySelectorAll("a")];
    stops.at((stops.indexOf(event.target) + step) % stops.length).focus();
  } else if (event.key === "Enter" && event.target === find("wanted") && !event.isComposing) {
    event.preventDefault();
    await finding;
    if (find("finder").open) find("results").querySelector("a")?.click();
  }
});
document.addEventListener("keydown", (event) => {
  const isShortcut = event.ctrlKey || event.metaKey ? event.key === "k" : event.key === "/";
  if (!isShortcut || !find("open-finder") || event.target.closest("input, textarea, select, dialog")) return;
  event.preventDefault();
  openFinder();
});

// Keeps the page up to date. The server applies the filter of its lists, which is a part of its address.
function goLive() {
  const reconnect = stayConnected((html) => {
    patch(html);
    loadParts();
  });
  let filterTimer = 0;
  document.addEventListener("input", ({ target }) => {
    if (target.id !== "narrow-down") return;
    clearTimeout(filterTimer);
    filterTimer = setTimeout(() => {
      history.replaceState(null, "", target.value ? `?${new URLSearchParams({ filter: target.value })}` : location.pathname);
      reconnect();
    }, 150);
  });
  loadParts();
}

// An address can name a section of another tab of the stack. Only the browser knows that part of the address.
function followAnchor() {
  const anchor = location.hash.slice(1);
  if (!anchor || find(anchor)) return;
  const name = anchor.replace(/-\d+$/, "");
  const tab = [...document.querySelectorAll("#tabs a")].find((link) => link.dataset.anchors.split(" ").includes(name));
  if (tab && !tab.ariaCurrent) location.replace(tab.href + location.hash);
}

followAnchor();
addEventListener("hashchange", followAnchor);
showTimes(document);
setInterval(() => showTimes(document, "time[data-format=age]"), 15000);
find("open-menu")?.addEventListener("click", ({ target }) => (target.ariaExpanded = String(target.ariaExpanded !== "true")));
// The first press of Tab leads into the content, and not through the navigation.
if (!location.hash && document.activeElement === document.body) find("main").focus({ preventScroll: true });
if (document.body.hasAttribute("data-live")) goLive();
