// Whether the master still answers. A watch cannot tell: the socket to a machine that lost power stays open and silent, and
// a browser does not say why a WebSocket was refused.
// During an outage, reading requests wait here instead of failing, so every page keeps what it has under the one banner.
import { effect, signal } from "../vendor/preact.js";
import { authorization, endSession, user } from "./session.js";

const INTERVAL = 5_000;
const INTERVAL_IN_OUTAGE = 1_000;
const TIMEOUT = 10_000;

/** The current outage as {cause, since}, or null. */
export const outage = signal(null);
/** Counts the outages that have ended. Whatever follows the cluster starts anew when it changes. */
export const recoveries = signal(0);

let since;
let timer;
let checking;
let ended = Promise.withResolvers();

/** What is wrong with the master; "" when it serves. A token that has expired logs the user out. */
async function fault() {
  const headers = authorization();
  try {
    const { status } = await fetch("/readyz", { headers, signal: AbortSignal.timeout(TIMEOUT) });
    if (status === 401) endSession(headers);
    // A refusal is an answer.
    return status >= 500 ? "This master is not ready" : "";
  } catch {
    return "This master does not answer";
  }
}

function check() {
  checking ??= fault().then((cause) => {
    checking = undefined;
    if (user.value) note(cause);
  });
  return checking;
}

function note(cause) {
  clearTimeout(timer);
  timer = setTimeout(check, cause ? INTERVAL_IN_OUTAGE : INTERVAL);
  if (!cause) since = new Date();
  if (cause === (outage.peek()?.cause ?? "")) return;
  outage.value = cause ? { cause, since } : null;
  if (cause) return;
  recoveries.value = recoveries.peek() + 1;
  ended.resolve();
  ended = Promise.withResolvers();
}

/** After a request has failed: false if the master serves, and otherwise true as soon as it serves again. */
export async function outlastOutage() {
  if (!outage.value) await check();
  if (!outage.value) return false;
  await ended.promise;
  return true;
}

effect(() => {
  note("");
  if (!user.value) clearTimeout(timer);
});
