// A table of any length: only the rows on the screen are in the document. Arrow keys (or j and k) move, Enter opens.
import { html, useEffect, useLayoutEffect, useMemo, useRef, useState } from "../../vendor/preact.js";
import { Empty } from "./basics.js";
import { phone } from "./screen.js";

const ROW = 33;
const ROW_ON_PHONE = 46;
// Tables up to this length are in the document whole, so that the browser's own search finds everything.
const WHOLE = 150;
const BEYOND = 12;
const WIDEST = 46;

/**
 * `columns`: [{title, get(row), show?(row, value), order?(row), minor?, grow?}]; `get` gives the text, `show` what is drawn.
 * `link(row)` gives the address that the first growing column links to; whoever may list the rows may open them.
 * `fill` lets the table scroll in the rest of the page.
 * `empty` is shown only once the live `list` behind the rows is complete.
 */
export function Grid({ label, columns, rows, link, fill = false, order: first = null, empty = "Nothing here.", list }) {
  const [order, setOrder] = useState(first);
  const [view, setView] = useState({ top: 0, height: 900 });
  const [cursor, setCursor] = useState(0);
  const box = useRef(null);
  const moved = useRef(false);
  const shown = useMemo(() => columns.filter((column) => !(phone.value && column.minor)), [columns, phone.value]);
  const sorted = useMemo(() => sort(rows, columns, order), [rows, order, columns]);
  const widths = useWidths(shown, rows);
  const height = phone.value ? ROW_ON_PHONE : ROW;
  const whole = sorted.length <= WHOLE;
  const start = whole ? 0 : Math.max(0, Math.floor(view.top / height) - BEYOND);
  const end = whole ? sorted.length : Math.min(sorted.length, start + Math.ceil(view.height / height) + 2 * BEYOND);

  useEffect(() => {
    const seen = new ResizeObserver(() => setView((old) => ({ ...old, height: box.current?.clientHeight ?? 900 })));
    seen.observe(box.current);
    return () => seen.disconnect();
  }, []);
  useLayoutEffect(() => {
    if (!moved.current) return;
    moved.current = false;
    box.current.querySelector(`[data-at="${cursor}"] a, [data-at="${cursor}"] button`)?.focus({ preventScroll: true });
  });

  function move(to) {
    const at = Math.max(0, Math.min(sorted.length - 1, to));
    const scroller = box.current;
    const top = at * height;
    if (top < scroller.scrollTop) scroller.scrollTop = top;
    else if (top + 2 * height > scroller.scrollTop + scroller.clientHeight) scroller.scrollTop = top + 2 * height - scroller.clientHeight;
    moved.current = true;
    setView({ top: scroller.scrollTop, height: scroller.clientHeight });
    setCursor(at);
  }

  function onKeyDown(event) {
    if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest("thead, input")) return;
    const page = Math.floor(view.height / height) - 1;
    const steps = { ArrowDown: 1, j: 1, ArrowUp: -1, k: -1, PageDown: page, PageUp: -page, Home: -sorted.length, End: sorted.length };
    if (!(event.key in steps)) return;
    event.preventDefault();
    move(cursor + steps[event.key]);
  }

  return html`<div class="grid ${fill ? "fill" : ""}" ref=${box} tabindex=${sorted.length ? undefined : 0} onKeyDown=${onKeyDown}
      onScroll=${whole ? undefined : (event) => setView({ top: event.currentTarget.scrollTop, height: event.currentTarget.clientHeight })}>
    <table aria-label=${label} aria-rowcount=${sorted.length + 1} style=${{ minWidth: leastWidth(widths) }}>
      <colgroup>${shown.map((column) => html`<col key=${column.title} style=${{ width: widths.get(column.title) }} />`)}</colgroup>
      <thead><tr>${shown.map((column) => html`<${Head} key=${column.title} column=${column} order=${order} setOrder=${setOrder} />`)}</tr></thead>
      <tbody>
        ${start > 0 && html`<tr key="above" aria-hidden="true" style=${{ height: `${start * height}px` }}></tr>`}
        ${sorted.slice(start, end).map(
          (row, index) => html`<tr key=${row.uid} data-at=${start + index} aria-rowindex=${start + index + 2} class=${row.ending ? "ending" : ""}
            onFocusIn=${() => cursor !== start + index && setCursor(start + index)}>
            ${shown.map((column) => cell(column, row, link, start + index === cursor))}
          </tr>`,
        )}
        ${end < sorted.length && html`<tr key="below" aria-hidden="true" style=${{ height: `${(sorted.length - end) * height}px` }}></tr>`}
      </tbody>
    </table>
    ${!sorted.length && (!list || list.state.value === "live") && html`<${Empty}>${empty}<//>`}
  </div>`;
}

function cell(column, row, link, reached) {
  const value = column.get(row);
  const content = column.show ? column.show(row, value) : value;
  const to = column.grow && link?.(row);
  const title = typeof value === "string" && value.length > 12 ? value : undefined;
  return html`<td key=${column.title} title=${title}>
    ${to ? html`<a href=${to} tabindex=${reached ? 0 : -1}>${content}</a>` : content}
    ${column.grow && phone.value && row.namespace && html`<span class="under-name">${row.namespace}</span>`}
  </td>`;
}

function Head({ column, order, setOrder }) {
  const mine = order?.by === column.title;
  const next = mine && !order.down ? { by: column.title, down: true } : mine ? null : { by: column.title, down: false };
  return html`<th scope="col" aria-sort=${mine ? (order.down ? "descending" : "ascending") : undefined} title=${column.about}>
    <button class="quiet" onClick=${() => setOrder(next)}>${column.title}<span aria-hidden="true">${mine ? (order.down ? " ↓" : " ↑") : ""}</span></button>
  </th>`;
}

/** Columns as wide as their longest text so far: they grow and never shrink, so that the table stays calm. */
function useWidths(columns, rows) {
  const longest = useRef(new Map()).current;
  const last = useRef({});
  // A table is drawn again for every scroll, key and change, which leave nearly all rows as they were.
  const measured = last.current.columns === columns ? last.current.rows : [];
  const changed = rows === measured ? [] : rows.filter((row, index) => row !== measured[index]);
  last.current = { columns, rows };
  for (const column of columns.filter((one) => !one.grow)) {
    let most = Math.max(longest.get(column.title) ?? 0, column.title.length + 2);
    for (const row of changed) {
      if (most >= WIDEST) break;
      most = Math.max(most, String(column.get(row) ?? "").length);
    }
    longest.set(column.title, Math.min(most, WIDEST));
  }
  return new Map(columns.map((one) => [one.title, one.grow ? undefined : `calc(${longest.get(one.title)}ch + 1.7rem)`]));
}

/** Growing columns keep some room, also where the others would take all of it. */
function leastWidth(widths) {
  return `calc(${[...widths.values()].map((width) => width?.slice(5, -1) ?? "13rem").join(" + ")})`;
}

const compare = (a, b) => (a < b ? -1 : a > b ? 1 : 0);

function sort(rows, columns, order) {
  const column = order && columns.find((one) => one.title === order.by);
  if (!column) return [...rows].sort((a, b) => compare(a.namespace, b.namespace) || compare(a.name, b.name));
  const value = column.order ?? column.get;
  const keyed = rows.map((row) => [sortable(value(row)), row]);
  keyed.sort(([a], [b]) => compare(a, b));
  if (order.down) keyed.reverse();
  return keyed.map(([, row]) => row);
}

/** "3 (5m ago)" and "12" sort as numbers, the rest as text; numbers first. */
function sortable(value) {
  if (typeof value === "number") return String(value).padStart(20, "0");
  const text = String(value ?? "");
  const number = /^\d+/.exec(text)?.[0];
  return number ? number.padStart(20, "0") + text.slice(number.length) : text.toLowerCase();
}
