// What nodes and pods use now (metrics.k8s.io, as `kubectl top`), asked again every 15 seconds while it is shown.
import { useMemo } from "../vendor/preact.js";
import { useAllowed } from "./access.js";
import { useAnswer } from "./answers.js";
import { bytes, cores, quantity } from "./format.js";
import { fits } from "./health.js";
import { byId, pathOf } from "./kinds.js";

const EVERY = 15_000;
// Polling the metrics of more pods than this costs more than it is worth.
export const MAX_MEASURED = 2000;

/** "NAMESPACE/NAME" to {cpu, memory}; null where there are no figures for this user. `plural`: "nodes" or "pods". */
export function useUse(plural, namespace = "", wanted = true) {
  const kind = wanted ? byId.value.get(`${plural}.metrics.k8s.io`) : null;
  const may = useAllowed("list", kind, { namespace });
  const { value } = useAnswer(kind && pathOf(kind, namespace), {}, { may, every: EVERY });
  return useMemo(() => (value ? new Map(value.items.map(figures)) : null), [value]);
}

function figures({ metadata, usage, containers = [] }) {
  const parts = usage ? [usage] : containers.map((one) => one.usage);
  const sum = (name) => parts.reduce((total, part) => total + quantity(part[name]), 0);
  return [`${metadata.namespace ?? ""}/${metadata.name}`, { namespace: metadata.namespace, labels: metadata.labels ?? {}, cpu: sum("cpu"), memory: sum("memory") }];
}

/** What the pods of an application's members use together, in words; "" without figures. */
export function usageOf(use, namespace, members) {
  const templates = members.map(({ podLabels }) => podLabels ?? {}).filter((labels) => Object.keys(labels).length);
  const pods = [...(use?.values() ?? [])].filter((pod) => pod.namespace === namespace && templates.some((labels) => fits(labels, pod.labels)));
  const sum = (name) => pods.reduce((total, pod) => total + pod[name], 0);
  return pods.length ? `${cores(sum("cpu"))} CPU · ${bytes(sum("memory"))}` : "";
}
