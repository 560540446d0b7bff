// What can be done with an object, as the same requests that kubectl makes.
import { call } from "./api.js";
import { byId, pathOf } from "./kinds.js";

const MERGE = "application/merge-patch+json";
const STRATEGIC = "application/strategic-merge-patch+json";
const JSON_PATCH = "application/json-patch+json";
// Without a name, the server would take the browser's "Mozilla" for the manager of the changed fields.
const AS_DASHBOARD = { fieldManager: "kybern-dashboard" };
export const HELM_RELEASE = "meta.helm.sh/release-name";
const REVISION = "deployment.kubernetes.io/revision";

function patch(kind, { metadata }, body, type = MERGE, subresource = "") {
  return call(pathOf(kind, metadata.namespace, metadata.name, subresource), { method: "PATCH", query: AS_DASHBOARD, body, type });
}

export function scale(kind, object, replicas) {
  return patch(kind, object, { spec: { replicas } }, MERGE, "scale");
}

/** A paused Deployment would accept the change, and replace no pod. kubectl refuses that too. */
async function changeTemplate(kind, object, body, type) {
  const { namespace, name } = object.metadata;
  if (object.spec.paused) throw new Error(`${name} is paused. Resume it first: kubectl -n ${namespace} rollout resume deployment/${name}`);
  return patch(kind, object, body, type);
}

/** New pods in place of the old ones, as fast as the rollout allows. */
export function restart(kind, object) {
  const annotations = { "kubectl.kubernetes.io/restartedAt": new Date().toISOString() };
  return changeTemplate(kind, object, { spec: { template: { metadata: { annotations } } } }, STRATEGIC);
}

export function cordon(kind, node, unschedulable) {
  return patch(kind, node, { spec: { unschedulable: unschedulable || null } });
}

export function suspend(kind, job, suspended) {
  return patch(kind, job, { spec: { suspend: suspended } });
}

/** A Job of a CronJob at once, beside its schedule. */
export function runNow(kind, cron) {
  const { metadata, spec } = cron;
  const owner = { apiVersion: cron.apiVersion, kind: cron.kind, name: metadata.name, uid: metadata.uid, controller: true };
  const job = {
    apiVersion: "batch/v1",
    kind: "Job",
    metadata: {
      labels: spec.jobTemplate.metadata?.labels,
      generateName: `${metadata.name.slice(0, 40)}-manual-`,
      annotations: { ...spec.jobTemplate.metadata?.annotations, "cronjob.kubernetes.io/instantiate": "manual" },
      ownerReferences: [owner],
    },
    spec: spec.jobTemplate.spec,
  };
  return call(pathOf(byId.value.get("jobs.batch"), metadata.namespace), { method: "POST", query: AS_DASHBOARD, body: job });
}

/** The kind that keeps the earlier states of a rollout. */
export function revisionKind({ kind }) {
  return byId.value.get(kind === "Deployment" ? "replicasets.apps" : "controllerrevisions.apps");
}

/** Earlier states of a rollout, the latest first: {revision, name, created, template, images, claims, current, back()}. */
export async function revisions(kind, object) {
  const deployed = object.kind === "Deployment";
  const labelSelector = selectorOf(object);
  const listed = await call(pathOf(revisionKind(object), object.metadata.namespace), { query: { labelSelector } });
  const own = listed.items.filter((one) => one.metadata.ownerReferences?.some((owner) => owner.uid === object.metadata.uid));
  const found = own.map((one) => (deployed ? ofReplicaSet(kind, object, one) : ofRevision(kind, object, one)));
  found.sort((a, b) => b.revision - a.revision);
  return found.map((one, index) => ({ ...one, current: index === 0 }));
}

function claimsOf(template) {
  return (template?.spec?.volumes ?? []).flatMap((one) => one.persistentVolumeClaim?.claimName ?? []);
}

function ofReplicaSet(kind, deployment, { metadata, spec }) {
  const template = structuredClone(spec.template);
  delete template.metadata?.labels?.["pod-template-hash"];
  return {
    revision: Number(metadata.annotations?.[REVISION] ?? 0),
    name: metadata.name,
    created: metadata.creationTimestamp,
    template,
    images: template.spec.containers.map((one) => one.image),
    claims: claimsOf(template),
    back: () => changeTemplate(kind, deployment, [{ op: "replace", path: "/spec/template", value: template }], JSON_PATCH),
  };
}

function ofRevision(kind, object, { metadata, revision, data }) {
  return {
    revision,
    name: metadata.name,
    created: metadata.creationTimestamp,
    template: data?.spec?.template,
    images: (data?.spec?.template?.spec?.containers ?? []).map((one) => one.image),
    claims: claimsOf(data?.spec?.template),
    back: () => patch(kind, object, data, STRATEGIC),
  };
}

/** The selector of a workload or a Service as the API's parameter wants it; "" when it selects nothing. */
export function selectorOf({ spec }) {
  const { matchLabels, matchExpressions = [], ...plain } = spec.selector ?? {};
  const equal = Object.entries(matchLabels ?? plain).map(([name, value]) => `${name}=${value}`);
  const rules = { In: "in", NotIn: "notin" };
  const others = matchExpressions.map(({ key, operator, values }) => {
    if (operator === "Exists") return key;
    if (operator === "DoesNotExist") return `!${key}`;
    return `${key} ${rules[operator]} (${values.join(",")})`;
  });
  return [...equal, ...others].join(",");
}
