// Any kind as a table, with the columns that the server gives it.
import { html, useMemo, useState } from "../../vendor/preact.js";
import { useAllowed } from "../access.js";
import { columnsOf } from "../parts/columns.js";
import { filter } from "../filter.js";
import { bytes, cores } from "../format.js";
import { byId, kinds, title } from "../kinds.js";
import { useList } from "../lists.js";
import { ListBar } from "../parts/bar.js";
import { ListNote, Loading, Note } from "../parts/basics.js";
import { Grid } from "../parts/grid.js";
import { useVisible } from "../parts/link.js";
import { linkTo, linkToList, route } from "../route.js";
import { MAX_MEASURED, useUse } from "../use.js";
import { create } from "./deferred.js";

function usedColumns(use) {
  const of = (row, field) => use.get(`${row.namespace}/${row.name}`)?.[field];
  const column = (title, field, show) => ({
    title,
    minor: true,
    get: (row) => (of(row, field) === undefined ? "" : show(of(row, field))),
    order: (row) => Math.round((of(row, field) ?? 0) * 1e6),
  });
  return [column("CPU", "cpu", cores), column("Memory", "memory", bytes)];
}

export function List({ id }) {
  const kind = byId.value.get(id);
  if (!kind) return html`<${Note} tone="bad">This server has no kind “${id}”.<//>`;
  return html`<${Rows} key=${id} kind=${kind} />`;
}

function Rows({ kind }) {
  const { ns = "", q = "" } = route.value.query;
  const namespace = kind.namespaced ? ns : "";
  const [wide, setWide] = useState(false);
  const list = useList(kind, { namespace });
  const mayCreate = useAllowed("create", kind, { namespace });
  const all = list.all.value;
  const definitions = list.columns.value;
  const rows = useMemo(() => filter(all, q), [all, q]);
  const counted = !["loading", "filling"].includes(list.state.value);
  const use = useUse("pods", namespace, kind.id === "pods" && counted && all.length <= MAX_MEASURED);
  const columns = useMemo(() => {
    const own = columnsOf(kind, definitions, { wide, everywhere: !namespace });
    return use && own.length ? [...own, ...usedColumns(use)] : own;
  }, [kind, definitions, wide, namespace, use]);
  const more = definitions.some((one) => one.priority > 0);
  return html`
    <${ListBar} title=${title(kind)} count=${rows.length} total=${all.length}>
      ${more && html`<button aria-pressed=${wide} onClick=${() => setWide(!wide)}>More columns</button>`}
      ${mayCreate && html`<button class="primary" onClick=${() => create(kind, namespace)}>New</button>`}
    <//>
    <${ListNote} list=${list} />
    ${columns.length > 0 && html`<${Grid} fill label=${title(kind)} columns=${columns} rows=${rows} link=${(row) => linkTo(kind, row.namespace, row.name)}
      empty=${q ? "Nothing matches the filter." : `There are no ${title(kind).toLowerCase()}${namespace ? ` in ${namespace}` : ""}.`} />`}`;
}

/** Every kind that the user may list, for those that are not in the menu. */
export function Kinds() {
  const { q = "" } = route.value.query;
  const rows = useVisible(kinds.value.map((kind) => ({ uid: kind.id, name: kind.id, namespace: "", kind, text: `${kind.kind} ${kind.short}`, address: linkToList(kind) })));
  const columns = [
    { title: "Kind", grow: true, get: (row) => row.kind.kind },
    { title: "Group", get: (row) => row.kind.group || "core" },
    { title: "Version", get: (row) => row.kind.version, minor: true },
    { title: "Short names", get: (row) => row.kind.short.join(", "), minor: true },
    { title: "Namespaced", get: (row) => (row.kind.namespaced ? "yes" : "no"), minor: true },
  ];
  const found = filter(rows ?? [], q);
  return html`<${ListBar} title="All kinds" count=${found.length} total=${rows?.length ?? 0} />
    ${rows ? html`<${Grid} fill label="Kinds" columns=${columns} rows=${found} link=${(row) => row.address} />` : html`<${Loading} />`}`;
}
