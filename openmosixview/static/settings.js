// User preferences, stored in the browser's localStorage by "More > Save settings".

const NAME = "openmosixview";
const DEFAULTS = { ssh: true, user: "root", statusbar: true };

function stored() {
  try {
    const found = JSON.parse(localStorage.getItem(NAME) ?? "{}");
    return { ...DEFAULTS, ...(typeof found === "object" ? found : {}) };
  } catch {
    return { ...DEFAULTS };
  }
}

export const settings = stored();

export function save() {
  localStorage.setItem(NAME, JSON.stringify(settings));
}

// Build the command line that the user can copy to run `command` on another node.
export function onNode(address, command, options = "") {
  if (!settings.ssh) return command || "";
  const user = /^[A-Za-z0-9._-]{1,64}$/.test(settings.user) ? settings.user : "root";
  const words = ["ssh", options, `${user}@${address}`, command].filter(Boolean);
  return words.join(" ");
}
