// Is it all right? The verdict is that of `kybern why` on every workload, Service, route, claim, node and unusual pod,
// with the findings of `kybern status` about everything else.
import { html, useMemo } from "../../vendor/preact.js";
import { useAllowed } from "../access.js";
import { useSummary } from "../answers.js";
import { plural } from "../format.js";
import { byVerdict, judgeClaim, judgeNode, judgePod, judgeServices, speaksFor } from "../health.js";
import { byId } from "../kinds.js";
import { useList } from "../lists.js";
import { Age, Badge, Card, isRefused, ListsNote, Note } from "../parts/basics.js";
import { Link } from "../parts/link.js";
import { link, linkTo, linkToList, route } from "../route.js";
import { MAX_MEASURED, useUse } from "../use.js";
import { useVerdicts } from "../verdicts.js";
import { Applications } from "./applications.js";
import { ControlPlane, useControlPlane } from "./control_plane.js";
import { EventTable, useEvents } from "./events.js";
import { Findings, notAmong, useFindings } from "./findings.js";
import { kindIdOf, useWorkloads } from "./workloads.js";
import { Cause } from "./why.js";

// More are counted, not listed.
const MAX_SHOWN = 30;
const ROUTES = ["ingresses.networking.k8s.io", "gateways.gateway.networking.k8s.io", "httproutes.gateway.networking.k8s.io"];

export function Overview() {
  const { ns: namespace = "" } = route.value.query;
  const kinds = byId.value;
  const mayNodes = useAllowed("list", kinds.get("nodes"));
  const nodes = useList(mayNodes ? kinds.get("nodes") : null, { whole: true });
  const pods = useList(kinds.get("pods"), { namespace });
  const claims = useList(kinds.get("persistentvolumeclaims"), { namespace, whole: true });
  const classes = useClasses();
  const services = useList(kinds.get("services"), { namespace, whole: true });
  const { rows: workloads, lists, loading } = useWorkloads(namespace);
  const events = useEvents(namespace);
  const routes = ROUTES.map((id) => useListIfAllowed(id, namespace));
  const components = useControlPlane();
  const findings = useFindings(namespace);
  const summary = useSummary("applications", namespace);
  const use = useUse("pods", namespace, pods.state.value === "live" && pods.all.value.length <= MAX_MEASURED);
  const guessed = {
    nodes: nodes.all.value.map((row) => ({ ...row, kind: "nodes", judged: judgeNode(row.object) })),
    workloads: workloads.map((row) => ({ ...row, kind: kindIdOf(row.object) })),
    services: useJudgedServices(services, pods, workloads),
    routes: routes.flatMap((list, index) => list.all.value.map((row) => ({ ...row, kind: ROUTES[index], judged: { tone: "good", word: "Served" } }))),
    claims: claims.all.value.map((row) => ({ ...row, kind: "persistentvolumeclaims", judged: judgeClaim(row.object, classes) })),
    pods: useJudgedPods(pods),
  };
  const asked = Object.values(guessed).flat().filter(isAsked);
  const verdicts = useVerdicts(asked);
  const main = [...lists, pods, services, claims];
  const refused = main.filter(isRefused);
  const choose = !namespace && refused.length > 0 && html`<${Note}>Choose a namespace above.<//>`;
  const seesMore = mayNodes || routes.some((list) => list.kind);
  if (refused.length === main.length && !seesMore) return html`<h1>Overview</h1><${ListsNote} lists=${main} />${choose}`;
  const found = Object.fromEntries(Object.entries(guessed).map(([name, rows]) => [name, rows.map((row) => withVerdict(row, verdicts))]));
  const all = [...lists, ...routes, nodes, pods, services, claims];
  const waiting = loading || all.some((list) => list.state.value === "loading");
  // A part of the cluster can show that something is wrong, but not that all is well.
  const unchecked = verdicts ? asked.filter((row) => !verdicts.has(row.uid)).length : 0;
  const partial = unchecked > 0 || !components || !findings || all.some((list) => list.state.value === "filling");
  const failed = unreadable(all);
  const cluster = [...(components ?? []), ...failed];
  const problems = listed(found, "bad");
  const pending = listed(found, "busy").filter((row) => !row.judged.working);
  const further = notAmong(findings ?? [], problems);
  const bad = problems.length + further.length + failed.length;
  const onlyWarnings = further.filter(({ severity }) => severity === "Warning").length === bad;
  const warnings = events.rows.filter((row) => row.type === "Warning");
  return html`
    <${Verdict} waiting=${waiting || (partial && !bad)} bad=${bad} onlyWarnings=${onlyWarnings} busy=${pending.length} unchecked=${unchecked} whole=${!refused.length} />
    ${refused.length > 0 && html`<${ListsNote} lists=${main} />`}${choose}
    <div class="tiles">
      ${mayNodes && html`<${Tile} name="Nodes" rows=${found.nodes} lists=${[nodes]} to=${linkToList("nodes")} />`}
      <${Tile} name="Workloads" rows=${found.workloads} lists=${lists} to=${link(["workloads"])} />
      <${Tile} name="Pods" rows=${found.pods} lists=${[pods]} to=${linkToList("pods")} />
      <${Tile} name="Services" rows=${found.services} lists=${isRefused(services) ? [services] : [services, pods]} to=${linkToList("services")} />
      <${Tile} name="Volume claims" rows=${found.claims} lists=${[claims]} to=${linkToList("persistentvolumeclaims")} />
      <${BackupTile} summary=${summary} />
    </div>
    ${!waiting && html`<${Findings} of=${further} />`}
    ${!waiting && problems.length > 0 && html`<${Card} title="Needs attention" wide><${Problems} of=${problems} /><//>`}
    ${!waiting && pending.length > 0 && html`<${Card} title="In progress" wide><${Problems} of=${pending} /><//>`}
    <${Applications} summary=${summary} verdicts=${verdicts} use=${use} />
    <${ControlPlane} components=${cluster} />
    <${Card} title="Latest warnings" wide more=${html`<${Link} to=${link(["events"])}>All events<//>`}>
      <${EventTable} list=${events.list} rows=${latest(warnings)} empty="No warnings." />
    <//>`;
}

