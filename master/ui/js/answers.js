// The answers of routes that cannot be watched. They are asked for again while they are shown.
import { signal, useEffect, useState } from "../vendor/preact.js";
import { ApiError, call } from "./api.js";
import { recoveries } from "./connection.js";
import { queue } from "./stories.js";

const INTERVAL = 10_000;
// A slow answer is asked for less often.
const REST_FACTOR = 10;
// A lost node or destination answers late, and must not take all of the browser's six connections.
const inTurn = queue(3);
const round = signal(0);

/** Ask for every shown answer again, as after an action. */
export function refreshAnswers() {
  round.value += 1;
}

/**
 * {value, error}; both are absent while the answer loads. `may` is the user's right to ask, and undefined while that is not
 * known. `every` is in milliseconds, and 0 for once. Another `version` asks anew. `queued` is for what a page asks many times.
 */
export function useAnswer(path, query = {}, options = {}) {
  const { may, every, version, queued } = { may: true, every: INTERVAL, ...options };
  const key = JSON.stringify([path, query]);
  const [answer, setAnswer] = useState({});
  useEffect(() => {
    if (!may) return undefined;
    const abort = new AbortController();
    let timer;
    const update = async () => {
      let began;
      const ask = () => {
        began = Date.now();
        return call(path, { query, abort: abort.signal });
      };
      const result = await (queued ? inTurn(ask) : ask()).then((value) => ({ value }), (error) => ({ error }));
      if (abort.signal.aborted) return;
      setAnswer({ key, ...result });
      const isRepeated = result.error ? result.error.code !== 403 : every;
      if (isRepeated) timer = setTimeout(whenVisible, Math.max(every || INTERVAL, REST_FACTOR * (Date.now() - began)));
    };
    const whenVisible = () => (document.hidden ? (timer = setTimeout(whenVisible, 1000)) : update());
    update();
    return () => {
      clearTimeout(timer);
      abort.abort();
    };
  }, [key, may, every, version, round.value, recoveries.value]);
  if (may === false) return { error: new ApiError(403, { message: "Your role does not include this." }) };
  return answer.key === key ? answer : {};
}

/** One of the server's summaries, such as "applications". */
export function useSummary(name, namespace = "", options = {}) {
  return useAnswer(`/kybern/v1/summaries/${name}`, { namespace }, options);
}

/** What a node has measured of its disk and its claims, for users who `may` ask nodes. */
export function useNodeStats(node, may) {
  return useAnswer(`/api/v1/nodes/${encodeURIComponent(node)}/proxy/stats/summary`, {}, { may: Boolean(node) && may, every: 60_000, queued: true });
}
