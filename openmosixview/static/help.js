// The help page. Its text is in help.html.

import { startShell } from "./shell.js";

startShell();
