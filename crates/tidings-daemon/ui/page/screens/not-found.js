/** What an address shows that names no screen. */

import { h } from "../dom.js";
import { title } from "../components.js";

export const needs = () => [];

export const show = () => [title(["There is no such page."]), h("p", null, h("a", { href: "#/" }, "Overview"))];
