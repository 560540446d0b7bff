// Use of CPU, memory and network over the last day, as lines. Servers that do not keep it, and users who may not see it, see none.
import { html, useEffect, useState } from "../../vendor/preact.js";
import { call } from "../api.js";
import { bytes, cores } from "../format.js";
import { byId, paths } from "../kinds.js";
import { useAllowed } from "../access.js";
import { Card } from "../parts/basics.js";
import { Chart } from "../parts/chart.js";

const PATH = "/kybern/v1/usage";
const WINDOWS = { "1h": "Last hour", "6h": "Last 6 hours", "24h": "Last day" };
const EVERY = 30_000;
const rate = (value) => `${bytes(value)}/s`;
const LINES = [["CPU", "cpu", cores], ["Memory", "memory", bytes], ["Received", "received", rate], ["Sent", "sent", rate]];

export function Usage({ kind, namespace, name }) {
  const [span, setSpan] = useState("1h");
  const [told, setTold] = useState(null);
  const may = useAllowed("list", byId.value.get(`${kind}.metrics.k8s.io`), { namespace });
  const served = paths.value.has(PATH) && may;
  useEffect(() => {
    if (!served) return undefined;
    const ask = () => call(PATH, { query: { kind, namespace, name, window: span } }).then(setTold, () => {});
    ask();
    const timer = setInterval(ask, EVERY);
    return () => clearInterval(timer);
  }, [served, kind, namespace, name, span]);
  const item = told?.items[0];
  if (!served || !told) return null;
  const choice = html`<select aria-label="Time" value=${span} onChange=${(event) => setSpan(event.currentTarget.value)}>
    ${Object.entries(WINDOWS).map(([value, text]) => html`<option key=${value} value=${value}>${text}</option>`)}</select>`;
  return html`<${Card} title="Usage" wide more=${choice}>
    ${!item ? html`<p class="note">Nothing has been measured yet.</p>` : html`<div class="charts">${LINES.filter(([, field]) => item[field]?.some((one) => one !== null)).map(
      ([title, field, show]) => html`<${Chart} key=${field} title=${title} points=${item[field]} start=${told.start} step=${told.stepSeconds} show=${show} />`,
    )}</div>`}
  <//>`;
}
