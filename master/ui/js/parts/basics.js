// The small pieces that every page is made of.
import { html, signal } from "../../vendor/preact.js";
import { age } from "../format.js";
import { link, route } from "../route.js";

/** A state in a word and a colour. */
export function Badge({ tone, word, title }) {
  return html`<span class="badge ${tone || "plain"}" title=${title}>${word}</span>`;
}

export function Age({ time }) {
  return html`<time datetime=${time} title=${time && new Date(time).toLocaleString()}>${age(time)}</time>`;
}

/** How far something is. Only what is ready fills it; what is new but not ready yet is told in words. */
export function Bar({ wanted, ready, updated = ready, label }) {
  const share = wanted ? Math.min(100, (100 * ready) / wanted) : 0;
  return html`<span class="progress" role="progressbar" aria-label=${label ?? "ready"} aria-valuemin="0" aria-valuemax=${wanted}
      aria-valuenow=${Math.min(ready, wanted)} aria-valuetext="${ready} of ${wanted} ready, ${updated} up to date">
    <span class="over" style=${{ width: `${share}%` }}></span>
  </span>`;
}

/** A share of a capacity, as a bar that turns warm towards its end. Whether that is a fault is for the findings to say. */
export function Meter({ share, label, text }) {
  const tone = share > 0.8 ? "busy" : "good";
  const now = Math.round(Math.min(1, share) * 100);
  return html`<span class="meter"><span class="progress ${tone}" role="meter" aria-label=${label} aria-valuemin="0" aria-valuemax="100"
    aria-valuenow=${now} aria-valuetext=${text}><span class="over" style=${{ width: `${now}%` }}></span></span>
    <span class="small">${text}</span></span>`;
}

export function Card({ title, children, more, wide }) {
  return html`<section class="card ${wide ? "wide" : ""}">
    ${title && html`<header><h2>${title}</h2>${more}</header>`}${children}
  </section>`;
}

/** Names with their values; those without a value are left out. */
export function Facts({ of }) {
  const told = of.filter(([, value]) => value !== undefined && value !== null && value !== "" && value !== false);
  return html`<dl class="facts">${told.map(([name, value]) => html`<div key=${name}><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;
}

/** A remark; with a tone, on a coloured ground. */
export function Note({ children, tone = "" }) {
  return html`<p class="note ${tone}" role=${tone === "bad" ? "alert" : undefined}>${children}</p>`;
}

/** The state of a list that is not there yet or cannot be; nothing otherwise. */
export function ListNote({ list }) {
  const error = list.error.value;
  if (error) return html`<${Failure} error=${error} />`;
  return list.state.value === "loading" ? html`<${Loading} />` : null;
}

export function isRefused(list) {
  return list.error.value?.code === 403;
}

/** As ListNote, for lists that are shown together. A kind that the user may not list hides none of the others. */
export function ListsNote({ lists }) {
  const refused = lists.filter(isRefused);
  const rest = lists.filter((list) => !isRefused(list));
  if (!rest.length) return html`<${ListNote} list=${lists[0]} />`;
  const waiting = rest.find((list) => list.error.value) ?? rest.find((list) => list.state.value === "loading");
  return html`${waiting && html`<${ListNote} list=${waiting} />`}
    ${refused.length > 0 && html`<p class="note unseen">Not shown, because you may not list them: ${refused.map(({ kind }) => kind.kind).join(", ")}.</p>`}`;
}

export function Loading({ children = "Loading…" }) {
  return html`<p class="note loading">${children}</p>`;
}

export function Empty({ children }) {
  return html`<p class="note empty">${children}</p>`;
}

/** An ApiError. A refusal is no fault, so it is not red. */
export function Failure({ error }) {
  if (error.code === 403) return html`<p class="note forbidden" role="alert"><strong>No access.</strong> ${error.message}</p>`;
  return html`<${Note} tone="bad"><strong>This could not be loaded:</strong> ${error.message}<//>`;
}

/** Calls its child with the value of an answer, {value, error}, once there is a value. */
export function Answered({ answer: { value, error }, children }) {
  return error ? html`<${Failure} error=${error} />` : value ? children(value) : html`<${Loading} />`;
}

/** A short table, whose `rows` are lists of cells. A column without a title holds buttons. */
export function Table({ columns, rows, empty }) {
  if (!rows.length) return empty && html`<${Empty}>${empty}<//>`;
  return html`<table class="plain roomy">
    <thead><tr>${columns.map((title) => html`<th scope="col">${title || html`<span class="hidden">Actions</span>`}</th>`)}</tr></thead>
    <tbody>${rows.map(([first, ...cells]) => html`<tr>
      <th scope="row">${first}</th>${cells.map((cell, index) => html`<td data-label=${columns[index + 1] || undefined}>${cell}</td>`)}
    </tr>`)}</tbody></table>`;
}

/** `of` has pairs of a tab's name in the address and its title. Entries that are false are left out. */
export function Tabs({ of }) {
  const { path, query } = route.value;
  return html`<nav class="tabs" aria-label="Parts">${of.filter(Boolean).map(
    ([tab, text]) => html`<a key=${tab} href=${link(path, { tab })} aria-current=${tab === (query.tab ?? "") ? "page" : undefined}>${text}</a>`,
  )}</nav>`;
}

const said = signal(null);

/** Tell what has been done, or what failed, for a few seconds. */
export function say(text, tone = "good") {
  const one = { text, tone };
  said.value = one;
  setTimeout(() => said.value === one && (said.value = null), tone === "bad" ? 12_000 : 5_000);
}

/** Do something, and say how it went. */
export async function attempt(text, act) {
  try {
    await act();
    if (text) say(text);
    return true;
  } catch (error) {
    say(error.message, "bad");
    return false;
  }
}

export function Sayings() {
  const one = said.value;
  return html`<div class="sayings" role="status" aria-live="polite">
    ${one && html`<p class=${one.tone}>${one.text} <button class="quiet" aria-label="Dismiss" onClick=${() => (said.value = null)}>×</button></p>`}
  </div>`;
}
