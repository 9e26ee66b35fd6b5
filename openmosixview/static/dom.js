// Helpers to build DOM elements. Untrusted text is always set as text, never as markup.

export function h(tag, props = {}, ...children) {
  return fill(document.createElement(tag), props, children);
}

const SVG = "http://www.w3.org/2000/svg";

export function s(tag, props = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), props, children);
}

function fill(element, props, children) {
  for (const [name, value] of Object.entries(props)) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name === "class") element.setAttribute("class", value);
    else if (name === "value") element.value = value;
    else element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false));
  return element;
}

// Set the text only if it differs, to avoid needless layout and repeated screen reader announcements.
export function text(element, value) {
  const words = String(value);
  if (element.textContent !== words) element.textContent = words;
}

// Like `text`, but what stands between backticks is set as code.
export function textWithCode(element, value) {
  if (element.dataset.text === value) return;
  element.dataset.text = value;
  replace(element, value.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part)));
}

export function attribute(element, name, value) {
  if (value === null || value === false) element.removeAttribute(name);
  else if (element.getAttribute(name) !== String(value)) element.setAttribute(name, value);
}

const ICONS = {
  good: "M8 12.5l3 3 5-6.5M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18",
  bad: "M12 7.5v5.5M12 16v.5M8.3 3h7.4L21 8.3v7.4L15.7 21H8.3L3 15.7V8.3z",
  warning: "M12 10v4M12 17v.3M12 3.5l9.5 16.5h-19z",
  note: "M12 11v5.5M12 7.5v.5M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18",
  pulse: "M3 12h4l3-7 4 14 3-7h4",
  plus: "M12 5v14M5 12h14",
  run: "M5 4l14 8-14 8z",
  save: "M5 4h11l3 3v13H5zM8 4v5h7V4M8 20v-6h8v6",
  list: "M4 6h16M4 12h16M4 18h16",
  bars: "M4 6h9M9 12h11M6 18h8",
  chart: "M4 20V4M4 20h16M7 15l4-5 3 3 5-7",
  help: "M9 9a3 3 0 1 1 4 3c-1 .5-1 1-1 2M12 17.5v.5M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18",
  nodes: "M4 4h16v6H4zM4 14h16v6H4zM7.5 7h.5M7.5 17h.5",
  settings: "M4 7h9M17 7h3M4 17h3M11 17h9M15 5a2 2 0 1 0 0 4 2 2 0 0 0 0-4M9 15a2 2 0 1 0 0 4 2 2 0 0 0 0-4",
  close: "M6 6l12 12M18 6L6 18",
  copy: "M9 9h10v11H9zM5 15V4h10",
  print: "M7 9V3h10v6M7 17H4v-7h16v7h-3M7 14h10v7H7z",
  clock: "M12 7v5l3 2M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18",
  picture: "M12 5a2 2 0 1 0 0 .1M6 18a2 2 0 1 0 0 .1M18 18a2 2 0 1 0 0 .1M11 7l-4 9M13 7l4 9M8 18h8",
};

export function icon(name) {
  return s("svg", { class: "icon", viewBox: "0 0 24 24", "aria-hidden": "true" }, s("path", { d: ICONS[name] }));
}

export function replace(parent, ...children) {
  parent.replaceChildren(...children.flat(Infinity).filter(Boolean));
}
