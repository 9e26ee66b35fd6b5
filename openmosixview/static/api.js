// Client for the server's API: GET and POST requests, and the stream of live updates.

export class Refusal extends Error {
  constructor(status, error) {
    super(error.message);
    this.status = status;
    this.code = error.code;
  }
}

// Any user can choose the name and the arguments of a process, and they also occur in messages. So every string from
// the server has its invisible characters escaped, as in mtop: one of them could reverse the sentence around it.
const INVISIBLE = /(?!\u200e)[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;
const ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };
const ONE_LINE = new Set(["name", "command", "program", "file"]);
// A left-to-right mark after Hebrew or Arabic letters keeps the numbers and punctuation that follow in their place.
const RIGHT_TO_LEFT_END = /[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\u{10800}-\u{10fff}\u{1e800}-\u{1efff}]+(?:\u200e)?/gu;

function escaped(character) {
  const code = character.codePointAt(0);
  const [prefix, digits] = code < 0x100 ? ["x", 2] : code < 0x10000 ? ["u", 4] : ["U", 8];
  return ESCAPES[character] ?? `\\${prefix}${code.toString(16).padStart(digits, "0")}`;
}

function parse(json) {
  return JSON.parse(json, (key, value) => {
    if (typeof value !== "string" || key === "output") return value; // a program's output has a box of its own
    const visible = value.replace(INVISIBLE, (character) => (character === "\n" && !ONE_LINE.has(key) ? character : escaped(character)));
    return visible.replace(RIGHT_TO_LEFT_END, (word) => (word.endsWith("\u200e") ? word : `${word}\u200e`));
  });
}

async function answer(response) {
  let body = null;
  try {
    body = parse(await response.text());
  } catch {
    body = { error: { code: "bad-answer", message: "The view gave an answer that makes no sense." } };
  }
  if (!response.ok || body.error?.message) throw new Refusal(response.status, body.error ?? { code: "http", message: response.statusText });
  return body;
}

export const GONE = { code: "gone", message: "The view does not answer. Start openmosixview again in its terminal, and open the address it prints." };

export async function get(path) {
  let response;
  try {
    response = await fetch(path, { credentials: "same-origin", cache: "no-store" });
  } catch {
    throw new Refusal(0, GONE);
  }
  return answer(response);
}

export async function post(path, body) {
  let response;
  try {
    response = await fetch(path, {
      method: "POST",
      credentials: "same-origin",
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify(body),
    });
  } catch {
    throw new Refusal(0, GONE);
  }
  return answer(response);
}

// The server sends the topics cluster, loads, events, gain, moves, said, collector and user. This module adds the topic connection.
const listeners = new Map();
const last = new Map();

export function follow(topic, listener) {
  if (!listeners.has(topic)) {
    listeners.set(topic, new Set());
    source?.addEventListener(topic, receive);
  }
  listeners.get(topic).add(listener);
  if (last.has(topic)) listener(last.get(topic));
  return () => listeners.get(topic).delete(listener);
}

export function known(topic) {
  return last.get(topic);
}

// The host name of a node of the running cluster; empty when it is not known.
export function hostName(node) {
  return known("cluster")?.nodes.find((row) => row.node === Number(node))?.name ?? "";
}

function tell(topic, body) {
  last.set(topic, body);
  for (const listener of listeners.get(topic) ?? []) listener(body);
}

function receive(event) {
  tell(event.type, parse(event.data));
}

let source = null;

// Browsers allow six connections per server, so a hidden page closes its event stream.
document.addEventListener("visibilitychange", () => {
  if (!source) return;
  source.close();
  if (!document.hidden) connect();
});

export function disconnect() {
  source?.close();
  source = null;
}

export function connect() {
  source?.close();
  source = new EventSource("/events");
  for (const topic of listeners.keys()) source.addEventListener(topic, receive);
  source.addEventListener("open", () => tell("connection", { state: "open" }));
  source.addEventListener("error", async () => {
    const isClosed = source.readyState === EventSource.CLOSED && !document.hidden;
    tell("connection", { state: "lost", message: GONE.message });
    if (!isClosed) return;
    // The server refused the stream, and a closed EventSource does not reconnect. Find out why, and retry later.
    try {
      await get("/api/runs");
    } catch (refusal) {
      tell("connection", { state: refusal.code === "locked" ? "locked" : "lost", message: refusal.message });
    }
    setTimeout(connect, 5000);
  });
}
