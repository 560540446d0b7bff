// What the server tells of single objects: why one is as it is, how long its last change took. Asked for a few at a time.
import { useEffect, useState } from "../vendor/preact.js";
import { call } from "./api.js";
import { recoveries } from "./connection.js";
import { withChosenState } from "./health.js";
import { paths } from "./kinds.js";

export const WHY = "/kybern/v1/why";
// An answer may take seconds, and browsers open six connections to a server.
const MAX_CONCURRENT = 3;
// An object that changes quickly is asked about once it rests.
const REST = 700;

/** A function that runs requests, at most `most` of them at a time. */
export function queue(most) {
  let busy = 0;
  const line = [];
  return async (act) => {
    if (busy < most) busy += 1;
    else await new Promise((go) => line.push(go));
    try {
      return await act();
    } finally {
      const next = line.shift();
      if (next) next();
      else busy -= 1;
    }
  };
}

const inTurn = queue(MAX_CONCURRENT);

/** The answer of a path about an object, when it is this question's turn. */
export function ask(path, { kind, namespace = "", name }, abort) {
  const request = () => call(path, { query: { kind, namespace, name }, abort }).then((answer) => (path === WHY ? withChosenState(answer) : answer));
  return inTurn(() => abort.aborted || request());
}

/**
 * The answer of a path about an object: {told, error}. Another `version` of the object asks anew, and so does the time:
 * `again` says after how many milliseconds, given what was told. Nothing is asked unless it is `wanted`.
 */
export function useStory(path, { kind, namespace = "", name, version }, { wanted = true, again = () => 0 } = {}) {
  const [answer, setAnswer] = useState({});
  const served = paths.value.has(path);
  const about = `${path} ${kind} ${namespace} ${name}`;
  const known = answer.about === about ? answer : {};
  useEffect(() => {
    if (!served || !wanted) return undefined;
    const abort = new AbortController();
    let timer;
    const update = async () => {
      const found = await ask(path, { kind, namespace, name }, abort.signal).then((told) => ({ told }), (error) => ({ error }));
      if (abort.signal.aborted) return;
      setAnswer({ about, ...found });
      const wait = found.told ? again(found.told) : 0;
      if (wait) timer = setTimeout(update, wait);
    };
    timer = setTimeout(update, known.told ? REST : 0);
    return () => {
      clearTimeout(timer);
      abort.abort();
    };
  }, [served, wanted, about, version, recoveries.value]);
  return known;
}
