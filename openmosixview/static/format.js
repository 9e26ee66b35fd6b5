// Formatting of sizes, times and states for display.

export function bytes(value) {
  if (value < 1024) return `${value} B`;
  const units = ["kB", "MB", "GB", "TB"];
  let size = value;
  let unit = "B";
  for (const next of units) {
    if (size < 1000) break;
    size /= 1024;
    unit = next;
  }
  return `${size < 10 ? size.toFixed(1) : Math.round(size)} ${unit}`;
}

export function megabytes(value) {
  return `${Math.round(value / (1 << 20)).toLocaleString("en")} MB`;
}

export function duration(seconds) {
  const whole = Math.floor(seconds);
  const hours = Math.floor(whole / 3600);
  const minutes = Math.floor((whole % 3600) / 60);
  const rest = String(whole % 60).padStart(2, "0");
  const tenths = Math.floor(10 * seconds) % 10; // many compilers use less than a second
  return hours ? `${hours}:${String(minutes).padStart(2, "0")}:${rest}` : `${minutes}:${rest}.${tenths}`;
}

export function moment(seconds, withDate = true) {
  const date = new Date(seconds * 1000);
  const pad = (number) => String(number).padStart(2, "0");
  const clock = `${pad(date.getHours())}:${pad(date.getMinutes())}:${pad(date.getSeconds())}`;
  return withDate ? `${date.getFullYear()}-${pad(date.getMonth() + 1)}-${pad(date.getDate())} ${clock}` : clock;
}

export function status(run) {
  if (run.is_running) return "running";
  if (run.message) return run.message;
  return run.status < 0 ? `ended by signal ${-run.status}` : `exit status ${run.status}`;
}

// "Node 2 (alpha)", or "Node 2" for a row without a host name.
export function nodeTitle({ node, name }) {
  return name ? `Node ${node} (${name})` : `Node ${node}`;
}

// 100% is one runnable process for each CPU.
export function loadOf(row) {
  return row.up ? `${Math.round(100 * row.busy)}%` : "–";
}

export function stateOf(row) {
  if (!row.up) return row.state === "left" ? "left" : "down";
  return row.state === "suspect" ? "doubtful" : row.stopped ? "stopped" : "up";
}

// The states and switches of a node that is up. A node that is drained, or lent and in use, also reports "block".
export function nodeMarks(row) {
  const waiting = row.waiting.reduce((sum, jobs) => sum + jobs.count, 0);
  const flags = row.flags.filter((flag) => flag !== "block" || !(row.drained || row.owner_active));
  const lent = row.owner_active ? "lent, in use" : row.lent && "lent";
  return [row.drained && "drained", lent, row.problems.length && "unable to take jobs", waiting && `${waiting} waiting`, ...flags].filter(Boolean);
}

// "1 job", "1,200 jobs".
export function counted(number, noun) {
  return `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;
}

export function roughly(seconds) {
  if (seconds < 60) return `${Math.floor(seconds)} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  return seconds < 2 * 86400 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86400)} days`;
}

export function ago(seconds) {
  return seconds < 5 ? "now" : `${roughly(seconds)} ago`;
}

// In hours, as in mosctl report, once there is one.
export function cpuTime(seconds) {
  if (seconds < 3600) return roughly(seconds);
  return `${(seconds / 3600).toLocaleString("en", { maximumFractionDigits: seconds < 360000 ? 1 : 0 })} h`;
}

// Whether only its user can have the job recovered.
export const needsConsent = (row) => row.why_lost_code === "recovery-inexact";

// What the loss of its host would do to a job that is away; empty if its home does not say.
export function lossOf(row) {
  if (row.repeat_s !== null) return `would repeat ${roughly(row.repeat_s)} of work`;
  if (needsConsent(row)) return `would wait for "mosctl recover --inexact ${row.pid}": ${row.why_lost}`;
  return row.why_lost ? `would be lost: ${row.why_lost}` : "";
}
