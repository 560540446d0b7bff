// Is it all right? Judges of objects and table rows: pure functions that give {tone, word, why?}.
// Tones: "good", "busy" (on its way), "bad", "idle" (nothing is expected of it).
// `working`: busy as it should be, for however long, like a Job whose pods run.

// The states that somebody has chosen, by the reason of their finding. `kybern status` does not count them as faults either.
const CHOSEN = new Map([["NodeCordoned", "Cordoned"], ["Suspended", "Suspended"], ["Paused", "Paused"]]);

/** The tone of each state that `kybern why` knows, and of each chosen one. */
export const TONES = { Fine: "good", Waiting: "busy", Broken: "bad", Unknown: "busy", Cordoned: "idle", Suspended: "idle", Paused: "idle" };

/** An answer of `kybern why`. If only a choice keeps the object from working, that choice is its state. */
export function withChosenState(answer) {
  const isItself = ({ object }) => ["kind", "namespace", "name"].every((field) => object?.[field] === answer.object[field]);
  const state = answer.state === "Broken" && answer.finding && isItself(answer.finding) && CHOSEN.get(answer.finding.reason);
  if (!state || answer.others.some(({ severity }) => severity === "Critical")) return answer;
  return { ...answer, state, chain: answer.chain.map((link) => (isItself(link) ? { ...link, state } : link)) };
}

const PASSING = /^(Pending|ContainerCreating|PodInitializing|Terminating|Init:\d|SchedulingGated|NotReady)/;
const ENDED = /^(Completed|Succeeded)$/;

/** A pod by its row of the server's table: READY is "1/2", STATUS one word. */
export function judgePod(ready, status) {
  const [up, of] = String(ready).split("/");
  if (ENDED.test(status)) return { tone: "idle", word: status };
  if (status === "Running") return up === of ? { tone: "good", word: status } : { tone: "busy", word: "Not ready" };
  return { tone: PASSING.test(status) ? "busy" : "bad", word: status };
}

/** A row's `judged` by the server's answer; the row's own only lends its word. */
export function byVerdict(judged, { state, unknown }) {
  if (state === "Broken") return { tone: "bad", word: judged.tone === "bad" ? judged.word : "Unhealthy" };
  if (judged.tone === "idle" || judged.working) return judged;
  if (unknown) return { tone: TONES.Unknown, word: "Not checked" };
  return { tone: TONES[state], word: judged.tone === TONES[state] ? judged.word : state };
}

/** The worst of the server's verdicts on some objects. */
export function worstOf(objects, verdicts) {
  const results = objects.map(({ uid }) => verdicts?.get(uid));
  if (results.some((result) => result?.answer?.state === "Broken")) return { tone: "bad", word: "Unhealthy" };
  if (results.includes(undefined)) return { tone: "idle", word: "Checking…" };
  if (results.some(({ answer }) => !answer || answer.unknown)) return { tone: "busy", word: "Not checked" };
  const states = results.map(({ answer }) => answer.state);
  if (states.includes("Waiting")) return { tone: "busy", word: "In progress" };
  return states.length > 0 && !states.includes("Fine") ? { tone: "idle", word: states[0] } : { tone: "good", word: "Healthy" };
}

/** An application that is scaled to 0 has no fault, but it does not run either. */
export function judgeApplication({ members, stopped }, verdicts) {
  const worst = worstOf(members, verdicts);
  return stopped && worst.tone === "good" ? { tone: "idle", word: "Stopped" } : worst;
}

export function condition(object, type) {
  return object.status?.conditions?.find((one) => one.type === type);
}

// Other conditions, such as IngressProxyReady, are true when all is well.
const NODE_FAULTS = /Pressure$|^NetworkUnavailable$/;

export function judgeNode(node) {
  const ready = condition(node, "Ready");
  if (ready?.status !== "True") return { tone: "bad", word: "Not ready", why: ready?.message ?? "it has not reported" };
  const pressed = node.status.conditions.find((one) => NODE_FAULTS.test(one.type) && one.status === "True");
  if (pressed) return { tone: "bad", word: pressed.type, why: pressed.message };
  return node.spec?.unschedulable ? { tone: "idle", word: "Cordoned" } : { tone: "good", word: "Ready" };
}

/** How far a workload is: {wanted, ready, updated}; null for kinds without pods of their own. */
export function progress({ kind, spec = {}, status = {} }) {
  switch (kind) {
    case "Deployment":
    case "StatefulSet":
      return { wanted: spec.replicas ?? 1, ready: status.readyReplicas ?? 0, updated: status.updatedReplicas ?? 0 };
    case "ReplicaSet":
    case "ReplicationController":
      return { wanted: spec.replicas ?? 1, ready: status.readyReplicas ?? 0, updated: status.replicas ?? 0 };
    case "DaemonSet":
      return {
        wanted: status.desiredNumberScheduled ?? 0,
        ready: status.numberReady ?? 0,
        updated: status.updatedNumberScheduled ?? 0,
      };
    case "Job": {
      const wanted = spec.completions ?? 1;
      return { wanted, ready: status.succeeded ?? 0, updated: (status.active ?? 0) + (status.succeeded ?? 0) };
    }
    default:
      return null;
  }
}

