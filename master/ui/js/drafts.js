// Texts that the user has typed and not saved. They outlast their editor and the session, but not the page: they may hold
// a Secret, so they are in no storage of the browser.
import { signal } from "../vendor/preact.js";

const drafts = signal(new Map());

addEventListener("beforeunload", (event) => drafts.value.size > 0 && event.preventDefault());

/** {text, base}, where `base` is the text that the user began with; undefined if there is no draft of that title. */
export function draftOf(title) {
  return drafts.value.get(title);
}

/** A text that equals its base is no draft. */
export function keepDraft(title, text, base) {
  if (text === base) discardDraft(title);
  else drafts.value = new Map(drafts.value).set(title, { text, base });
}

export function discardDraft(title) {
  drafts.value = new Map([...drafts.value].filter(([other]) => other !== title));
}

export function draftTitles() {
  return [...drafts.value.keys()];
}

export function discardDrafts() {
  drafts.value = new Map();
}
