/** Decides which shared keys the Keys screen asks for: one page of a folder, or of the results of a search. */

/** @import { App } from "./main.js" */

/**
 * @typedef ListingRequest
 * @property {string} folder a prefix that is empty or ends with a slash
 * @property {string} search the words to find in the whole store; `folder` is empty if there are any
 * @property {string} start the name at which the page begins
 */

const PAGE_LENGTH = 500;
/** The agent refuses more words. */
const MAX_SEARCH_WORDS = 16;

/** @type {(app: App) => ListingRequest} */
export function currentListingRequest(app) {
  const { find = "", folder = "" } = app.route.params;
  const search = find.split(/\s+/).filter(Boolean).slice(0, MAX_SEARCH_WORDS).join(" ");
  const firstPage = { folder: search ? "" : folder, search, start: "" };
  /** @type {ListingRequest | undefined} */
  const page = app.uiState.sharedPage;
  if (page?.folder !== firstPage.folder || page.search !== search) app.uiState.sharedPage = firstPage;
  return app.uiState.sharedPage;
}

/** @type {(app: App, start: string) => void} */
export function turnToPage(app, start) {
  app.uiState.sharedPage = { ...currentListingRequest(app), start };
  app.redraw();
}

/** @param {ListingRequest} request */
export function listingPath({ folder, search, start }) {
  const params = Object.entries({ prefix: folder, separator: search ? "" : "/", search, start, limit: String(PAGE_LENGTH) });
  return `v1/shared?${new URLSearchParams(params.filter(([, value]) => value))}`;
}
