// An Ingress or an HTTPRoute: the sites that it serves.
import { html } from "../../vendor/preact.js";
import { useSummary } from "../answers.js";
import { Answered, Card } from "../parts/basics.js";
import { Addresses } from "../parts/summary.js";
import { General } from "./general.js";
import { Requests } from "./usage.js";

export function SiteSummary({ object }) {
  const { namespace, uid } = object.metadata;
  return html`<${Card} title="Sites" wide><${Answered} answer=${useSummary("applications", namespace)}>
    ${({ sites }) => html`<${Addresses} of=${sites.filter((site) => site.source.uid === uid).map((site) => site.address)} />`}
  <//><//><${Requests} namespace=${namespace} of=${[{ uid }]} /><${General} object=${object} />`;
}
