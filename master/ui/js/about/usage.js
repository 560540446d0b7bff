// Use of CPU, memory and network, and the requests of sites, over the last day. Users who may not see them get no card.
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
const perMinute = (value) => `${Number((value * 60).toPrecision(3)).toLocaleString("en")}/min`;
const time = (seconds) => (seconds < 1 ? `${Math.round(seconds * 1000)} ms` : `${seconds.toFixed(1)} s`);

/** The server's answer, or null; and the control that chooses its window. */
function useHistory(kind, namespace, name) {
  const [span, setSpan] = useState("1h");
  const [told, setTold] = useState(null);
  const may = useAllowed("list", byId.value.get(`${kind === "nodes" ? kind : "pods"}.metrics.k8s.io`), { namespace });
  const served = paths.value.has(PATH) && may;
  useEffect(() => {
    if (!served) return undefined;
    const ask = () => call(PATH, { query: { kind, namespace, name, window: span } }).then(setTold, () => {});
    ask();
    const timer = setInterval(ask, EVERY);
    return () => clearInterval(timer);
  }, [served, kind, namespace, name, span]);
  const choice = html`<select aria-label="Time" value=${span} onChange=${(event) => setSpan(event.currentTarget.value)}>
    ${Object.entries(WINDOWS).map(([value, text]) => html`<option key=${value} value=${value}>${text}</option>`)}</select>`;
  return [served ? told : null, choice];
}

function Charts({ told, lines }) {
  return html`<div class="charts">${lines.filter(([, points]) => points?.some((one) => one !== null)).map(
    ([title, points, show]) => html`<${Chart} key=${title} title=${title} points=${points} start=${told.start} step=${told.stepSeconds} show=${show} />`,
  )}</div>`;
}

export function Usage({ kind, namespace, name }) {
  const [told, choice] = useHistory(kind, namespace, name);
  if (!told) return null;
  const item = told.items[0];
  return html`<${Card} title="Usage" wide more=${choice}>
    ${!item ? html`<p class="note">Nothing has been measured yet.</p>` : html`<${Charts} told=${told} lines=${LINES.map(([title, field, show]) => [title, item[field], show])} />`}
  <//>`;
}

/** The requests of the Ingresses and HTTPRoutes among some objects, added up. Without any, there is no card. */
export function Requests({ namespace, of: objects }) {
  const [told, choice] = useHistory("sites", namespace);
  const sites = told?.items.filter((site) => objects.some(({ uid }) => uid === site.uid)) ?? [];
  if (!sites.length) return null;
  const sum = (field) => sites[0][field].map((_, at) => sites.reduce((all, site) => (site[field][at] === null ? all : all + site[field][at]), null));
  const requests = sum("requests");
  const lines = [
    ["Requests", requests, perMinute],
    ["Server errors (5xx)", sum("serverErrors"), perMinute],
    ["Client errors (4xx)", sum("clientErrors"), perMinute],
    ["Response time", sum("responseSeconds").map((seconds, at) => (requests[at] ? seconds / requests[at] : null)), time],
  ];
  return html`<${Card} title="Requests" wide more=${choice}><${Charts} told=${told} lines=${lines} /><//>`;
}
