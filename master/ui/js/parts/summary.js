// The pieces of the server's summary of applications that several pages show.
import { html } from "../../vendor/preact.js";
import { age } from "../format.js";
import { link } from "../route.js";
import { Badge } from "./basics.js";

const MAX_CHANGES = 3;

export function linkToApplication({ kind, namespace, name }) {
  return link(["application", kind, namespace, name]);
}

/** Addresses, as links where a browser can open them. */
export function Addresses({ of, most = Infinity }) {
  if (!of.length) return html`<span class="small">No address outside the cluster</span>`;
  return html`<ul class="bare addresses">${of.slice(0, most).map(({ text, url }) => html`<li key=${url || text}>
    ${/^https?:\/\//.test(url) ? html`<a href=${url} target="_blank" rel="noopener noreferrer">${url}<span aria-hidden="true"> ↗</span></a>` : text}
  </li>`)}${of.length > most && html`<li class="small">and ${of.length - most} more</li>`}</ul>`;
}

/** Lines that say what has changed, of which only the first are unfolded. */
export function Changes({ of }) {
  const lines = (some) => some.map((line) => html`<div>${line}</div>`);
  const rest = of.slice(MAX_CHANGES);
  return html`<div class="breaks">${lines(of.slice(0, MAX_CHANGES))}
    ${rest.length > 0 && html`<details><summary>${rest.length} more</summary>${lines(rest)}</details>`}</div>`;
}

/** The server's verdict on a volume's backups. */
export function BackupBadge({ of: { state, last, detail } }) {
  const [tone, word] = {
    Failed: ["bad", "Backup failed"],
    Missing: ["exposed", "In no backup"],
    Overdue: ["busy", `Overdue, ${age(last)} old`],
    NotConsistent: ["busy", `Not consistent, ${age(last)} old`],
    Saved: ["good", `Backed up ${age(last)} ago`],
    Empty: ["idle", "No data to keep"],
  }[state];
  return html`<${Badge} tone=${tone} word=${word} title=${detail} />`;
}
