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
  return hours ? `${hours}:${String(minutes).padStart(2, "0")}:${rest}` : `${minutes}:${rest}`;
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
