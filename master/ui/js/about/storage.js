// Volumes and claims: who belongs to whom, and which pods use them.
import { html } from "../../vendor/preact.js";
import { useSummary } from "../answers.js";
import { byId } from "../kinds.js";
import { useList } from "../lists.js";
import { Answered, Card, Facts } from "../parts/basics.js";
import { Link } from "../parts/link.js";
import { linkTo } from "../route.js";
import { Conditions, Metadata } from "./general.js";
import { Volumes } from "./volumes.js";

function classOf({ storageClassName }) {
  return storageClassName && html`<${Link} to=${linkTo("storageclasses.storage.k8s.io", "", storageClassName)}>${storageClassName}<//>`;
}

export function ClaimSummary({ object }) {
  const { metadata, spec, status = {} } = object;
  const pods = useList(byId.value.get("pods"), { namespace: metadata.namespace, whole: true });
  const users = pods.all.value.filter((row) => row.object.spec.volumes?.some((one) => one.persistentVolumeClaim?.claimName === metadata.name));
  const answer = useSummary("applications", metadata.namespace, { version: metadata.resourceVersion });
  return html`
    <${Card} title="Data and backups" wide><${Answered} answer=${answer}>${(summary) => html`
      <${Volumes} namespace=${metadata.namespace} summary=${summary} volumes=${summary.volumes.filter((one) => one.name === metadata.name)} />`}<//><//>
    <${Card} title="Volume"><${Facts} of=${[
      ["Volume", spec.volumeName && html`<${Link} to=${linkTo("persistentvolumes", "", spec.volumeName)}>${spec.volumeName}<//>`],
      ["Size", status.capacity?.storage ?? `${spec.resources?.requests?.storage} requested`],
      ["Class", classOf(spec)],
      ["Access", spec.accessModes?.join(", ")],
      ["Used by", pods.error.value ? "Unknown: the pods cannot be listed" : users.length > 0 && html`<ul class="bare">${users.map((row) => html`<li key=${row.uid}><${Link} to=${linkTo("pods", row.namespace, row.name)}>${row.name}<//></li>`)}</ul>`],
    ]} /><//>
    <${Metadata} object=${object} /><${Conditions} object=${object} />`;
}

export function VolumeSummary({ object }) {
  const { spec, status = {} } = object;
  const claim = spec.claimRef;
  return html`
    <${Card} title="Volume"><${Facts} of=${[
      ["Claim", claim && html`<${Link} to=${linkTo("persistentvolumeclaims", claim.namespace, claim.name)}>${claim.namespace}/${claim.name}<//>`],
      ["Size", spec.capacity?.storage],
      ["Class", classOf(spec)],
      ["Access", spec.accessModes?.join(", ")],
      ["Reclaim policy", { Delete: "Delete the data with the claim", Retain: "Retain the data" }[spec.persistentVolumeReclaimPolicy]],
      ["Path", spec.local?.path ?? spec.hostPath?.path],
      ["Message", status.message],
    ]} /><//>
    <${Metadata} object=${object} />`;
}
