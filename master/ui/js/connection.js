// Whether the master still answers. A watch cannot tell: the socket to a machine that lost power stays open and silent, and
// a browser does not say why a WebSocket was refused.
import { useEffect, useState } from "../vendor/preact.js";
import { call } from "./api.js";
import { refreshAll } from "./lists.js";

const INTERVAL = 5_000;
const TIMEOUT = 10_000;

/** What is wrong with the master; "" when it serves. A token that has expired logs the user out. */
async function check() {
  try {
    await call("/readyz", { abort: AbortSignal.timeout(TIMEOUT) });
    return "";
  } catch (error) {
    if (error.code >= 500) return "This master is not ready";
    // A refusal is an answer.
    return error.code >= 400 ? "" : "This master does not answer";
  }
}

/** The current outage as {cause, since}, or null. Lists are loaded again when it ends. */
export function useOutage() {
  const [outage, setOutage] = useState(null);
  useEffect(() => {
    let since = new Date();
    let lost = false;
    let timer = setTimeout(async function beat() {
      const cause = await check();
      if (timer === null) return;
      if (!cause) since = new Date();
      if (!cause && lost) refreshAll();
      lost = Boolean(cause);
      setOutage(lost ? { cause, since } : null);
      timer = setTimeout(beat, INTERVAL);
    }, INTERVAL);
    return () => {
      clearTimeout(timer);
      timer = null;
    };
  }, []);
  return outage;
}
