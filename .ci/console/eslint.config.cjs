// eslint's recommended rules, and a few more. The package that lists them is not on conda-forge.
const { builtinRules } = require("eslint/use-at-your-own-risk");

const recommended = [...builtinRules].filter(([, rule]) => rule.meta.docs.recommended);
const markup = ["innerHTML", "outerHTML", "insertAdjacentHTML", "srcdoc"];

module.exports = [{
  rules: {
    ...Object.fromEntries(recommended.map(([name]) => [name, "error"])),
    // TypeScript knows the names that browsers define.
    "no-undef": "off",
    "eqeqeq": "error",
    "max-len": ["error", { code: 100 }],
    "max-lines": ["error", 600],
    "no-eval": "error",
    "no-restricted-properties": ["error", ...markup.map((property) => ({ property }))],
    "no-shadow": "error",
    "no-var": "error",
    "prefer-const": ["error", { destructuring: "all" }],
  },
}];
