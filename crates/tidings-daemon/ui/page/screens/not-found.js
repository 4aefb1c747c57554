/** Implements the screen that is shown when the URL names no known screen. */

import { renderHeadline } from "../components.js";
import { h } from "../dom.js";

export const requiredFeeds = () => [];

export const render = () => [renderHeadline(["Page not found."]), h("p", null, h("a", { href: "#/" }, "Overview"))];
