// Logging in: the server says whose token (or certificate) it is, and what it serves.
import { allowed, forgetAnswers } from "./access.js";
import { ApiError, call } from "./api.js";
import { discardDrafts } from "./drafts.js";
import { discover } from "./kinds.js";
import { setHome } from "./route.js";
import { forget, notice, ownNamespaces, remember, remembered, user } from "./session.js";

const REVIEW = { apiVersion: "authentication.k8s.io/v1", kind: "SelfSubjectReview" };
// A browser refuses to send other characters in a header, which would look like a lost connection.
const TOKEN = /^[!-~]*$/;

// Who was last logged in on this page.
let previous;

/** Log in with a token; with an empty one as whoever the connection's certificate says. Throws ApiError. */
export async function logIn(text) {
  if (!TOKEN.test(text)) throw new ApiError(401, { message: "the token is not valid" });
  remember(text);
  try {
    await enter();
  } catch (error) {
    forget();
    throw error;
  }
}

/** After a reload: go on as before, when that is still possible. */
export async function resume() {
  if (!remembered()) return;
  try {
    await enter();
  } catch (error) {
    if (error.code === 401) forget();
    notice.value = error.code === 401 ? "Your session has ended: log in again." : error.message;
  }
}

async function enter() {
  const told = await call("/apis/authentication.k8s.io/v1/selfsubjectreviews", { method: "POST", body: REVIEW, safe: true });
  const { username, uid } = told.status.userInfo;
  const identity = JSON.stringify([username, uid]);
  if (previous && previous !== identity) return startAfresh();
  previous = identity;
  forgetAnswers();
  await Promise.all([discover(), findNamespaces()]);
  notice.value = "";
  user.value = told.status.userInfo;
}

/** Only a new page is sure to have nothing of the last user. */
function startAfresh() {
  discardDrafts();
  history.replaceState(null, "", location.pathname);
  location.reload();
}

async function findNamespaces() {
  const mayList = (plural) => allowed("list", { group: "", plural });
  const seesAll = (await mayList("namespaces")) || (await mayList("pods"));
  // If the request fails, the user types the namespace.
  ownNamespaces.value = seesAll ? [] : await call("/kybern/v1/summaries/namespaces").then(({ items }) => items, () => []);
  setHome(ownNamespaces.value[0] ?? "");
}
