import js from "@eslint/js";
import globals from "globals";

/** These properties are forbidden, because they would interpret text as markup or script. */
const HTML_INJECTION_PROPERTIES = ["innerHTML", "outerHTML", "insertAdjacentHTML", "srcdoc"];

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
        ...HTML_INJECTION_PROPERTIES.map((property) => ({ property })),
        { object: "document", property: "write" },
      ],
      "max-lines-per-function": ["error", { max: 70, skipComments: true }],
    },
  },
  { files: ["page/screens/*.js"], rules: { "no-restricted-globals": ["error", "document"] } },
];
