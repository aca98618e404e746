// Shows the values of a graph under the pointer.
"use strict";

const reading = document.body.appendChild(Object.assign(document.createElement("div"), { id: "reading", hidden: true, ariaHidden: "true" }));
const hairline = document.body.appendChild(Object.assign(document.createElement("div"), { id: "hairline", hidden: true }));

function showReading({ target, clientX }) {
  const plot = target.closest?.(".plot svg");
  reading.hidden = hairline.hidden = !plot;
  if (!plot) return;
  const [since, step, steps] = [plot.dataset.since, plot.dataset.step, plot.dataset.steps].map(Number);
  const box = plot.getBoundingClientRect();
  const index = Math.max(0, Math.min(steps - 1, Math.floor(((clientX - box.left) / box.width) * steps)));
  const addLine = (textContent, className = "") => reading.append(Object.assign(document.createElement("div"), { textContent, className }));
  reading.replaceChildren();
  addLine(formatTime(new Date(since + index * step), "weekday"), "muted");
  for (const line of plot.closest(".graph").querySelectorAll("[data-values]")) {
    addLine(`${line.dataset.name}: ${line.dataset.values.split("|")[index] || "no value"}`, line.className);
  }
  for (const mark of [...plot.querySelectorAll(`[data-index="${index}"]`)].slice(0, 4)) addLine(mark.textContent, "muted");
  const x = box.left + ((index + 0.5) / steps) * box.width;
  const left = x + 12 + reading.offsetWidth < document.documentElement.clientWidth ? x + 12 : Math.max(0, x - 12 - reading.offsetWidth);
  Object.assign(reading.style, { left: `${left}px`, top: `${box.top}px` });
  Object.assign(hairline.style, { left: `${x}px`, top: `${box.top}px`, height: `${box.height}px` });
}

document.addEventListener("pointermove", showReading);
document.addEventListener("pointerdown", showReading);
document.addEventListener("scroll", () => (reading.hidden = hairline.hidden = true));
