// The findings of `kybern status`, as far as the user may see them.
import { html } from "../../vendor/preact.js";
import { useAnswer } from "../answers.js";
import { plural } from "../format.js";
import { paths } from "../kinds.js";
import { Badge, Card } from "../parts/basics.js";
import { Finding, ObjectLink } from "./why.js";

const PATH = "/kybern/v1/health";
const TONES = { Critical: "bad", Warning: "busy", Unknown: "busy" };
// More are counted, not listed.
const MAX_SHOWN = 30;
const MAX_AFFECTED = 5;

function notChecked(error) {
  const cause = `The findings cannot be read: ${error.message}`;
  const next = { text: "Ask the machines over SSH, or run `sudo kybern status` on a master", command: "kybern cluster status" };
  return [{ reason: "NotChecked", severity: "Unknown", object: { kind: "Cluster", name: "cluster" }, cause, next, lines: [], affected: [] }];
}

/** Those of a namespace and those of the cluster itself; all without a namespace. Null until the server has answered. */
export function useFindings(namespace) {
  const served = paths.value.has(PATH);
  const { value, error } = useAnswer(PATH, {}, { may: served });
  const findings = error ? notChecked(error) : value?.findings ?? null;
  if (!served) return [];
  return findings && findings.filter(({ object }) => !namespace || !object.namespace || object.namespace === namespace);
}

/** The findings that none of these rows stands for. A cause outside of a namespace is more than the rows that it breaks. */
export function notAmong(findings, rows) {
  const key = (kind, namespace, name) => `${kind}/${namespace ?? ""}/${name}`;
  const listed = new Set(rows.map((row) => key(row.answer?.object.kind, row.namespace, row.name)));
  const isListed = ({ kind, namespace, name }) => listed.has(key(kind, namespace, name));
  return findings.filter(({ object, affected }) => !isListed(object) && !(object.namespace && affected.some(isListed)));
}

export function Findings({ of }) {
  if (!of.length) return null;
  return html`<${Card} title="Findings" wide><ul class="problems findings">
    ${of.slice(0, MAX_SHOWN).map((finding) => html`<li key=${JSON.stringify([finding.reason, finding.object])}>
      <${Badge} tone=${TONES[finding.severity]} word=${finding.severity} />
      <span><${ObjectLink} of=${finding.object} />
        <span class="small"> ${finding.object.namespace && `in ${finding.object.namespace}, `}${finding.reason}</span>
        <div class="explained"><${Finding} of=${finding} /><${Affected} of=${finding.affected} /></div></span>
    </li>`)}
  </ul>
  ${of.length > MAX_SHOWN && html`<p class="note">and ${plural(of.length - MAX_SHOWN, "more")}</p>`}<//>`;
}

function Affected({ of }) {
  if (!of.length) return null;
  const more = of.length > MAX_AFFECTED && ` and ${of.length - MAX_AFFECTED} more`;
  return html`<p class="small">It affects ${of.slice(0, MAX_AFFECTED).map((one, index) => html`${index > 0 && ", "}<${ObjectLink} of=${one} />`)}${more}.</p>`;
}