/** A line for each list that has failed: what it holds is unknown, not healthy. Users are not told what they may not see. */
function unreadable(lists) {
  const failed = lists.filter(({ error }) => error.value && error.value.code !== 403 && error.value.code !== 404);
  return failed.map(({ kind, error }) => ({ name: `${kind.kind} objects`, state: "Broken", summary: `They cannot be listed: ${error.value.message}` }));
}

function useListIfAllowed(id, namespace) {
  const kind = byId.value.get(id);
  return useList(useAllowed("list", kind, { namespace }) ? kind : null, { namespace, whole: true });
}

/** A pod that is ready or has completed needs no question of its own. */
function isAsked({ kind, judged }) {
  return kind !== "pods" || judged.tone === "bad" || judged.tone === "busy";
}

/** The row as the server judges it. It is `unchecked` until the server answers; after an error the page's own guess stands. */
function withVerdict(row, verdicts) {
  if (!verdicts || !isAsked(row)) return row;
  const { answer, error } = verdicts.get(row.uid) ?? {};
  if (answer) return { ...row, answer, judged: byVerdict(row.judged, answer) };
  if (!error) return { ...row, unchecked: true };
  const unknown = row.judged.tone === "good" && error.code !== 403 && error.code !== 404;
  return unknown ? { ...row, judged: { tone: "busy", word: "Not checked", why: error.message } } : row;
}

function useJudgedPods(list) {
  const rows = list.all.value;
  const columns = list.columns.value;
  return useMemo(() => {
    const [ready, status] = ["Ready", "Status"].map((name) => columns.findIndex((one) => one.name === name));
    return rows.map((row) => ({ ...row, kind: "pods", judged: judgePod(row.cells[ready], row.cells[status]) }));
  }, [rows, columns]);
}

/** The StorageClasses by name; null when the user may not see them, or they are not there yet. */
function useClasses() {
  const kind = byId.value.get("storageclasses.storage.k8s.io");
  const may = useAllowed("list", kind);
  const list = useList(may ? kind : null, { whole: true });
  return may && list.state.value === "live" ? new Map(list.all.value.map((row) => [row.name, row.object])) : null;
}

function useJudgedServices(list, pods, workloads) {
  const rows = list.all.value;
  const there = pods.all.value;
  // Who is not there yet may be in the rest of the list.
  const complete = pods.state.value === "live";
  const isBlind = isRefused(pods);
  return useMemo(() => {
    // The page cannot guess without the pods, so the server's verdict is all there is.
    if (isBlind) return rows.map((row) => ({ ...row, kind: "services", judged: { tone: "good", word: "Exists" } }));
    const made = workloads.map(({ namespace, object: { spec } }) => ({ namespace, labels: (spec.jobTemplate?.spec ?? spec).template?.metadata?.labels ?? {} }));
    return judgeServices(complete ? rows : [], [...made, ...there]).map((row) => ({ ...row, kind: "services" }));
  }, [rows, there, complete, isBlind, workloads]);
}

