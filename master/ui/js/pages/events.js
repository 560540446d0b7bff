// What has happened, the latest first.
import { html, useMemo } from "../../vendor/preact.js";
import { filter } from "../filter.js";
import { plural } from "../format.js";
import { byId, kindOf } from "../kinds.js";
import { useList } from "../lists.js";
import { ListBar } from "../parts/bar.js";
import { Age, Badge, Empty, ListNote } from "../parts/basics.js";
import { Grid } from "../parts/grid.js";
import { Link } from "../parts/link.js";
import { phone } from "../parts/screen.js";
import { linkTo, route } from "../route.js";

// A phone shows whole messages, which differ in height, so it cannot leave out the rows beyond the screen as a table does.
const MAX_ON_PHONE = 200;

/** Events as rows; `about` narrows them to one object. */
export function useEvents(namespace, about = null) {
  // Not by uid: agents put a node's name there.
  const fields = about ? `involvedObject.kind=${about.kind},involvedObject.name=${about.metadata.name}` : "";
  const list = useList(byId.value.get("events"), { namespace, fields, whole: true });
  const all = list.all.value;
  const rows = useMemo(
    () =>
      all.map((row) => {
        const { type, reason, message, involvedObject: of = {} } = row.object;
        return { ...row, time: timeOf(row.object), of, type, reason, message, text: `${type} ${reason} ${message} ${of.kind} ${of.name}` };
      }),
    [all],
  );
  return { rows, list };
}

function timeOf(event) {
  return event.series?.lastObservedTime ?? event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp;
}

function times({ object }) {
  return object.series?.count ?? object.count ?? 1;
}

const toneOf = (row) => (row.type === "Warning" ? "busy" : "plain");
const subjectOf = (row) => `${row.of.kind}/${row.of.name}`;

const WHEN = { title: "Last seen", get: () => "10d10h", order: (row) => 1e14 - Date.parse(row.time), show: (row) => html`<${Age} time=${row.time} />` };
const COLUMNS = [
  WHEN,
  { title: "Type", get: (row) => row.type, show: (row) => html`<${Badge} tone=${toneOf(row)} word=${row.type} />` },
  { title: "Reason", get: (row) => row.reason },
  { title: "Object", get: subjectOf, show: (row, text) => html`<${Subject} of=${row.of} text=${text} />` },
  { title: "Message", get: (row) => row.message, grow: true },
  { title: "Count", get: times },
];

function Subject({ of, text }) {
  const kind = of.apiVersion && kindOf(of);
  return kind ? html`<${Link} to=${linkTo(kind, of.namespace === "default" && !kind.namespaced ? "" : of.namespace, of.name)}>${text}<//>` : text;
}

export function EventTable({ rows, fill, about, empty, list }) {
  if (phone.value) return html`<${ListNote} list=${list} /><${EventList} rows=${rows} about=${about} empty=${list.state.value === "live" && empty} />`;
  const columns = about ? COLUMNS.filter((one) => one.title !== "Object") : COLUMNS;
  return html`<${ListNote} list=${list} />
    <${Grid} list=${list} fill=${fill} label="Events" columns=${columns} rows=${rows} order=${{ by: "Last seen", down: false }} empty=${empty} />`;
}

function EventList({ rows, about, empty }) {
  if (!rows.length) return empty && html`<${Empty}>${empty}<//>`;
  const latest = rows.toSorted((a, b) => WHEN.order(a) - WHEN.order(b)).slice(0, MAX_ON_PHONE);
  return html`<ul class="bare events" aria-label="Events">${latest.map((row) => html`<li key=${row.uid}>
      <${Badge} tone=${toneOf(row)} word=${row.reason || row.type} />${" "}
      <span class="small"><${Age} time=${row.time} /> ago ${!about && html`<${Subject} of=${row.of} text=${subjectOf(row)} />`} ${row.namespace && `in ${row.namespace}`}</span>
      <p>${row.message}</p>
    </li>`)}</ul>
    ${rows.length > latest.length && html`<p class="note">and ${plural(rows.length - latest.length, "older event")}</p>`}`;
}

export function Events() {
  const { ns: namespace = "", q = "" } = route.value.query;
  const { rows, list } = useEvents(namespace);
  const found = useMemo(() => filter(rows, q), [rows, q]);
  return html`<${ListBar} title="Events" count=${found.length} total=${rows.length} />
    <${EventTable} list=${list} fill rows=${found} empty="No recent events." />`;
}