export function judgeWorkload(object) {
  if (object.metadata.deletionTimestamp) return { tone: "busy", word: "Being deleted" };
  if (object.kind === "CronJob") return judgeCronJob(object);
  if (object.kind === "Job") return judgeJob(object);
  const { wanted, ready, updated } = progress(object);
  const stuck = object.status?.conditions?.find(
    (one) => (one.type === "Progressing" && one.status === "False") || (one.type === "ReplicaFailure" && one.status === "True"),
  );
  if (stuck) return { tone: "bad", word: "Stuck", why: stuck.message };
  if (wanted === 0) return { tone: "idle", word: "Scaled to 0" };
  const seen = (object.status?.observedGeneration ?? 0) >= (object.metadata.generation ?? 0);
  // A StatefulSet's partition keeps that many old pods on purpose, and a Deployment's old pods stay until the new ones are ready.
  const kept = object.spec.updateStrategy?.rollingUpdate?.partition ?? 0;
  const replaced = object.kind !== "Deployment" || (object.status?.replicas ?? 0) <= updated;
  if (!seen || updated < wanted - kept || !replaced) {
    // With OnDelete nothing replaces old pods, so there is nothing to wait for.
    const byHand = object.spec.updateStrategy?.type === "OnDelete";
    if (!(byHand && ready >= wanted)) return { tone: "busy", word: object.spec.paused ? "Paused" : "Updating" };
  }
  if (ready >= wanted) return { tone: "good", word: "Ready" };
  return { tone: ready === 0 ? "bad" : "busy", word: ready === 0 ? "Not ready" : "Partly ready" };
}

function judgeJob(job) {
  const failed = condition(job, "Failed");
  if (failed?.status === "True") return { tone: "bad", word: "Failed", why: failed.message };
  if (condition(job, "Complete")?.status === "True") return { tone: "idle", word: "Complete" };
  return job.spec.suspend ? { tone: "idle", word: "Suspended" } : { tone: "busy", word: "Running", working: job.status?.ready > 0 };
}

export const fits = (wanted, labels) => Object.entries(wanted).every(([key, value]) => labels[key] === value);

/** Whether a workload speaks for a pod's row: it made it, as far as labels tell. */
export function speaksFor({ namespace, object }, pod) {
  const wanted = object.spec.selector?.matchLabels ?? {};
  return Boolean(pod.owner) && pod.namespace === namespace && Object.keys(wanted).length > 0 && fits(wanted, pod.labels);
}

/** Rows of Services with `judged`: is there anybody whom they select? `there`: {namespace, labels} of pods and of templates. */
export function judgeServices(services, there) {
  const alone = new Map();
  for (const row of services) {
    const { selector = {}, type } = row.object.spec;
    if (type === "ExternalName" || !Object.keys(selector).length) continue;
    alone.set(row.namespace, [...(alone.get(row.namespace) ?? []), row]);
  }
  for (const { namespace, labels } of there) {
    const left = alone.get(namespace);
    if (left?.length) alone.set(namespace, left.filter((row) => !fits(row.object.spec.selector, labels)));
  }
  const found = new Set([...alone.values()].flat());
  return services.map((row) => ({ ...row, judged: found.has(row) ? { tone: "bad", word: "No pods" } : { tone: "good", word: "Served" } }));
}

/** A claim; `classes`: the StorageClasses by name, null when they are not known. */
export function judgeClaim({ spec, status }, classes = null) {
  const word = status?.phase ?? "Pending";
  if (word !== "Pending") return { tone: word === "Bound" ? "good" : "bad", word };
  const kind = classes?.get(spec.storageClassName);
  if (classes && !kind) return { tone: "bad", word: "No class" };
  // Such a claim waits for a pod; when one waits for it in turn, that pod is what needs a look.
  return kind?.volumeBindingMode === "WaitForFirstConsumer" ? { tone: "idle", word: "Not used yet" } : { tone: "busy", word };
}

function judgeCronJob({ spec, status = {} }) {
  if (spec.suspend) return { tone: "idle", word: "Suspended" };
  return status.active?.length ? { tone: "busy", word: "Running", working: true } : { tone: "good", word: "Scheduled" };
}

const WORDS = {
  good: /^(Active|Approved,Issued|Available|Bound|Complete|Established|Ready|Running|Healthy|True|Normal|Synced|Succeeded)$/i,
  busy: /^(Pending|Progressing|Terminating|Released|Updating|Ready,SchedulingDisabled)$/i,
  bad: /^(Failed|Lost|Error|NotReady|False|Degraded|Warning|Unhealthy|Invalid|Denied)/i,
};

/** The tone of a word in a column that is called status, phase and the like; "" when it says nothing. */
export function toneOf(word) {
  return Object.keys(WORDS).find((tone) => WORDS[tone].test(word)) ?? "";
}
