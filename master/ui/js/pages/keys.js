// Keys that work on every page. They do nothing while somebody types.
import { html, useEffect, useState } from "../../vendor/preact.js";
import { kinds } from "../kinds.js";
import { ask } from "../parts/dialog.js";
import { useVisible, visible } from "../parts/link.js";
import { go, link, linkToList } from "../route.js";

const PAGES = [["overview", []], ...["data", "cluster", "alerts", "checklist", "workloads", "events", "kinds"].map((name) => [name, [name]])];
const HELP = [
  ["/", "filter the list"],
  [":", "go to a kind: pods, deploy, svc"],
  ["j k ↓ ↑", "move in a table"],
  ["Enter", "open"],
  ["Esc", "leave the filter, or go back"],
  ["?", "this list"],
];

export function useKeys() {
  useEffect(() => {
    addEventListener("keydown", onKey);
    return () => removeEventListener("keydown", onKey);
  }, []);
}

function onKey(event) {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
  const { target } = event;
  if (target.closest?.("input, textarea, select, .xterm")) {
    if (event.key === "Escape" && target.id === "filter") document.querySelector(".grid a[tabindex='0']")?.focus() ?? target.blur();
    return;
  }
  const act = { "/": filter, ":": () => ask("Go to", Palette), "?": () => ask("Keys", Help), Escape: () => history.back() }[event.key];
  if (!act) return;
  event.preventDefault();
  act();
}

function filter() {
  document.getElementById("filter")?.focus();
}

function Help() {
  return html`<table class="plain"><tbody>${HELP.map(([key, does]) => html`<tr key=${key}><th scope="row"><kbd>${key}</kbd></th><td>${does}</td></tr>`)}</tbody></table>`;
}

/** As k9s has it: type the start of a kind's name or its short name. */
function Palette({ close }) {
  const [typed, setTyped] = useState("");
  const places = [
    ...PAGES.map(([name, path]) => ({ names: [name], address: link(path) })),
    ...kinds.value.map((kind) => ({ names: [kind.plural, ...kind.short, kind.kind.toLowerCase(), kind.id], address: linkToList(kind) })),
  ];
  const word = typed.trim().toLowerCase();
  const rank = ({ names }) => (names.includes(word) ? 0 : names.some((name) => name.startsWith(word)) ? 1 : 2);
  const matching = (some) => some.filter((one) => one.names.some((name) => name.includes(word))).sort((a, b) => rank(a) - rank(b));
  const found = matching(useVisible(places) ?? []);
  const open = (address) => {
    close();
    go(address);
  };
  const submit = async (event) => {
    event.preventDefault();
    // A quick typist presses Enter before the list is there.
    const [first] = await visible(matching(places));
    if (first) open(first.address);
  };
  return html`<form onSubmit=${submit} class="palette">
    <input aria-label="Kind or page" autofocus autocomplete="off" value=${typed} onInput=${(event) => setTyped(event.currentTarget.value)} />
    <ul>${found.slice(0, 9).map((one) => html`<li key=${one.address}><button type="button" class="quiet" onClick=${() => open(one.address)}>
      ${one.names[0]} <span class="small">${one.names.slice(1, -2).join(" ")}</span></button></li>`)}</ul>
  </form>`;
}
