// What stands above a list: its name, how long it is, a filter, and what can be done with all of it.
import { html } from "../../vendor/preact.js";
import { refine, route } from "../route.js";

export function ListBar({ title, count, total, children }) {
  const typed = route.value.query.q ?? "";
  const counted = count === total ? total.toLocaleString("en") : `${count.toLocaleString("en")} of ${total.toLocaleString("en")}`;
  return html`<div class="list-bar">
    <h1>${title} <span class="count" data-count=${count}>${total > 0 && counted}</span></h1>
    <input type="search" id="filter" placeholder="Filter: words, !word, app=web   ( / )" aria-label="Filter" value=${typed}
      onInput=${(event) => refine({ q: event.currentTarget.value })} />
    <span class="space"></span>${children}
  </div>`;
}
