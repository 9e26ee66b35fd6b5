// Collects the stays of jobs on nodes from the homes that have any, and converts their times to this page's clock.

import { follow, get, known } from "./api.js";

const HOMES_ASKED = 8;
const KEPT_PER_HOME = 6000;
const homes = new Map();
let events = [];
follow("events", (news) => (events = news));

// In seconds. Unlike performance.now, it goes on while the machine sleeps.
export const clock = () => Date.now() / 1000;

// This node, then the homes with the latest moves and starts, then those with jobs away.
function activeHomes() {
  const { nodes, own_node } = known("cluster");
  const up = new Set(nodes.filter((row) => row.up).map((row) => row.node));
  const active = [...events.map((event) => event.home), ...nodes.filter((row) => row.away).map((row) => row.node)];
  return [...new Set([own_node, ...active.filter((node) => up.has(node))])];
}

async function update(node) {
  let home = homes.get(node) ?? { life: "", serial: 0 };
  for (let hasMore = true; hasMore; ) {
    const page = await get(`/api/timeline?home=${node}&life=${encodeURIComponent(home.life)}&after=${home.serial}`);
    if (page.life !== home.life) homes.set(node, (home = { life: page.life, offset: Infinity, stays: new Map() }));
    home.offset = Math.min(home.offset, clock() - page.now); // the fastest answer tells it best
    home.serial = page.serial;
    home.heard = page.now;
    for (const stay of page.stays) home.stays.set(`${stay.pid} ${stay.began}`, { ...stay, user: page.users[stay.uid] });
    hasMore = page.has_more;
  }
  for (const [key, stay] of home.stays) {
    if (home.stays.size <= KEPT_PER_HOME) break;
    if (stay.ended !== null) home.stays.delete(key);
  }
}

// Returns all known stays by their beginning, and a sentence for each part that is missing.
// A stay that lasts has the end Infinity; if its home no longer answers, it is shown up to the last answer.
export async function fetchStays() {
  const active = activeHomes();
  const answered = new Set();
  const gaps = active.length > HOMES_ASKED ? [`Only the jobs of ${HOMES_ASKED} of ${active.length} homes are shown.`] : [];
  const refused = new Map(); // the nodes, by the message
  const ask = (node) => update(node).then(() => answered.add(node), ({ message }) => refused.set(message, [...(refused.get(message) ?? []), node]));
  await Promise.all(active.slice(0, HOMES_ASKED).map(ask));
  for (const [message, nodes] of refused) gaps.push(`The jobs of ${nodes.length > 1 ? "nodes" : "node"} ${nodes.sort((one, other) => one - other).join(", ")} are missing. ${message}`);
  const stays = [...homes].flatMap(([node, { stays, offset, heard }]) =>
    [...stays].map(([key, stay]) => ({
      ...stay,
      key: `${node} ${key}`,
      home: node,
      node: stay.node || node,
      began: stay.began + offset,
      ended: (stay.ended ?? (answered.has(node) ? Infinity : heard)) + offset,
    })),
  );
  return { stays: stays.sort((one, other) => one.began - other.began), gaps: gaps.sort() };
}

// The last part of the file's path, or the program where the file is unknown or another user's.
export function labelOf(stay) {
  return stay.file.split("/").at(-1) || stay.program;
}

export function seconds(value) {
  return value < 100 ? `${value.toFixed(value < 10 ? 2 : 1)} s` : `${Math.floor(value / 60)} min ${Math.floor(value % 60)} s`;
}

export const HOW = { started: "at home", placed: "started away", moved: "moved", returned: "came home" };
