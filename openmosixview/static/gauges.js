// Small pictures of a percentage: a bar for its present value, and a graph for its last minutes.

import { attribute, h, s } from "./dom.js";

export function bar(label, kind = "") {
  const fill = h("span", { class: "fill" });
  const element = h("span", { class: `track ${kind}`, role: "meter", "aria-valuemin": "0", "aria-valuemax": "100", "aria-label": label }, fill);
  return {
    element,
    set(percent, isHigh = false) {
      attribute(element, "aria-valuenow", percent);
      fill.style.transform = `scaleX(${Math.min(100, percent) / 100})`;
      fill.classList.toggle("high", isHigh);
    },
  };
}

// The newest of `steps` values is at the right edge. The full height is 100 %.
export function sparkline(label) {
  const area = s("path", { class: "area" });
  const line = s("path", { class: "line" });
  const element = s("svg", { class: "spark", viewBox: "0 -4 100 108", preserveAspectRatio: "none", role: "img", "aria-label": label }, area, line);
  return {
    element,
    set(values, steps) {
      const x = (index) => ((100 * (steps - values.length + index)) / (steps - 1)).toFixed(1);
      const points = values.map((value, index) => `${x(index)},${100 - Math.round(Math.min(100, value))}`).join(" ");
      attribute(line, "d", points ? `M${points}` : "");
      attribute(area, "d", points ? `M${points} V104 H${x(0)} Z` : "");
    },
  };
}
