import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { browser, endAll, pageOf } from "../harness.js";
import { invent } from "../mock-agent.js";

/** @type {import("playwright-core").Page} */
let page;

before(async () => {
  const url = await pageOf(invent({ nodes: 1 }).answer);
  page = await (await browser()).newPage();
  await page.goto(`${url}/ui/RELEASE/icon.svg`);
  await page.goto(url);
  // The page itself draws into the body; this has a place of its own.
  await page.evaluate(`import("/ui/RELEASE/dom.js").then((dom) => {
    window.place = document.createElement("div");
    document.documentElement.append(place);
    window.h = dom.h;
    window.show = (...parts) => (dom.draw(place, parts), place.textContent);
  })`);
});
after(endAll);

/** Runs a text in the page. @param {string} text */
const run = (text) => page.evaluate(`(() => { ${text} })()`);

test("text is text, whatever it says", async () => {
  const text = "<script>alert(1)</script><img src=x onerror=alert(1)>";
  assert.equal(await run(`return show(h("p", { title: ${JSON.stringify(text)} }, ${JSON.stringify(text)}))`), text);
  assert.equal(await run("return place.querySelectorAll('*').length"), 1);
});

test("elements stay the same when others come and go", async () => {
  const list = (/** @type {string} */ names) =>
    `show(h("ul", null, [...${JSON.stringify(names)}].map((name) => h("li", { key: name }, name))));`;
  await run(`${list("abc")} for (const one of place.querySelectorAll("li")) one.was = one.textContent;`);
  const was = (/** @type {string} */ names) =>
    run(`${list(names)} return [...place.querySelectorAll("li")].map((one) => one.was ?? "new")`);
  assert.deepEqual(await was("cxa"), ["c", "new", "a"]);
  assert.deepEqual(await was("a"), ["a"]);
  assert.deepEqual(await was(""), []);
});

test("a field keeps its focus and what is typed", async () => {
  const show = `show(more && h("p", null, "more"), h("input", { key: "field", value: text, oninput: (event) => { text = event.target.value; } }));`;
  await run(`window.more = false; window.text = ""; ${show} place.querySelector("input").focus();`);
  await page.keyboard.type("typed");
  await run(`more = true; ${show}`);
  assert.deepEqual(await run("return [document.activeElement.tagName, document.activeElement.value, text]"), [
    "INPUT",
    "typed",
    "typed",
  ]);
});

test("a field keeps its focus when what stands before it goes", async () => {
  const show = `show(h("h1", null, "title"), more && h("p", null, "more"), h("form", { key: "form" }, h("input")), h("p", null, "foot"));`;
  await run(`window.more = true; ${show} place.querySelector("input").focus();`);
  await run(`more = false; ${show}`);
  await page.keyboard.type("typed");
  assert.deepEqual(await run("return [place.querySelector('input').value, place.textContent]"), ["typed", "titlefoot"]);
});

test("what is no longer said is taken away", async () => {
  await run(
    `window.clicks = 0; show(h("button", { title: "t", disabled: false, style: { color: "red" }, onclick: () => clicks++ }, "a", 1, null, false));`,
  );
  await run(`place.firstChild.click(); show(h("button", null, "b")); place.firstChild.click();`);
  assert.deepEqual(await run("return [clicks, place.innerHTML]"), [1, '<button style="">b</button>']);
});

test("drawings are SVG", async () => {
  await run(`show(h("svg", null, h("g", null, h("path", { d: "M0 0" }))), h("p", null, "text"));`);
  assert.deepEqual(await run("return [...place.querySelectorAll('*')].map((one) => one.namespaceURI.slice(-3))"), [
    "svg",
    "svg",
    "svg",
    "tml",
  ]);
});
