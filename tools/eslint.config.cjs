// The configuration of ESLint, which scripts/lint.sh installs and runs on the status page's scripts.
const js = require("@eslint/js");
const globals = require("globals");

module.exports = [js.configs.recommended, { languageOptions: { globals: globals.browser } }];
