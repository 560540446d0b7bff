// What has happened, the latest first.
import { html, useMemo } from "../../vendor/preact.js";
import { filter } from "../filter.js";
import { byId, kindOf } from "../kinds.js";
import { useList } from "../lists.js";
import { ListBar } from "../parts/bar.js";
import { Age, Badge, ListNote } from "../parts/basics.js";
import { Grid } from "../parts/grid.js";
import { Link } from "../parts/link.js";
import { linkTo, route } from "../route.js";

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

const WHEN = { title: "Last seen", get: () => "10d10h", order: (row) => 1e14 - Date.parse(row.time), show: (row) => html`<${Age} time=${row.time} />` };
const COLUMNS = [
  WHEN,
  { title: "Type", get: (row) => row.type, show: (row) => html`<${Badge} tone=${row.type === "Warning" ? "busy" : "plain"} word=${row.type} />`, minor: true },
  { title: "Reason", get: (row) => row.reason, minor: true },
  { title: "Object", get: (row) => `${row.of.kind}/${row.of.name}`, show: (row, text) => html`<${Subject} of=${row.of} text=${text} />`, minor: true },
  { title: "Message", get: (row) => row.message, grow: true },
  { title: "Count", get: times, minor: true },
];

function Subject({ of, text }) {
  const kind = of.apiVersion && kindOf(of);
  return kind ? html`<${Link} to=${linkTo(kind, of.namespace === "default" && !kind.namespaced ? "" : of.namespace, of.name)}>${text}<//>` : text;
}

export function EventTable({ rows, fill, about, empty, list }) {
  const columns = about ? COLUMNS.filter((one) => one.title !== "Object") : COLUMNS;
  return html`<${ListNote} list=${list} />
    <${Grid} list=${list} fill=${fill} label="Events" columns=${columns} rows=${rows} order=${{ by: "Last seen", down: false }} empty=${empty} />`;
}

export function Events() {
  const { ns: namespace = "", q = "" } = route.value.query;
  const { rows, list } = useEvents(namespace);
  const found = useMemo(() => filter(rows, q), [rows, q]);
  return html`<${ListBar} title="Events" count=${found.length} total=${rows.length} />
    <${EventTable} list=${list} fill rows=${found} empty="No recent events." />`;
}
