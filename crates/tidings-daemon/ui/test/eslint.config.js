import js from "@eslint/js";
import globals from "globals";

/** What would take text for markup, or for a program. */
const MARKUP = ["innerHTML", "outerHTML", "insertAdjacentHTML", "srcdoc"];

export default [
  js.configs.recommended,
  {
    languageOptions: { globals: { ...globals.browser, ...globals.node } },
    rules: {
      eqeqeq: "error",
      "no-eval": "error",
      "no-implied-eval": "error",
      "no-var": "error",
      "prefer-const": "error",
      "no-restricted-properties": [
        "error",
        ...MARKUP.map((property) => ({ property })),
        { object: "document", property: "write" },
      ],
      "max-lines-per-function": ["error", { max: 70, skipComments: true }],
    },
  },
  { files: ["page/screens/*.js"], rules: { "no-restricted-globals": ["error", "document"] } },
];
