// Ingresses, with their state and links to their sites.
import { html } from "../../vendor/preact.js";
import { useAllowed } from "../access.js";
import { useSummary } from "../answers.js";
import { filter } from "../filter.js";
import { worstOf } from "../health.js";
import { byId } from "../kinds.js";
import { useList } from "../lists.js";
import { ListBar } from "../parts/bar.js";
import { Age, Answered, Badge, Card, ListNote, Table } from "../parts/basics.js";
import { Link } from "../parts/link.js";
import { Addresses } from "../parts/summary.js";
import { linkTo, route } from "../route.js";
import { useVerdicts } from "../verdicts.js";
import { create } from "./create.js";

export function Ingresses() {
  const { ns: namespace = "", q = "" } = route.value.query;
  const kind = byId.value.get("ingresses.networking.k8s.io");
  const list = useList(kind, { namespace, whole: true });
  const all = list.all.value.map((row) => ({ ...row, kind: kind.id, judged: {}, text: row.object.spec.rules?.map((rule) => rule.host).join(" ") }));
  const rows = filter(all, q);
  const verdicts = useVerdicts(rows);
  const summary = useSummary("applications", namespace, { version: all.length });
  const mayCreate = useAllowed("create", kind, { namespace });
  const cells = (row, sites) => [
    html`<${Link} to=${linkTo(kind, row.namespace, row.name)}>${row.name}<//>`,
    row.namespace,
    html`<${Badge} ...${worstOf([row], verdicts)} />`,
    html`<${Addresses} of=${sites.filter((site) => site.source.uid === row.uid).map((site) => site.address)} />`,
    html`<${Age} time=${row.created} />`,
  ];
  return html`<${ListBar} title="Ingresses" count=${rows.length} total=${all.length}>
      ${mayCreate && html`<button class="primary" onClick=${() => create(kind, namespace)}>New</button>`}
    <//>
    <${ListNote} list=${list} />
    ${list.state.value === "live" && html`<${Card}><${Answered} answer=${summary}>${({ sites }) => html`
      <${Table} columns=${["Name", "Namespace", "State", "Sites", "Age"]} rows=${rows.map((row) => cells(row, sites))} empty=${q ? "Nothing matches the filter." : "There are no ingresses."} />`}
    <//><//>`}`;
}
