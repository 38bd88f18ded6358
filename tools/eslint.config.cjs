// The configuration of ESLint, which scripts/lint.sh installs and runs on the status page's scripts.
const js = require("@eslint/js");
const globals = require("globals");

// Every script that isn't in this list is checked.
const unchecked = ["format", "keys", "lookup", "page", "plot", "resolve", "routes", "scan", "traffic"];

module.exports = [
  { ignores: unchecked.map((name) => `internal/control/page/${name}.js`) },
  js.configs.recommended,
  { languageOptions: { globals: globals.browser } },
];
