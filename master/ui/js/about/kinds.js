// Which summary a kind has. Kinds without one of their own show their metadata, conditions and plain values.
import { judgeClaim, judgeNode, judgeWorkload } from "../health.js";
import { General } from "./general.js";
import { NodeSummary } from "./nodes.js";
import { judgeObject, PodSummary } from "./pods.js";
import { ServiceSummary } from "./services.js";
import { SiteSummary } from "./sites.js";
import { ClaimSummary, VolumeSummary } from "./storage.js";
import { Values } from "./values.js";
import { CronJobSummary, WorkloadSummary } from "./workloads.js";

const WORKLOAD = { judge: judgeWorkload, Summary: WorkloadSummary };
const KINDS = {
  pods: { judge: judgeObject, Summary: PodSummary },
  nodes: { judge: judgeNode, Summary: NodeSummary },
  services: { Summary: ServiceSummary },
  persistentvolumeclaims: { judge: (claim) => judgeClaim(claim), Summary: ClaimSummary },
  persistentvolumes: { judge: ({ status }) => judgeVolume(status), Summary: VolumeSummary },
  "ingresses.networking.k8s.io": { Summary: SiteSummary },
  "httproutes.gateway.networking.k8s.io": { Summary: SiteSummary },
  configmaps: { Summary: Values },
  secrets: { Summary: Values },
  "deployments.apps": WORKLOAD,
  "statefulsets.apps": WORKLOAD,
  "daemonsets.apps": WORKLOAD,
  "replicasets.apps": WORKLOAD,
  "jobs.batch": WORKLOAD,
  "cronjobs.batch": { judge: judgeWorkload, Summary: CronJobSummary },
};

export function aboutOf(kind) {
  return KINDS[kind.id] ?? { Summary: General };
}

function judgeVolume(status) {
  const word = status?.phase ?? "Pending";
  return { tone: { Bound: "good", Available: "good", Failed: "bad", Lost: "bad" }[word] ?? "busy", word };
}

