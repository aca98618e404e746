// The page for logs: its form, and lines that arrive from several tasks in any order.
"use strict";

const filter = find("filter");
const lines = find("lines");

function showRange() {
  for (const label of filter.querySelectorAll(".between")) label.hidden = filter.elements.range.value !== "between";
}

for (const input of filter.querySelectorAll("[data-for]")) {
  const millis = filter.elements[input.dataset.for];
  if (millis.value) input.value = formatTime(new Date(Number(millis.value)), "full").replace(" ", "T");
  input.addEventListener("change", () => (millis.value = input.value && new Date(input.value).getTime()));
}
filter.elements.range.addEventListener("change", showRange);
showRange();

function addLines(list, added) {
  const isAtEnd = list.scrollHeight - list.scrollTop - list.clientHeight < 40;
  // Both lists are sorted, so one pass from their ends merges them.
  let earlier = list.lastElementChild;
  for (const line of added.reverse()) {
    while (earlier && Number(earlier.dataset.at) > Number(line.dataset.at)) earlier = earlier.previousElementSibling;
    if (earlier) earlier.after(line);
    else list.prepend(line);
  }
  for (let surplus = list.childElementCount - list.dataset.limit; surplus > 0; surplus--) list.firstElementChild.remove();
  if (isAtEnd) list.scrollTop = list.scrollHeight;
}

// A new connection sends the last lines again.
if (lines) stayConnected((html) => patch(html, { append: addLines }), () => lines.replaceChildren());
