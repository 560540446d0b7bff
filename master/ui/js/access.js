// What the user may do, asked of the server, so that the page offers nothing that would be refused.
import { effect, signal, useEffect, useState } from "../vendor/preact.js";
import { call, refusals } from "./api.js";

const RETRY = 5_000;
// Roles change, so the answers are forgotten this often, and whenever a request is forbidden.
const MAX_AGE = 30_000;
const answers = new Map();
const round = signal(0);

setInterval(() => document.hidden || forgetAnswers(), MAX_AGE);
addEventListener("visibilitychange", () => document.hidden || forgetAnswers());
effect(() => void (refusals.value && forgetAnswers()));

/** Whether the user may do `verb` with objects of a kind; `about`: {namespace, name, subresource}. */
export function allowed(verb, kind, { namespace = "", name = "", subresource = "" } = {}) {
  // No role allows what the kind itself lacks, such as a change of figures.
  if (!subresource && kind.verbs?.includes(verb) === false) return Promise.resolve(false);
  return review({ resourceAttributes: { verb, group: kind.group, resource: kind.plural, subresource, namespace, name } });
}

/** Whether the user may get a path that is no object's. */
export function allowedPath(path) {
  return review({ nonResourceAttributes: { verb: "get", path } });
}

function review(spec) {
  const key = JSON.stringify(spec);
  if (!answers.has(key)) {
    const body = { apiVersion: "authorization.k8s.io/v1", kind: "SelfSubjectAccessReview", spec };
    const answer = call("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", { method: "POST", body, safe: true });
    answers.set(key, answer.then((told) => Boolean(told.status?.allowed)));
    answer.catch(() => answers.delete(key));
  }
  return answers.get(key);
}

export function forgetAnswers() {
  answers.clear();
  round.value = round.peek() + 1;
}

/** The same in a component: undefined until the server has answered. */
export function useAllowed(verb, kind, about = {}) {
  return useReview(kind && (() => allowed(verb, kind, about)), [verb, kind?.id, about.namespace, about.name, about.subresource].join(" "));
}

export function useAllowedPath(path) {
  return useReview(path && (() => allowedPath(path)), path);
}

/** The answer of `ask`, a function that asks about rights; undefined until it has answered for this `key`. */
export function useReview(ask, key) {
  const [answer, setAnswer] = useState({});
  useEffect(() => {
    let asked = true;
    const update = () => asked && ask().then((may) => asked && setAnswer({ key, may }), () => setTimeout(update, RETRY));
    if (ask) update();
    return () => void (asked = false);
  }, [key, round.value]);
  return answer.key === key ? answer.may : undefined;
}
