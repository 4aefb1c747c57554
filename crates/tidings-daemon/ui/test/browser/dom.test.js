/** Tests the virtual DOM in a real browser. */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { cleanUpAll, launchBrowser, servePage } from "../harness.js";
import { createMockAgent } from "../mock-agent.js";

/** @type {import("playwright-core").Page} */
let page;

before(async () => {
  const url = await servePage(createMockAgent({ nodes: 1 }).handleRequest);
  page = await (await launchBrowser()).newPage();
  await page.goto(`${url}/ui/RELEASE/icon.svg`);
  await page.goto(url);
  // The page itself renders into the body, so the tests use a separate container.
  await page.evaluate(`import("/ui/RELEASE/dom.js").then((dom) => {
    window.place = document.createElement("div");
    document.documentElement.append(place);
    window.h = dom.h;
    window.show = (...parts) => (dom.patchChildren(place, parts), place.textContent);
  })`);
});
after(cleanUpAll);

/**
 * Runs a script in the page and returns its result.
 * @param {string} script
 */
const runInPage = (script) => page.evaluate(`(() => { ${script} })()`);

test("text that looks like markup is inserted as plain text", async () => {
  const text = "<script>alert(1)</script><img src=x onerror=alert(1)>";
  assert.equal(await runInPage(`return show(h("p", { title: ${JSON.stringify(text)} }, ${JSON.stringify(text)}))`), text);
  assert.equal(await runInPage("return place.querySelectorAll('*').length"), 1);
});

test("keyed elements are reused when siblings are added or removed", async () => {
  const renderListScript = (/** @type {string} */ names) =>
    `show(h("ul", null, [...${JSON.stringify(names)}].map((name) => h("li", { key: name }, name))));`;
  await runInPage(`${renderListScript("abc")} for (const one of place.querySelectorAll("li")) one.was = one.textContent;`);
  const originalTexts = (/** @type {string} */ names) =>
    runInPage(`${renderListScript(names)} return [...place.querySelectorAll("li")].map((one) => one.was ?? "new")`);
  assert.deepEqual(await originalTexts("cxa"), ["c", "new", "a"]);
  assert.deepEqual(await originalTexts("a"), ["a"]);
  assert.deepEqual(await originalTexts(""), []);
});

test("an input keeps its focus and text when an element is inserted before it", async () => {
  const renderScript = `show(more && h("p", null, "more"), h("input", { key: "field", value: text, oninput: (event) => { text = event.target.value; } }));`;
  await runInPage(`window.more = false; window.text = ""; ${renderScript} place.querySelector("input").focus();`);
  await page.keyboard.type("typed");
  await runInPage(`more = true; ${renderScript}`);
  assert.deepEqual(await runInPage("return [document.activeElement.tagName, document.activeElement.value, text]"), [
    "INPUT",
    "typed",
    "typed",
  ]);
});

test("an input keeps its focus when an element before it is removed", async () => {
  const renderScript = `show(h("h1", null, "title"), more && h("p", null, "more"), h("form", { key: "form" }, h("input")), h("p", null, "foot"));`;
  await runInPage(`window.more = true; ${renderScript} place.querySelector("input").focus();`);
  await runInPage(`more = false; ${renderScript}`);
  await page.keyboard.type("typed");
  assert.deepEqual(await runInPage("return [place.querySelector('input').value, place.textContent]"), ["typed", "titlefoot"]);
});

test("attributes, styles and listeners that are no longer described are removed", async () => {
  await runInPage(
    `window.clicks = 0; show(h("button", { title: "t", disabled: false, style: { color: "red" }, onclick: () => clicks++ }, "a", 1, null, false));`,
  );
  await runInPage(`place.firstChild.click(); show(h("button", null, "b")); place.firstChild.click();`);
  assert.deepEqual(await runInPage("return [clicks, place.innerHTML]"), [1, '<button style="">b</button>']);
});

test("elements inside an svg element are created in the SVG namespace", async () => {
  await runInPage(`show(h("svg", null, h("g", null, h("path", { d: "M0 0" }))), h("p", null, "text"));`);
  assert.deepEqual(await runInPage("return [...place.querySelectorAll('*')].map((one) => one.namespaceURI.slice(-3))"), [
    "svg",
    "svg",
    "svg",
    "tml",
  ]);
});

test("control and text direction characters are shown as escapes", async () => {
  const text = JSON.stringify("é\u001b\u202e\t\r\n");
  const expected = "é\\u{1b}\\u{202e}\t\r\n";
  assert.equal(await runInPage(`return show(h("p", { title: ${text} }, ${text}))`), expected);
  assert.equal(await runInPage("return place.firstChild.title"), expected);
});
