// Nodes: how they are, and how much of each is used and promised.
import { html, useMemo } from "../../vendor/preact.js";
import { filter } from "../filter.js";
import { bytes, cores, quantity } from "../format.js";
import { judgeNode } from "../health.js";
import { byId } from "../kinds.js";
import { useList } from "../lists.js";
import { ListBar } from "../parts/bar.js";
import { Age, Badge, ListNote, Meter } from "../parts/basics.js";
import { Grid } from "../parts/grid.js";
import { linkTo, route } from "../route.js";
import { useUse } from "../use.js";

const ROLE = "node-role.kubernetes.io/";

function used(title, field, show) {
  return {
    title,
    get: (row) => (row.use ? `${show(row.use[field])} of ${show(row.has[field])}0000000000` : ""),
    order: (row) => Math.round(((row.use?.[field] ?? 0) / (row.has[field] || 1)) * 1e6),
    show: (row) => row.use && html`<${Meter} share=${row.use[field] / row.has[field]} label="${title} of ${row.name}" text="${show(row.use[field])} of ${show(row.has[field])}" />`,
  };
}

const COLUMNS = [
  { title: "Name", get: (row) => row.name, grow: true },
  { title: "State", get: (row) => row.judged.word, show: (row) => html`<${Badge} ...${row.judged} title=${row.judged.why} />` },
  { ...used("CPU", "cpu", cores), minor: true },
  { ...used("Memory", "memory", bytes), minor: true },
  { title: "Pods", get: (row) => row.pods, minor: true },
  { title: "Roles", get: (row) => row.roles, minor: true },
  { title: "Version", get: (row) => row.object.status?.nodeInfo?.kubeletVersion ?? "", minor: true },
  { title: "Age", get: () => "10d10h", order: (row) => 1e14 - Date.parse(row.created), show: (row) => html`<${Age} time=${row.created} />`, minor: true },
];

export function Nodes() {
  const { q = "" } = route.value.query;
  const kind = byId.value.get("nodes");
  const list = useList(kind, { whole: true });
  const pods = useList(byId.value.get("pods"));
  const use = useUse("nodes");
  const all = list.all.value;
  const counts = useCounts(pods);
  const rows = useMemo(
    () =>
      all.map((row) => {
        const { cpu, memory } = row.object.status?.allocatable ?? {};
        const roles = Object.keys(row.labels).filter((name) => name.startsWith(ROLE)).map((name) => name.slice(ROLE.length)).join(", ");
        return {
          ...row, roles, judged: judgeNode(row.object), has: { cpu: quantity(cpu), memory: quantity(memory) },
          use: use?.get(`/${row.name}`), pods: pods.error.value ? "–" : counts.get(row.name) ?? 0, text: judgeNode(row.object).word,
        };
      }),
    [all, use, counts, pods.error.value],
  );
  const found = filter(rows, q);
  const columns = useMemo(() => COLUMNS.filter((one) => use || !["CPU", "Memory"].includes(one.title)), [Boolean(use)]);
  return html`<${ListBar} title="Nodes" count=${found.length} total=${rows.length} /><${ListNote} list=${list} />
    <${Grid} fill label="Nodes" list=${list} columns=${columns} rows=${found} link=${(row) => linkTo(kind, "", row.name)} />`;
}

/** How many pods each node has. */
function useCounts(pods) {
  const rows = pods.all.value;
  const columns = pods.columns.value;
  return useMemo(() => {
    const at = columns.findIndex((one) => one.name === "Node");
    const counts = new Map();
    for (const { cells } of rows) counts.set(cells[at], (counts.get(cells[at]) ?? 0) + 1);
    return counts;
  }, [rows, columns]);
}
