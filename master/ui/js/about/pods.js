// A pod: its containers, where it is, and what it mounts. Also pods in a table, for whatever has some.
import { html, useMemo } from "../../vendor/preact.js";
import { columnsOf } from "../parts/columns.js";
import { condition } from "../health.js";
import { byId } from "../kinds.js";
import { useList } from "../lists.js";
import { Age, Badge, Card, Facts, ListNote } from "../parts/basics.js";
import { Grid } from "../parts/grid.js";
import { Link } from "../parts/link.js";
import { linkTo } from "../route.js";
import { Usage } from "./usage.js";
import { Conditions, Metadata } from "./general.js";

/** How a pod is, from the object itself. */
export function judgeObject({ spec, status = {} }) {
  const failing = (status.containerStatuses ?? []).concat(status.initContainerStatuses ?? []).find((one) => !one.ready && stateOf(one).tone === "bad");
  if (failing) return { tone: "bad", word: stateOf(failing).word, why: stateOf(failing).why };
  if (status.phase === "Failed") return { tone: "bad", word: status.reason ?? "Failed", why: status.message };
  if (status.phase === "Succeeded") return { tone: "idle", word: "Completed" };
  if (status.phase === "Running") {
    const ready = condition({ status }, "Ready");
    return ready?.status === "True" ? { tone: "good", word: "Running" } : { tone: "busy", word: "Not ready", why: ready?.message };
  }
  const scheduled = condition({ status }, "PodScheduled");
  return { tone: "busy", word: "Pending", why: spec.nodeName ? "" : scheduled?.message };
}

const PASSING = new Set(["ContainerCreating", "PodInitializing"]);

function stateOf({ state = {}, ready }) {
  if (state.running) return ready ? { tone: "good", word: "Running", time: state.running.startedAt } : { tone: "busy", word: "Not ready", time: state.running.startedAt };
  const { waiting, terminated } = state;
  if (waiting) return { tone: PASSING.has(waiting.reason) ? "busy" : "bad", word: waiting.reason ?? "Waiting", why: waiting.message };
  if (!terminated) return { tone: "busy", word: "Waiting" };
  const word = terminated.reason ?? `Exit ${terminated.exitCode}`;
  return { tone: terminated.exitCode ? "bad" : "idle", word, why: terminated.exitCode ? `exit code ${terminated.exitCode}${terminated.message ? `: ${terminated.message}` : ""}` : "", time: terminated.finishedAt };
}

export function PodSummary({ object }) {
  const { metadata, spec, status = {} } = object;
  return html`
    <${Card} title="Containers" wide><${Containers} pod=${object} /><//>
    <${Usage} kind="pods" namespace=${metadata.namespace} name=${metadata.name} />
    <${Card} title="Details"><${Facts} of=${[
      ["Node", spec.nodeName && html`<${Link} to=${linkTo("nodes", "", spec.nodeName)}>${spec.nodeName}<//>`],
      ["Address", (status.podIPs ?? []).map((one) => one.ip).join(", ")],
      ["Service account", spec.serviceAccountName],
      ["Priority", spec.priorityClassName],
      ["QoS class", status.qosClass],
      ["Restart policy", spec.restartPolicy],
    ]} /><${Volumes} pod=${object} /><//>
    <${Conditions} object=${object} /><${Metadata} object=${object} />`;
}

function Containers({ pod: { spec, status = {} } }) {
  const told = new Map([...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])].map((one) => [one.name, one]));
  const all = [...(spec.initContainers ?? []).map((one) => ({ ...one, first: true })), ...spec.containers];
  return html`<table class="plain">
    <thead><tr><th scope="col">Name</th><th scope="col">State</th><th scope="col">Restarts</th><th scope="col">Image</th><th scope="col">Ports</th><th scope="col">Requests / limits</th></tr></thead>
    <tbody>${all.map((one) => {
      const now = told.get(one.name);
      const state = stateOf(now ?? {});
      const before = now?.lastState?.terminated;
      return html`<tr key=${one.name}>
        <th scope="row">${one.name}${one.first && html` <span class="small">init</span>`}</th>
        <td><${Badge} ...${state} /> ${state.time && html`<${Age} time=${state.time} />`}${state.why && html`<span class="why">${state.why}</span>`}</td>
        <td data-label="Restarts">${now?.restartCount ?? 0}${before && html`<span class="why">last: ${before.reason} (${before.exitCode}), <${Age} time=${before.finishedAt} /> ago</span>`}</td>
        <td class="breaks" data-label="Image">${one.image}</td>
        <td>${(one.ports ?? []).map((port) => `${port.containerPort}/${port.protocol ?? "TCP"}`).join(", ")}</td>
        <td>${["cpu", "memory"].map((name) => limits(one, name)).filter(Boolean).join("; ")}</td>
      </tr>`;
    })}</tbody></table>`;
}

function limits({ resources = {} }, name) {
  const [least, most] = [resources.requests?.[name], resources.limits?.[name]];
  return least || most ? `${name} ${least ?? "–"} / ${most ?? "–"}` : "";
}

const SOURCES = { configMap: ["configmaps", "name"], secret: ["secrets", "secretName"], persistentVolumeClaim: ["persistentvolumeclaims", "claimName"] };

function Volumes({ pod: { metadata, spec } }) {
  const volumes = (spec.volumes ?? []).filter((one) => !one.name.startsWith("kube-api-access-"));
  if (!volumes.length) return null;
  return html`<h3>Volumes</h3><ul class="pairs">${volumes.map(({ name, ...source }) => {
    const [type] = Object.keys(source);
    const [kind, field] = SOURCES[type] ?? [];
    const target = kind && source[type][field];
    return html`<li key=${name}><span class="key">${name}</span><span class="value">${target ? html`<${Link} to=${linkTo(kind, metadata.namespace, target)}>${target}<//>` : type}</span></li>`;
  })}</ul>`;
}

/** A card with pods, as the server's table has them. `which`: {namespace, labels, fields}; `owner` is a uid. */
export function Pods({ which, owner, title = "Pods" }) {
  const kind = byId.value.get("pods");
  const list = useList(which ? kind : null, which ?? {});
  const definitions = list.columns.value;
  const all = list.all.value;
  const rows = useMemo(() => (owner ? all.filter((row) => row.owner === owner) : all), [all, owner]);
  const columns = useMemo(() => columnsOf(kind, definitions, { everywhere: !which?.namespace }), [definitions, which?.namespace]);
  return html`<${Card} title=${rows.length ? `${title} (${rows.length})` : title} wide><${ListNote} list=${list} />
    <${Grid} label=${title} columns=${columns} rows=${rows} link=${(row) => linkTo(kind, row.namespace, row.name)} list=${list} empty="No pods." /><//>`;
}
