// Resolving keys: the confirmation dialog and the API calls.

import { byId, count, element, requestDetails, setText } from "./format.js";
import { forget, sharedNote } from "./scan.js";

let proxy; // {call, refresh}
let pending; // {keys, onDone, resolution, summarize, submit} of the open dialog

const keyRef = (k) => ({ key_hash: k.key_hash, since: k.since, cause: k.cause || "" });

// record stores the response that retries with key k will receive.
export async function record(k, response) {
  await proxy.call("POST", "/api/keys/resolve", { keys: [keyRef(k)], response });
  forget([k]);
}

// ask opens the confirmation dialog. If the operator confirms, resolution is applied to the keys, and
// onDone receives summarize's text for the number of resolved keys. hidden is how many of the keys the list doesn't show.
function ask(keys, onDone, { title, text, button, resolution, summarize, hidden = 0, submit = submitResolution }) {
  pending = { keys, onDone, resolution, summarize, submit };
  setText(byId("confirm-title"), title);
  setText(byId("confirm-text"), text);
  byId("confirm-request").replaceChildren(...keys.map((k) => {
    const li = element("li");
    li.append(element("span", sharedNote(k), "shared"), requestDetails(k), element("p", k.key_hash, "hash"));
    return li;
  }));
  byId("confirm-request").hidden = keys.length === 0;
  byId("confirm-shared").hidden = !keys.some(sharedNote);
  byId("confirm-hidden").hidden = hidden === 0;
  setText(byId("confirm-hidden"), "The search or filters hide " + count(hidden) + (hidden === 1 ? " selected key, which is" : " selected keys, which are") + " included below.");
  setText(byId("confirm-yes"), button);
  setText(byId("confirm-error"), "");
  byId("confirm").showModal();
}

// confirmRelease asks for confirmation, releases the keys and calls onDone with a summary.
export function confirmRelease(keys, onDone, hidden) {
  const one = keys.length === 1;
  const what = one ? "this key" : count(keys.length) + " keys";
  const inFlight = keys[0].state === "in_progress";
  ask(keys, onDone, {
    hidden,
    title: "Release " + what + "?",
    text: inFlight
      ? "A request with this key is in flight. If you release the key, a retry can run concurrently, and the operation would be executed twice. Release it only if the request was not executed, and is no longer running or queued in the upstream."
      : (one ? "The next request with this key will be executed. Check the upstream first: the original request" : "The next request with each key will be executed. Check the upstream first: each original request")
        + " may have been executed even after a 502, or may still be running even after a 504. Wait until it has ended, and if you aren't sure, leave the key unresolved.",
    button: "Release " + (one ? "it" : what),
    resolution: inFlight ? { not_executed: true, force: true } : { not_executed: true },
    summarize: (n) => (n === 1 ? "Released 1 key. Its next request will be executed." : "Released " + count(n) + " keys. Their next requests will be executed."),
  });
}

// confirmExecuted asks for confirmation, marks the keys as executed with their responses lost, and
// calls onDone with a summary.
export function confirmExecuted(keys, onDone, hidden) {
  ask(keys, onDone, {
    hidden,
    title: "Mark " + (keys.length === 1 ? "this key" : count(keys.length) + " keys") + " as executed?",
    text: "Retries will receive 409 response_not_stored and will not be executed or reconciled. Use this if the upstream executed the request. If a client needs its response, cancel, check in the upstream who owns the item, and look up that client's key. If you can't, as on a route that uses JWTs or fingerprints, mark the key as executed.",
    button: "Mark as executed",
    resolution: { executed: true },
    summarize: (n) => "Marked " + count(n) + (n === 1 ? " key" : " keys") + " as executed.",
  });
}

// confirmLoss asks for confirmation and acknowledges the data loss.
export function confirmLoss() {
  ask([], undefined, {
    title: "Acknowledge the data loss?",
    text: "This clears the condition and its alert on all instances, but repairs nothing. Retries of the lost keys execute again, so look for duplicates in the logs.",
    button: "Acknowledge",
    submit: () => proxy.call("POST", "/api/acknowledge-loss").then(() => byId("confirm").close()),
  });
}

async function submitResolution({ keys, onDone, resolution, summarize }) {
  const done = await proxy.call("POST", "/api/keys/resolve", { keys: keys.map(keyRef), ...resolution });
  byId("confirm").close();
  forget(keys);
  const skipped = done.kept.length;
  await onDone(summarize(done.resolved)
    + (skipped ? " " + count(skipped) + (skipped === 1 ? " had changed and was skipped." : " had changed and were skipped.") : ""));
}

async function resolve() {
  const yes = byId("confirm-yes");
  yes.disabled = true;
  try {
    await pending.submit(pending);
  } catch (error) {
    setText(byId("confirm-error"), error.message);
  }
  yes.disabled = false;
  await proxy.refresh();
}

// initResolve registers the event handlers of the confirmation dialog.
export function initResolve(p) {
  proxy = p;
  byId("confirm-no").addEventListener("click", () => byId("confirm").close());
  byId("confirm-yes").addEventListener("click", resolve);
}