function latest(rows) {
  return [...rows].sort((a, b) => (a.time < b.time ? 1 : -1)).slice(0, 12);
}

/** The checked rows of one tone. A workload speaks for its pods, unless it is better off than they are. */
function listed({ nodes, workloads, pods, services, routes, claims }, tone) {
  const matches = (row) => !row.unchecked && row.judged.tone === tone;
  const speakers = workloads.filter((row) => row.unchecked || row.judged.tone === tone || row.judged.tone === "bad");
  const alone = pods.filter((pod) => matches(pod) && !speakers.some((row) => speaksFor(row, pod)));
  return [...[...nodes, ...workloads, ...services, ...routes, ...claims].filter(matches), ...alone];
}

function Verdict({ waiting, bad, onlyWarnings, busy, unchecked, whole }) {
  const left = unchecked > 0 && html`<p>${plural(unchecked, "object")} still to check.</p>`;
  if (waiting) return html`<div class="verdict"><h1>Looking…</h1>${left}</div>`;
  if (bad) return html`<div class="verdict ${onlyWarnings ? "busy" : "bad"}"><h1>${plural(bad, "thing needs", "things need")} attention</h1>${left}</div>`;
  if (busy) return html`<div class="verdict busy"><h1>${plural(busy, "thing is", "things are")} in progress</h1></div>`;
  return html`<div class="verdict good"><h1>All is well</h1><p>Everything ${whole ? "" : "that you may see "}is running as it should.</p></div>`;
}

function TileWithoutFigure({ name, error }) {
  return html`<div class="tile"><span class="name">${name}</span><span class="figure">–</span>
    <span class="small">${!error ? "loading…" : error.code === 403 ? "no access" : "cannot be read"}</span></div>`;
}

function BackupTile({ summary: { value, error } }) {
  if (!value || value.unseen.includes("persistentvolumeclaims")) return html`<${TileWithoutFigure} name="Backed up" error=${value ? { code: 403 } : error} />`;
  const states = value.volumes.map(({ backup }) => backup.state).filter((state) => state !== "Empty");
  const saved = states.filter((state) => state === "Saved").length;
  return html`<a class="tile" href=${link(["data"])}>
    <span class="name">Backed up</span>
    <span class="figure">${saved}<span class="of"> of ${states.length}</span></span>
    <span class="small">${saved < states.length ? html`<${Badge} tone="exposed" word="${states.length - saved} at risk" />` : "volumes with data"}</span>
  </a>`;
}

function Tile({ name, rows, lists, to }) {
  const allowed = lists.filter((list) => !isRefused(list));
  const waiting = !rows.length && (allowed.length ? allowed : lists).find((list) => list.state.value !== "live");
  if (waiting) return html`<${TileWithoutFigure} name=${name} error=${waiting.error.value} />`;
  const count = (tone) => rows.filter((row) => row.judged.tone === tone).length;
  const [bad, busy, good] = [count("bad"), count("busy"), count("good")];
  const idle = Map.groupBy(rows.filter((row) => row.judged.tone === "idle"), (row) => row.judged.word.toLowerCase());
  const beside = [...idle].map(([word, some]) => `, ${some.length} ${word}`).join("");
  return html`<a class="tile" href=${to}>
    <span class="name">${name}</span>
    <span class="figure">${good.toLocaleString("en")}<span class="of"> of ${(good + busy + bad).toLocaleString("en")}</span></span>
    <span class="small">${bad > 0 && html`<${Badge} tone="bad" word=${`${bad} unhealthy`} />`} ${busy > 0 && html`<${Badge} tone="busy" word=${`${busy} in progress`} />`}
      ${!bad && !busy && (rows.some((row) => row.unchecked) ? "checking…" : good ? "healthy" : "none")}${beside}</span>
  </a>`;
}

function Problems({ of }) {
  return html`<ul class="problems">
    ${of.slice(0, MAX_SHOWN).map((row) => html`<li key=${row.uid}>
      <${Badge} ...${row.judged} />
      <span><${Link} to=${linkTo(row.kind, row.namespace, row.name)}>${row.name}<//>
        <span class="small"> ${row.object?.kind ?? "Pod"}${row.namespace && ` in ${row.namespace}`}, <${Age} time=${row.created} /></span>
        <${Cause} answer=${row.answer} known=${row.judged.why} /></span>
    </li>`)}
  </ul>
  ${of.length > MAX_SHOWN && html`<p class="note">and ${plural(of.length - MAX_SHOWN, "more")}</p>`}`;
}
